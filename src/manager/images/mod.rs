//! The images that were pushed to the swarm.
//!
//! The store has each name with its versions (`names`), and each manager keeps the blobs on its disk (`blobs`). A name is
//! written only after a majority of the managers has synced its blobs. The others fetch what the store names and they lack.
//!
//! Not here: how blobs travel (`node`), and what they hold (`base::image`).

pub mod blobs;
pub mod logins;
pub mod names;
