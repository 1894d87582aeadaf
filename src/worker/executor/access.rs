//! Two ways out of an executor: to the helpers of its shim, and to the node's manager.

use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::stores::{StoreSetup, StoreSlot};
use crate::base::sys::mutex::lock;
use crate::base::types::workload::stream::Request;
use crate::base::types::{Code, Status};
use crate::transport::client::Dialer;
use crate::transport::stream::Stream;

/// Starts helper processes, which reach into the node's tasks.
#[derive(Clone)]
pub struct Helpers(Arc<dyn Fn() -> Result<UnixStream, String> + Send + Sync>, StoreSlot);

impl Helpers {
    pub(crate) fn new(
        connect: impl Fn() -> Result<UnixStream, String> + Send + Sync + 'static,
        stores: StoreSlot,
    ) -> Self {
        Self(Arc::new(connect), stores)
    }

    /// What a job on volumes needs to know of the node.
    pub(crate) fn stores(&self) -> StoreSetup {
        self.1.get()
    }

    /// The connection to a new helper, which waits for its job. Blocks while a shim starts.
    pub(crate) fn connect(&self) -> Result<UnixStream, String> {
        (self.0)()
    }
}

/// Leads to the manager that the node's assignments last came from. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ManagerSlot(Arc<Mutex<Option<Dialer>>>);

impl ManagerSlot {
    pub fn set(&self, dialer: Dialer) {
        *lock(&self.0) = Some(dialer);
    }

    pub fn dialer(&self) -> Result<Dialer, Status> {
        lock(&self.0).clone().ok_or_else(|| Status::new(Code::Unavailable, "the node has no manager"))
    }

    pub fn request(&self, request: Request) -> Result<Stream, Status> {
        self.dialer()?.request(request, CONNECT_TIMEOUT)
    }
}

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
