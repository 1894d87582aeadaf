//! The way from a node's threads to its present manager.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::client::Dialer;
use super::stream::Stream;
use skep_base::sys::mutex::lock;
use skep_base::types::workload::stream::Request;
use skep_base::types::{Code, Status};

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
