//! The images of a deploy: builds and pushes those that have `build`, and pins every tag to a digest.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `credentials` | reads the logins that `docker login` has stored |
//! | `pin` | resolves tags to digests, from the pushed images or from registries |
//! | `resolve` | decides which tags of a stack are resolved, and reads what the new images declare |
//! | `upload` | sends the blobs of an image to the managers |
//! | `tags` | lists the temporary tags of a run, and finds those that a killed run has left |
//! | `endpoint` | a registry on the loopback, to which the engine pushes |
//! | `priming` | has Docker push a saved image in the background, so that its next push is fast |
//! | `builder` | runs `docker` or `podman` |
//! | `cost` | estimates whether a push reads an image faster than `save` |
//! | `receive` | gets only the new layers of an image from the engine, where that is possible and pays |
//! | `push` | brings one built image to the managers, unless they have it |
//! | `build` | decides which images are built and for which platforms, and builds and pushes them |

pub mod build;
mod builder;
mod cost;
pub mod credentials;
mod endpoint;
pub mod pin;
mod priming;
mod push;
mod receive;
pub mod resolve;
mod tags;
pub mod upload;
