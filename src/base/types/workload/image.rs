//! Pinned images: `nginx:1.27@sha256:…` names a tag, and the digest that the tag had when the service was written.
//!
//! A task of an image without a digest says in its status which one it runs. The leader needs that to tell whether
//! pinning the tag changes anything.

use crate::types::object::Task;

/// The label that holds a service's image as its Compose file names it. A service without a stack has the label only if
/// its user has written both a tag and a digest.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";

/// The name with its tag, and the digest.
pub fn split(image: &str) -> (&str, Option<&str>) {
    image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)))
}

/// Whether a reference names the same image for ever.
pub fn is_pinned(image: &str) -> bool {
    image.contains('@') || image.starts_with("sha256:")
}

/// As lists show an image. A digest stays if there is no tag.
pub fn without_digest(image: &str) -> &str {
    Some(split(image).0).filter(|name| has_tag(name)).unwrap_or(image)
}

/// As Docker's client writes it, with the default tag spelled out.
pub fn pinned(name: &str, digest: &str) -> String {
    format!("{name}{}@{digest}", if has_tag(name) { "" } else { ":latest" })
}

/// The digest of `pinned`, if that is the image `name` with a digest added.
pub fn added_digest<'a>(name: &str, pinned: &'a str) -> Option<&'a str> {
    let (tagged, digest) = split(pinned);
    let is_same_image = !is_pinned(name) && has_tag(tagged) && normalized(name) == normalized(tagged);
    if is_same_image { digest } else { None }
}

/// The digests that a task of `image` reports, given the `NAME@DIGEST` that the node knows of its image.
pub fn noted_digests<'a>(image: &str, repo_digests: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let digests = own_digests(image, repo_digests).into_iter().filter_map(|digest| digest.get(..NOTED_CHARS));
    digests.take(MAX_NOTED).map(str::to_owned).collect()
}

/// The digests among these `NAME@DIGEST` that are of the repository of `image`, unless that names a digest itself.
pub fn own_digests<'a>(image: &str, repo_digests: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    if is_pinned(image) {
        return Vec::new();
    }
    let own = repo_digests.into_iter().map(split).filter(|(name, _)| repository(name) == repository(image));
    own.filter_map(|(_, digest)| digest).collect()
}

/// The warning of a task that starts although its pull has failed.
pub fn own_copy_warning(error: &str) -> String {
    format!("its image is the node's own copy, because the pull failed: {error:.300}")
}

/// Whether a task runs the image with this digest. `None` if its node has not said which it runs.
pub fn runs(task: &Task, digest: &str) -> Option<bool> {
    let noted = task.details().notes.digests;
    (!noted.is_empty()).then(|| noted.iter().any(|start| digest.get(..NOTED_CHARS) == Some(start.as_str())))
}

/// A colon before the last slash begins the port of a registry.
fn has_tag(name: &str) -> bool {
    name.rsplit('/').next().is_some_and(|last| last.contains(':'))
}

/// Without the parts that have their default.
pub fn normalized(name: &str) -> &str {
    let name = name.strip_prefix("docker.io/").or(name.strip_prefix("index.docker.io/")).unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);
    name.strip_suffix(":latest").unwrap_or(name)
}

/// Returns the name without its tag, and without the parts that have their default.
pub fn repository(name: &str) -> &str {
    match name.rsplit_once(':') {
        Some((repository, _)) if has_tag(name) => normalized(repository),
        _ => normalized(name),
    }
}

/// The label of a task that counts the restarts of its slot.
pub const RESTARTS_LABEL: &str = "skep.restarts";

/// Whether a task replaces one that has ended. It then runs the node's copy of its image, whatever the registry has.
pub fn is_restart(task: &Task) -> bool {
    task.annotations.labels.contains_key(RESTARTS_LABEL)
}

/// `sha256:` and twelve digits.
pub(super) const NOTED_CHARS: usize = 19;
/// An image has a digest for each index that names it.
pub(super) const MAX_NOTED: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_added_only_to_the_same_tag() {
        for name in ["nginx", "nginx:latest", "docker.io/library/nginx"] {
            assert_eq!(added_digest(name, &pinned("nginx", "sha256:0a")), Some("sha256:0a"), "{name}");
        }
        for (name, other) in [("nginx:1", "nginx:2@d"), ("nginx", "nginx@d"), ("a:1@c", "a:1@d"), ("a:1", "a:1")] {
            assert_eq!(added_digest(name, other), None, "{name} {other}");
        }
        assert_eq!(["a:1@sha256:0", "r:5000/a@sha256:0"].map(without_digest), ["a:1", "r:5000/a@sha256:0"]);
    }

    #[test]
    fn a_task_says_which_digest_of_its_own_repository_it_runs() {
        let [own, other] = ["1", "2"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        let known = [format!("docker.io/library/app@{own}"), format!("r:5000/app@{other}")];
        let noted = |image: &str| noted_digests(image, known.iter().map(String::as_str));
        assert_eq!(runs(&Task::default(), &own), None);
        let details = serde_json::json!({ "notes": { "digests": noted("app:1") } });
        let task = Task::default().with_status(Default::default(), Some(details.to_string()));
        assert_eq!([runs(&task, &own), runs(&task, &other)], [Some(true), Some(false)]);
        assert!(noted(&pinned("app", &own)).is_empty() && noted("local").is_empty());
    }
}
