//! Threads as values: named, joined with a deadline, and fatal when they panic.
//!
//! A fatal error ends the process, unless the thread runs inside a [`Containment`]. Each thread inherits that of its creator.

use std::any::Any;
use std::cell::RefCell;
use std::mem::replace;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};

/// A running thread. Dropping it does not stop it: a thread ends when its inbox closes.
#[derive(Debug)]
pub struct Thread {
    name: String,
    done: Receiver<()>,
    handle: std::thread::JoinHandle<()>,
}

impl Thread {
    /// Waits until the thread has ended; false when `deadline` passed first.
    pub fn join(self, deadline: Duration) -> bool {
        // The sender is dropped when the thread's closure returns, so an error means "ended".
        let ended = !matches!(self.done.recv_timeout(deadline), Err(crossbeam_channel::RecvTimeoutError::Timeout));
        if ended {
            let _ = self.handle.join();
        }
        ended
    }

    /// The name given at [`spawn`].
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the thread has returned.
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }
}

/// Takes the fatal errors of one node's threads, so that they end the node and not its process.
#[derive(Clone)]
pub struct Containment(Arc<Contained>);

struct Contained {
    has_failed: AtomicBool,
    on_failure: Box<dyn Fn(&str) + Send + Sync>,
}

thread_local! {
    static CONTAINMENT: RefCell<Option<Containment>> = const { RefCell::new(None) };
}

impl Containment {
    /// `on_failure` gets the first fatal error, on the thread that has it. It must not block.
    pub fn new(on_failure: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(Contained { has_failed: AtomicBool::new(false), on_failure: Box::new(on_failure) }))
    }

    /// As [`spawn`], for the first thread inside this containment.
    pub fn spawn(&self, name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<Thread> {
        spawn_boxed(name, Box::new(body), Some(self.clone()))
    }

    fn current() -> Option<Self> {
        CONTAINMENT.with_borrow(Clone::clone)
    }
}

/// Hands a fatal error to this thread's [`Containment`]. Returns false if there is none, and the caller must end the process.
#[must_use]
pub fn contain(why: &str) -> bool {
    let Some(Containment(contained)) = Containment::current() else { return false };
    if !contained.has_failed.swap(true, SeqCst) {
        error!("{why}");
        (contained.on_failure)(why);
    }
    true
}

/// As [`abort`], but returns inside a [`Containment`]. The node then sends nothing more, because [`has_failed`] holds.
pub fn fail(why: &str) {
    if !contain(why) {
        abort(why);
    }
}

/// Whether a thread of this one's [`Containment`] has had a fatal error.
pub fn has_failed() -> bool {
    CONTAINMENT.with_borrow(|containment| containment.as_ref().is_some_and(|it| it.0.has_failed.load(SeqCst)))
}

/// The message of a panic that was caught.
pub fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let formatted = || panic.downcast_ref::<String>().map(String::as_str);
    panic.downcast_ref::<&str>().copied().or_else(formatted).unwrap_or("no message")
}

/// The nice value of background threads. On a busy CPU, they get about a tenth of a normal thread's time.
const BACKGROUND_NICE: i32 = 10;

/// As [`spawn`], for work that nobody waits for, such as writing a snapshot: on a busy machine the other threads come first.
pub fn spawn_background(name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<Thread> {
    spawn(name, move || {
        // On Linux, id 0 selects the calling thread. Lowering its priority needs no privilege. On macOS it would
        // select the whole process.
        if cfg!(node)
            && let Err(error) = rustix::process::setpriority_process(None, BACKGROUND_NICE)
        {
            debug!("a background thread keeps its priority: {error}");
        }
        body();
    })
}

/// The capacity of a [`pipe`]. It lets one side continue while the other waits for a CPU. It is small because freed
/// items are seldom returned to the kernel.
const PIPE_ITEMS: usize = 8;

/// Streams items from the producer `make` to the consumer `each`, until either one stops.
///
/// `make` runs a few items ahead on another thread, or on this one if spawning fails. It emits each item through a
/// callback, which returns false after `each` has returned false. The callback swaps the item for a default or an
/// already consumed one, so that buffers are reused.
///
/// Returns the result of `make`, and whether `each` accepted every item.
pub fn pipe<T: Send + Default, R: Send>(
    name: &str,
    mut make: impl FnMut(&mut dyn FnMut(&mut T) -> bool) -> R + Send,
    mut each: impl FnMut(&mut T) -> bool,
) -> (R, bool) {
    let piped = std::thread::scope(|scope| {
        let (made, waiting) = bounded(PIPE_ITEMS);
        let (used, spent) = bounded(PIPE_ITEMS + 2);
        let make = &mut make;
        let make = move || make(&mut |item| made.send(replace(item, spent.try_recv().unwrap_or_default())).is_ok());
        let maker = std::thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, make).ok()?;
        let taken = waiting.iter().all(|mut item| {
            let taken = each(&mut item);
            // Return the item to the producer for reuse. The send fails for the last few items, because the producer
            // has finished.
            let _ = used.try_send(item);
            taken
        });
        drop(waiting);
        Some((maker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), taken))
    });
    piped.unwrap_or_else(|| unpiped(make, each))
}

/// [`pipe`] on one thread.
fn unpiped<T, R>(
    mut make: impl FnMut(&mut dyn FnMut(&mut T) -> bool) -> R,
    mut each: impl FnMut(&mut T) -> bool,
) -> (R, bool) {
    let mut taken = true;
    let made = make(&mut |item| {
        taken = taken && each(item);
        taken
    });
    (made, taken)
}

/// Logs `why` and aborts the process. For errors after which the node's behaviour cannot be trusted.
pub fn abort(why: &str) -> ! {
    last_words(why);
    std::process::abort();
}

/// Logs why the process is ending. Falls back to standard error if the embedding program has no logger.
pub fn last_words(why: &str) {
    error!("{why}");
    if !log::log_enabled!(target: &crate::logging::target(module_path!()), log::Level::Error) {
        eprintln!("skep: {why}");
    }
}

/// Starts a thread. A panic in it aborts the process in every build profile. Otherwise the remaining threads would keep
/// serving state that is no longer updated. In a node from `Node::builder`, the panic ends only that node.
pub fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<Thread> {
    spawn_boxed(name, Box::new(body), Containment::current())
}

/// Not generic, so that the binary has one copy of it.
fn spawn_boxed(
    name: &str,
    body: Box<dyn FnOnce() + Send>,
    containment: Option<Containment>,
) -> std::io::Result<Thread> {
    let (running, done) = bounded::<()>(0);
    let label = name.to_owned();
    let handle = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _running = running;
        CONTAINMENT.set(containment);
        if let Err(panic) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(body))
            && !contain(&format!("thread {label} panicked: {}", panic_message(&*panic)))
        {
            // The panic hook has already printed the message and its location.
            eprintln!("skep: thread {label} panicked: the process stops, because a node without it cannot be trusted");
            std::process::abort();
        }
    })?;
    Ok(Thread { name: name.to_owned(), done, handle })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_inherits_the_containment_that_gets_its_panic() {
        let (failures, failed) = bounded(2);
        let containment = Containment::new(move |why| failures.send(why.to_owned()).unwrap());
        let parent = containment.spawn("parent", || {
            assert!(!has_failed());
            let child = spawn("child", || std::panic::resume_unwind(Box::new("planted")));
            assert!(child.unwrap().join(Duration::from_secs(60)) && has_failed());
            fail("only the first failure counts");
        });
        assert!(parent.unwrap().join(Duration::from_secs(60)));
        assert_eq!(failed.try_iter().collect::<Vec<_>>(), ["thread child panicked: planted"]);
        assert!(!has_failed() && !contain("this thread is outside"));
    }

    #[test]
    fn a_pipe_keeps_order_and_stops_the_producer_when_the_consumer_stops() {
        for has_thread in [true, false] {
            let check = |count: u64, not_taken: u64| {
                let mut taken = 0;
                let make = |give: &mut dyn FnMut(&mut u64) -> bool| (0..count).all(|mut item| give(&mut item));
                let each = |item: &mut u64| {
                    assert_eq!(*item, taken);
                    taken += 1;
                    *item != not_taken
                };
                let results = if has_thread { pipe("test", make, each) } else { unpiped(make, each) };
                (results, taken)
            };
            assert_eq!(check(100, 100), ((true, true), 100));
            assert_eq!(check(u64::MAX, 50), ((false, false), 51));
        }
    }

    #[test]
    fn a_pipe_reuses_consumed_items() {
        let make = |give: &mut dyn FnMut(&mut u64) -> bool| {
            let mut uses = 0;
            (0..1000).filter(|_| give(&mut uses) && uses == 0).count()
        };
        let (new, _) = pipe("test", make, |uses| {
            *uses += 1;
            true
        });
        assert!(new <= PIPE_ITEMS + 2, "{new}");
    }
}
