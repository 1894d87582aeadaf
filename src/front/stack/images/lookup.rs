//! Reads the platforms and the `VOLUME` paths of images, from the managers or from registries.

use std::collections::BTreeMap;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use super::{Declared, KnownImages};
use crate::stack::{Swarm, stack_labels};
use skep_base::image::declared::declared_in_registry;
use skep_base::image::platform::Platform;
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::object::{ContainerSpec, Sensitive};
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::image::{is_pinned, without_digest};
use skep_base::types::workload::pushed::ImageSummary;
use skep_base::types::workload::survey::{self, Query};
use skep_base::types::workload::volumes::system::volume_targets;
use skep_transport::client::ClientError;
use skep_transport::manager_slot::ManagerSlot;
use skep_transport::pushed::{Pushed, config_of_pushed};

/// The result of a look-up for each image, by the image's name. An error is a reason to show to the user.
pub type Answers<T> = BTreeMap<String, Result<T, String>>;

impl Swarm<'_> {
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
        let mut warnings = Vec::new();
        let sources = self.find_sources(logins_of_unread(containers, known), asks_registry)?;
        for (name, answer) in ask_at_once(sources, TIMEOUT, read_image) {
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
    ) -> Result<BTreeMap<String, ImageSource>, ClientError> {
        // Ask the managers which images were pushed to the swarm. The answers are in the same order as `logins`.
        let names: Vec<String> = logins.keys().cloned().collect();
        let mut pushed_images = Vec::new();
        for batch in names.chunks(NAMES_AT_ONCE) {
            pushed_images.extend(self.client.find_images(batch.to_vec(), self.timeout)?);
        }

        let manager = ManagerSlot::default();
        manager.set(self.client.dialer());
        let mut sources = BTreeMap::new();
        for ((name, login), pushed_image) in logins.into_iter().zip(pushed_images) {
            if let Some(image) = pushed_image {
                sources.insert(name, ImageSource::Managers { image, manager: manager.clone() });
            } else if asks_registry(&name) && !name.starts_with("sha256:") {
                sources.insert(name, ImageSource::Registry { login });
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
        let assigned_nodes = task_nodes.into_iter().flatten();
        let level_by_node = assigned_nodes.map(|node| (node, survey::LEVEL)).collect();
        let images = containers.iter().map(|container| container.image.clone()).collect();
        let query = Query { stack: Some(stack.to_owned()), images, ..Query::default() };
        for (_, answer) in self.client.dialer().survey(&query, &level_by_node, TIMEOUT) {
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

/// The place from which an image is read.
enum ImageSource {
    /// The image was pushed to the swarm.
    Managers { image: ImageSummary, manager: ManagerSlot },
    /// The image is in a registry.
    Registry { login: Sensitive },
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

/// Reads what the image `name` declares. An error is a reason to show to the user.
fn read_image(name: &str, source: ImageSource) -> Result<Declared, String> {
    match source {
        ImageSource::Managers { image, manager } => Ok(read_pushed_image(&image, manager)),
        ImageSource::Registry { login } => {
            let (platforms, config) = declared_in_registry(name, &login, TIMEOUT).map_err(|error| error.to_string())?;
            Ok(Declared { platforms, volumes: Some(volume_targets(&config.volumes)) })
        }
    }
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

/// Calls `ask` for each image on a thread of its own, and returns the answers.
///
/// All calls share one deadline. A call that hangs, for example in a DNS query, is abandoned. Its thread then runs
/// until the process exits.
pub fn ask_at_once<Q: Send + 'static, T: Send + 'static>(
    wanted: BTreeMap<String, Q>,
    timeout: Duration,
    ask: fn(&str, Q) -> Result<T, String>,
) -> Answers<T> {
    let deadline = monotonic() + timeout + GRACE;
    let (sender, receiver) = sync_channel(wanted.len());
    let mut answers = Answers::new();
    for (name, question) in wanted {
        answers.insert(name.clone(), Err(format!("its registry did not answer within {} s", timeout.as_secs())));
        let sender = sender.clone();
        // If the thread cannot be started, the timeout error that was just inserted remains the image's answer.
        let _ = thread::spawn("resolve", move || {
            let answer = ask(&name, question);
            let _ = sender.send((name, answer));
        });
    }
    drop(sender);
    while let Ok((name, answer)) = receiver.recv_timeout(deadline.since(monotonic())) {
        answers.insert(name, answer);
    }
    answers
}

/// The maximum number of image names in one query to a manager. This many names fit, even at their maximum length.
pub const NAMES_AT_ONCE: usize = 64;
/// The timeout for looking up one image, which fetches a token, an index, a manifest and a configuration.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The extra time to wait after the timeout, so that a look-up can report its own error. That error is more useful than
/// a plain timeout, because it names the mirror or the proxy.
const GRACE: Duration = Duration::from_millis(200);
