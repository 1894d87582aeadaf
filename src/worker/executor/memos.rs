//! Carries what the shim keeps in memory from the task manager to the link to the shim: the memo for the next daemon
//! (`tasks::machine::memo`), and the access to the managers.

use std::sync::{Arc, Mutex, OnceLock};

use skep_base::sys::mutex::lock;
use skep_base::sys::wake::Wake;
use skep_base::types::object::Sensitive;

#[derive(Debug, Default)]
pub struct MemoSlot {
    /// `None` until this daemon has made one.
    latest: Mutex<Option<Arc<Sensitive>>>,
    /// Wakes the link.
    wake: OnceLock<Wake>,
}

impl MemoSlot {
    pub fn subscribe(&self, wake: &Wake) {
        self.wake.get_or_init(|| wake.clone());
    }

    /// Does nothing unless a link has subscribed.
    pub fn set(&self, memo: &Arc<Sensitive>) {
        if let Some(wake) = self.wake.get() {
            *lock(&self.latest) = Some(memo.clone());
            wake.wake();
        }
    }

    /// Returns the latest memo, unless that is `sent`.
    pub fn after(&self, sent: Option<&Arc<Sensitive>>) -> Option<Arc<Sensitive>> {
        lock(&self.latest).clone().filter(|latest| sent.is_none_or(|sent| !Arc::ptr_eq(sent, latest)))
    }
}
