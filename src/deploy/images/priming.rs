//! Has Docker push a saved image during the rest of the deploy, so that its next push skips the unchanged layers.
//!
//! Docker's classic store asks a registry for a layer only by a digest from an earlier pull or push (`Upload` in moby's
//! `distribution/push_v2.go`). So it must compress each layer that it has built once, even if nobody needs the result.
//! That takes one core about as long as skep takes to save, send and unpack the layer.
//!
//! The endpoint claims to have every blob, and discards the uploads. So containerd's store sends no layer at all. If
//! such a push fails or is cancelled, the next deploy only takes longer.

use std::cell::RefCell;
use std::io;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::endpoint::{Endpoint, PUSH_PATIENCE};
use skep_base::sys::error::describe;

/// The pushes that run in the background. They take turns, so that a layer of several images is compressed once.
#[derive(Default)]
pub struct Priming {
    /// The thread of the last push. Each thread first waits for its predecessor.
    last_thread: RefCell<Option<JoinHandle<()>>>,
    is_cancelled: Arc<AtomicBool>,
}

impl Priming {
    /// Queues a command that pushes to `endpoint`.
    pub fn start(&self, mut endpoint: Endpoint, push: Command) -> io::Result<()> {
        endpoint.discards = true;
        endpoint.is_cancelled = Arc::clone(&self.is_cancelled);
        let predecessor = self.last_thread.take();
        let thread = std::thread::Builder::new().name("image-priming".to_owned()).spawn(move || {
            join(predecessor);
            if let Err(error) = endpoint.serve(push, PUSH_PATIENCE) {
                debug!("the push in the background has failed: {}", describe(&error));
            }
        })?;
        self.last_thread.replace(Some(thread));
        Ok(())
    }

    pub fn is_running(&self) -> bool {
        self.last_thread.borrow().as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Waits until all pushes have ended.
    pub fn wait(&self) {
        join(self.last_thread.take());
    }

    /// Ends all pushes now.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        self.wait();
    }
}

fn join(thread: Option<JoinHandle<()>>) {
    if let Some(thread) = thread {
        // A thread that has panicked has printed why.
        let _ = thread.join();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::sys::time::monotonic;

    fn start(priming: &Priming, script: &str) {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        priming.start(Endpoint::open(0).unwrap(), command).unwrap();
    }

    #[test]
    fn pushes_take_turns_also_after_a_failure() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let priming = Priming::default();
        start(&priming, &format!("sleep 0.1; echo first >>'{}'; false", log.path().display()));
        start(&priming, &format!("echo second >>'{}'", log.path().display()));
        priming.wait();
        assert_eq!(std::fs::read_to_string(log.path()).unwrap(), "first\nsecond\n");
    }

    #[test]
    fn cancelled_pushes_are_not_awaited() {
        let began = monotonic();
        let priming = Priming::default();
        start(&priming, "exec sleep 1000");
        start(&priming, "exec sleep 1000");
        assert!(priming.is_running());
        priming.cancel();
        assert!(monotonic().since(began) < PUSH_PATIENCE);
    }
}
