//! Reads the platforms and the `VOLUME` paths of images, from the managers or from registries.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Declared, KnownImages};
use crate::stack::{Swarm, stack_labels};
use skep_base::image::lookup::{self, Answers, FoundImage, ask_at_once};
use skep_base::image::platform::Platform;
use skep_base::types::object::{ContainerSpec, Sensitive};
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::image::{is_pinned, without_digest};
use skep_base::types::workload::pushed::ImageSummary;
use skep_base::types::workload::survey::Query;
use skep_base::types::workload::volumes::system::volume_targets;
use skep_transport::client::ClientError;
use skep_transport::manager_slot::ManagerSlot;
use skep_transport::pushed::{Pushed, config_of_pushed};

impl Swarm<'_> {
    /// Works like [`lookup::look_up`], and has the manager repeat each look-up that fails on this machine. The manager may
    /// have a login, or a way to the registry, that this machine lacks.
    pub fn ask_registries(
        &self,
        images: BTreeMap<String, Sensitive>,
        reads_config: bool,
        timeout: Duration,
    ) -> Answers<FoundImage> {
        let mut answers = lookup::look_up(images.clone(), reads_config, timeout);
        let failed: Vec<_> = images.into_iter().filter(|(name, _)| answers[name].is_err()).collect();
        for batch in failed.chunks(lookup::MAX_IMAGES) {
            let of_manager =
                self.client.dialer().look_up_images(batch.iter().cloned().collect(), reads_config, self.timeout);
            // If the manager cannot be asked, this machine's errors stay.
            for (name, second) in of_manager.unwrap_or_default() {
                let answer = match (answers.remove(&name), second) {
                    (Some(Err(own)), Err(why)) if own != why => Err(format!("{own}; and on the manager: {why}")),
                    (_, second) => second,
                };
                answers.insert(name, answer);
            }
        }
        answers
    }

    /// Adds the images of `containers` to `known`, and returns a warning for each image that could not be read.
    ///
    /// A registry is asked only about images that have a digest. An image can lack a digest because its registry has
    /// just failed to resolve the tag. Skipping that image saves a second wait for the same registry.
    pub fn read_images(
        &mut self,
        containers: &[ContainerSpec],
        asks_registries: bool,
        known: &mut KnownImages,
    ) -> Result<Vec<String>, ClientError> {
        self.read_from_sources(containers, |name| asks_registries && is_pinned(name), known)
    }

    /// Works like [`Self::read_images`], for a caller that has resolved no tags. Registries are asked about tags too.
    pub(in crate::stack) fn read_images_by_tag(
        &mut self,
        containers: &[ContainerSpec],
        known: &mut KnownImages,
    ) -> Result<Vec<String>, ClientError> {
        self.read_from_sources(containers, |_| true, known)
    }

    fn read_from_sources(
        &mut self,
        containers: &[ContainerSpec],
        asks_registry: impl Fn(&str) -> bool,
        known: &mut KnownImages,
    ) -> Result<Vec<String>, ClientError> {
        let sources = self.find_sources(logins_of_unread(containers, known), asks_registry)?;
        let mut answers =
            ask_at_once(sources.pushed, TIMEOUT, |_, (image, manager)| Ok(read_pushed_image(&image, manager)));
        let reads_config = true;
        for (name, answer) in self.ask_registries(sources.in_registries, reads_config, TIMEOUT) {
            answers.insert(
                name,
                answer.map(|found| Declared { platforms: found.platforms, volumes: Some(found.volumes) }),
            );
        }
        let mut warnings = Vec::new();
        for (name, answer) in answers {
            match answer {
                Ok(declared) => {
                    known.insert(name, declared);
                }
                Err(why) => {
                    warnings.push(format!("cannot read the platforms and volumes of {}: {why}", without_digest(&name)));
                }
            }
        }
        Ok(warnings)
    }

    /// Decides from where to read each image. `logins` has the registry login of each image, by the image's name.
    ///
    /// An image that was pushed to the swarm is read from the managers. Any other image is read from its registry if
    /// `asks_registry` is true for its name. The remaining images are left out.
    fn find_sources(
        &mut self,
        logins: BTreeMap<String, Sensitive>,
        asks_registry: impl Fn(&str) -> bool,
    ) -> Result<Sources, ClientError> {
        // Ask the managers which images were pushed to the swarm. The answers are in the same order as `logins`.
        let names: Vec<String> = logins.keys().cloned().collect();
        let mut pushed_images = Vec::new();
        for batch in names.chunks(NAMES_AT_ONCE) {
            pushed_images.extend(self.client.find_images(batch.to_vec(), self.timeout)?);
        }

        let manager = ManagerSlot::default();
        manager.set(self.client.dialer());
        let mut sources = Sources::default();
        for ((name, login), pushed_image) in logins.into_iter().zip(pushed_images) {
            if let Some(image) = pushed_image {
                sources.pushed.insert(name, (image, manager.clone()));
            } else if asks_registry(&name) && !name.starts_with("sha256:") {
                sources.in_registries.insert(name, login);
            }
        }
        Ok(sources)
    }

    /// Returns the volumes of images that the stack has run. The stack's nodes are asked before the registries, because
    /// the nodes need no login.
    pub(in crate::stack) fn read_former_images(
        &mut self,
        stack: &str,
        containers: &[ContainerSpec],
    ) -> Result<KnownImages, ClientError> {
        let mut known = KnownImages::new();
        if containers.is_empty() {
            return Ok(known);
        }

        // Ask the nodes that have tasks of the stack. A node that fails to answer is skipped.
        let filter = TaskFilter::default().with_labels(stack_labels(Some(stack)));
        let task_nodes = self.client.tasks_as(&filter, false, self.timeout, |listed| listed.task.node_id)?;
        let assigned_nodes = task_nodes.into_iter().flatten().collect();
        let images = containers.iter().map(|container| container.image.clone()).collect();
        let query = Query { stack: Some(stack.to_owned()), images, ..Query::default() };
        for (_, answer) in self.client.dialer().survey(&query, &assigned_nodes, TIMEOUT) {
            let report = answer.unwrap_or_default();
            for (image, paths) in report.image_volumes {
                known.insert(image, Declared { platforms: Vec::new(), volumes: Some(paths) });
            }
        }

        // Read the remaining images from the managers and the registries. The warnings about them are dropped.
        let asks_registries = true;
        self.read_images(containers, asks_registries, &mut known)?;
        Ok(known)
    }
}

/// The places from which images are read, by the images' names.
#[derive(Default)]
struct Sources {
    pushed: BTreeMap<String, (ImageSummary, ManagerSlot)>,
    /// The login for each of the other images.
    in_registries: BTreeMap<String, Sensitive>,
}

/// Returns the registry login for each image of `containers` that `known` lacks, by the image's name.
fn logins_of_unread(containers: &[ContainerSpec], known: &KnownImages) -> BTreeMap<String, Sensitive> {
    let mut logins = BTreeMap::new();
    for container in containers {
        if !container.is_host() && !known.contains_key(&container.image) {
            logins.insert(container.image.clone(), container.registry_auth.clone());
        }
    }
    logins
}

/// Reads the platforms and the `VOLUME` paths of a pushed image from the managers.
fn read_pushed_image(image: &ImageSummary, manager: ManagerSlot) -> Declared {
    let first_platform = image.platforms.first().map(String::as_str);
    let config = Pushed::new(manager, &image.digest).and_then(|source| config_of_pushed(&source, first_platform));
    // If the configuration cannot be read, the platforms are still known, but the volumes are not.
    let volumes = config.ok().map(|config| volume_targets(&config.volumes));
    let platforms = image.platforms.iter().map(|text| Platform::parse(text)).collect();
    Declared { platforms, volumes }
}

/// The maximum number of image names in one query to a manager. This many names fit, even at their maximum length.
pub const NAMES_AT_ONCE: usize = 64;
/// The timeout for looking up one image, which fetches a token, an index, a manifest and a configuration.
const TIMEOUT: Duration = Duration::from_secs(10);
