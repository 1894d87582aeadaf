//! Gets only the new layers of an image from the engine.
//!
//! `docker save` always writes the whole image, whereas `docker push` leaves out the layers that the registry has. So the
//! engine pushes to an [`Endpoint`] of this process, which claims to have the layers that the managers have.
//!
//! This fails if the engine has another loopback: in a virtual machine, on another host, or as rootless Docker. No
//! failure is shown, because the caller then uses `save`.

use std::io;
use std::time::Duration;

use super::builder::{Builder, LocalImage};
use super::cost::{PUSH_OVERHEAD_BYTES, is_push_faster};
use super::endpoint::{Endpoint, PUSH_PATIENCE, REPOSITORY};
use skep_base::image::digest::Digest;
use skep_base::image::saved::{Built, KnownLayers, Saved};
use skep_base::sys::error::Context as _;
use skep_base::sys::mutex::lock;

/// Receives the images of one build.
pub struct Receiver<'a> {
    pub builder: &'a Builder,
    /// The layers that the managers have.
    pub known: &'a KnownLayers,
    pub is_dry_run: bool,
    /// The port of the last endpoint, or 0. It is used again because Docker's classic store remembers only 50
    /// repositories for each layer (moby's `maxMetadata`). New addresses would displace the user's registries.
    pub port: u16,
}

impl Receiver<'_> {
    /// Adds `image` to `saved`, without its known layers. Returns `None` if the image must be saved instead.
    pub fn receive(&mut self, image: &LocalImage, saved: &mut Saved) -> Option<Built> {
        // On other systems than Linux, the engine runs in a virtual machine.
        if !cfg!(node) {
            return None;
        }
        if is_push_faster(image, self.builder.is_podman(), self.known) {
            let result = self.try_receive(image, saved);
            return result
                .inspect_err(|why| debug!("the engine saves {}, because it cannot push it: {why}", image.tag))
                .ok();
        }
        if self.is_worth_priming(image)
            && let Err(why) = self.prime(image)
        {
            debug!("the engine cannot push {}: {why}", image.tag);
        }
        None
    }

    fn try_receive(&mut self, image: &LocalImage, saved: &mut Saved) -> io::Result<Built> {
        let id = Digest::parse(&image.id).map_err(io::Error::other)?;
        let (endpoint, tag) = self.open_endpoint(image)?;
        self.push(&endpoint, &tag, &id, image)?;
        saved.add_received(&lock(&endpoint.state).received, &id, self.known)
    }

    /// Returns whether the next deploy may gain if the engine pushes `image` now. Podman skips known layers without
    /// that, and the engine of a CI job seldom sees another deploy.
    fn is_worth_priming(&self, image: &LocalImage) -> bool {
        let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
        image.size_bytes >= PUSH_OVERHEAD_BYTES && !self.is_dry_run && !self.builder.is_podman() && !is_ci
    }

    fn prime(&mut self, image: &LocalImage) -> io::Result<()> {
        let (endpoint, tag) = self.open_endpoint(image)?;
        let push = self.builder.registry_command("push", &tag);
        self.builder.priming.start(endpoint, push)
    }

    /// Returns an endpoint that the engine reaches, and the tag under which the engine pushes `image` to it.
    fn open_endpoint(&mut self, image: &LocalImage) -> io::Result<(Endpoint, String)> {
        let endpoint = Endpoint::open(self.port)?;
        self.port = endpoint.port;
        let repository = format!("127.0.0.1:{}/{REPOSITORY}", endpoint.port);

        // An engine on another host would push the image to whoever listens on that host. A search reveals nothing.
        let searched = endpoint.serve(self.builder.registry_command("search", &repository), SEARCH_PATIENCE);
        if !lock(&endpoint.state).was_reached {
            bail!("its search has not arrived, with the result {searched:?}");
        }

        let tag = self.builder.temporary_tags.add(&repository);
        self.builder.add_tag(image, &tag).ok().context("it refuses the tag")?;
        Ok((endpoint, tag))
    }

    /// Has the engine push `tag`, until the endpoint has every blob of the image that is not known.
    fn push(&self, endpoint: &Endpoint, tag: &str, id: &Digest, image: &LocalImage) -> io::Result<()> {
        let mut state = lock(&endpoint.state);
        for layer in self.known.values() {
            state.known.insert(Digest::parse(&layer.blob.digest).map_err(io::Error::other)?, layer.blob.size);
        }
        // Podman asks for a layer by the digest of its uncompressed content.
        state.wanted.extend(image.diff_ids.iter().cloned());
        state.wanted.insert(id.clone());
        drop(state);

        // The endpoint may wrongly claim a new layer that the engine has pulled or pushed before. The manifest shows
        // that, and the second push brings the layer.
        for _ in 0..2 {
            let command = self.builder.registry_command("push", tag);
            endpoint.serve(command, PUSH_PATIENCE)?;
            let mut state = lock(&endpoint.state);
            let lacking = state.received.lacking(id, self.known)?;
            if lacking.is_empty() {
                return Ok(());
            }
            state.wanted.extend(lacking);
        }
        bail!("it leaves out a new layer")
    }
}

/// An engine with another loopback is refused at once. This limit is for one whose firewall drops the connection.
const SEARCH_PATIENCE: Duration = Duration::from_secs(3);
