//! Keeps a project on the images that it has run under Compose, when the project is first deployed as a stack.
//!
//! By default Compose pulls only an image that is missing (the Compose specification, `pull_policy`). The registry can
//! therefore have a newer image under the same tag, and a newer database could convert its files irreversibly.

use std::collections::BTreeSet;

use super::Facts;
use crate::stack::node::Warnings;
use crate::stack::{Dialect, IMAGE_LABEL, Stack};
use skep_base::types::labels::KEPT_IMAGE;
use skep_base::types::object::{Runtime, Service};
use skep_base::types::workload::image;
use skep_base::types::workload::survey::Survey;
use skep_base::types::workload::volumes::STACK_LABEL;

impl Facts {
    /// Finds the node on which this project has run under Compose, and returns that node's survey. Returns `None` if
    /// the stack is already deployed, or if skep has used the project's data before.
    pub fn of_project(&self, stack: &Stack, services: &[Service]) -> Option<&Survey> {
        let is_deployed =
            services.iter().any(|service| service.spec.annotations.labels.get(STACK_LABEL) == Some(&stack.name));
        let was_used = |name: &String| {
            let had_data = self.claim(name).is_some_and(|claim| claim.exists);
            had_data || self.last_use(name).is_some()
        };
        if stack.dialect != Dialect::Compose || is_deployed || self.asked.iter().any(was_used) {
            return None;
        }

        // The node to which the client is connected is preferred.
        if let Some(survey) = self.surveys.get(&self.here)
            && has_project_data(survey)
        {
            return Some(survey);
        }
        self.surveys.values().find(|survey| has_project_data(survey))
    }
}

/// Returns whether a node has reported an anonymous volume of the project, or data in one of its volumes or paths.
fn has_project_data(survey: &Survey) -> bool {
    // A name that begins with `/` is a device, which holds no data.
    let has_named_data = survey.found.iter().any(|(name, copy)| !name.starts_with('/') && !copy.is_empty);
    has_named_data || !survey.anonymous.is_empty()
}

/// Pins each image to the digest that Compose has run, instead of the registry's current digest. The images in `pushed`
/// stay unchanged, because the user has chosen them. The label [`KEPT_IMAGE`] tells later deploys to keep the digest.
///
/// `project` is the survey of the node on which Compose has run.
pub fn keep_images(stack: &mut Stack, project: &Survey, pushed: &BTreeSet<String>, warnings: &mut Warnings) {
    let mut kept = BTreeSet::new();
    for spec in stack.specs_mut() {
        let Some(name) = spec.annotations.labels.get(IMAGE_LABEL) else { continue };
        let Runtime::Container(container) = &mut spec.task.runtime else { continue };
        let Some(compose_digests) = project.image_digests.get(name) else { continue };
        let Some(registry_digest) = image::added_digest(name, &container.image) else { continue };
        let has_run_same_image = compose_digests.iter().any(|digest| digest == registry_digest);
        if pushed.contains(name) || has_run_same_image {
            continue;
        }
        if let Some(digest) = compose_digests.first() {
            container.image = image::pinned(name, digest);
            kept.insert(name.clone());
            spec.annotations.labels.insert(KEPT_IMAGE.key.to_owned(), true.to_string());
        }
    }
    if !kept.is_empty() {
        warnings.push(format!(
            "the registry has another version of {} than Compose has run, and the stack keeps Compose's; to take the \
             registry's, deploy with `skep up --pull always` or `skep stack deploy --resolve-image always`",
            kept.into_iter().collect::<Vec<_>>().join(", ")
        ));
    }
}
