//! Looks up the `VOLUME`s of an image. What they mean for a service is in `manager::volumes::of_images`, which the leader
//! needs too.

use super::{KnownImages, image_of};
use skep_base::types::object::ServiceSpec;
pub use skep_manager::volumes::of_images::*;
pub use skep_manager::volumes::written::mounts;

/// Returns the `VOLUME` paths of a spec's image, if they are known.
pub fn declared<'a>(known: &'a KnownImages, spec: &ServiceSpec) -> Option<&'a [String]> {
    known.get(image_of(spec))?.volumes.as_deref()
}
