//! What managers and workers both know of images: names, digests, platforms, logins, and the free space that images leave.
//!
//! Not here: registries and layers (`worker::image`), and the images that were pushed (`manager::images`).

pub mod digest;
pub mod emulation;
pub mod login;
pub mod platform;
pub mod reference;
pub mod space;
