//! The way from an executor to the helpers of its shim.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::stores::{StoreSetup, StoreSlot};

/// Starts helper processes, which reach into the node's tasks.
#[derive(Clone)]
pub struct Helpers(Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>, StoreSlot);

impl Helpers {
    pub(crate) fn new(connect: impl Fn() -> io::Result<UnixStream> + Send + Sync + 'static, stores: StoreSlot) -> Self {
        Self(Arc::new(connect), stores)
    }

    /// What a job on volumes needs to know of the node.
    pub(crate) fn stores(&self) -> StoreSetup {
        self.1.get()
    }

    /// The connection to a new helper, which waits for its job. Blocks while a shim starts.
    pub(crate) fn connect(&self) -> io::Result<UnixStream> {
        (self.0)()
    }
}

/// The outcome of a request to the shim or to a helper. It is encoded as a `Result`, and carries only an error's words.
#[derive(Serialize, Deserialize)]
pub enum Reply<T> {
    #[serde(rename = "Ok")]
    Done(T),
    #[serde(rename = "Err")]
    Failed(String),
}

impl<T> Reply<T> {
    pub fn into_result(self) -> io::Result<T> {
        match self {
            Self::Done(value) => Ok(value),
            Self::Failed(why) => Err(io::Error::other(why)),
        }
    }
}

impl<T> From<io::Result<T>> for Reply<T> {
    fn from(result: io::Result<T>) -> Self {
        result.map_or_else(|error| Self::Failed(error.to_string()), Self::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_encoded_as_the_shims_of_every_release_read_it() {
        let encode = |result: io::Result<u32>| serde_json::to_string(&Reply::from(result)).unwrap();
        assert_eq!(encode(Ok(1450)), r#"{"Ok":1450}"#);
        assert_eq!(encode(Err(io::Error::other("it is gone"))), r#"{"Err":"it is gone"}"#);
    }
}
