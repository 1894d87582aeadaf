//! Looks up several images at once. A command does that on its own machine, and a manager for a command that cannot.

use std::collections::BTreeMap;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::declared::declared_in_registry;
use super::error::PullError;
use super::platform::Platform;
use super::source::resolve_digest;
use crate::sys::thread;
use crate::sys::time::monotonic;
use crate::types::object::Sensitive;
use crate::types::workload::volumes::system::volume_targets;

/// The most images in one request to a manager, which starts a thread for each.
pub const MAX_IMAGES: usize = 16;

/// The result of a look-up for each image, by the image's name. An error is a reason to show to the user.
pub type Answers<T> = BTreeMap<String, Result<T, String>>;

/// What a registry has said of an image. It is sent as JSON, and has either the digest or the other fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FoundImage {
    pub digest: String,
    pub platforms: Vec<Platform>,
    /// The paths that the image declares with `VOLUME`.
    pub volumes: Vec<String>,
}

/// Asks the registries for the digests of images, or with `reads_config` for their platforms and volumes. `images` has the
/// `registry_auth` of each name.
pub fn look_up(images: BTreeMap<String, Sensitive>, reads_config: bool, timeout: Duration) -> Answers<FoundImage> {
    ask_at_once(images, timeout, move |name, login| {
        look_up_one(name, &login, reads_config, timeout).map_err(|error| error.to_string())
    })
}

fn look_up_one(name: &str, login: &Sensitive, reads_config: bool, timeout: Duration) -> Result<FoundImage, PullError> {
    if reads_config {
        let (platforms, config) = declared_in_registry(name, login, timeout)?;
        Ok(FoundImage { platforms, volumes: volume_targets(&config.volumes), ..FoundImage::default() })
    } else {
        Ok(FoundImage { digest: resolve_digest(name, login, timeout)?.to_string(), ..FoundImage::default() })
    }
}

/// Calls `ask` for each image on a thread of its own, and returns the answers.
///
/// All calls share one deadline. A call that hangs, for example in a DNS query, is abandoned. Its thread then runs
/// until that query ends.
pub fn ask_at_once<Q: Send + 'static, T: Send + 'static>(
    wanted: BTreeMap<String, Q>,
    timeout: Duration,
    ask: impl Fn(&str, Q) -> Result<T, String> + Copy + Send + 'static,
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

/// The extra time to wait after the timeout, so that a look-up can report its own error. That error is more useful than
/// a plain timeout, because it names the mirror or the proxy.
const GRACE: Duration = Duration::from_millis(200);
