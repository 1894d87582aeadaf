//! Threads as values: named, joined with a deadline, and fatal when they panic.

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

/// How much less of a busy processor a thread of [`spawn_background`] gets (`nice`): about a tenth of what another does.
const BACKGROUND_NICE: i32 = 10;

/// As [`spawn`], for work that nobody waits for, such as writing a snapshot: on a busy machine the other threads come first.
pub fn spawn_background(name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<Thread> {
    spawn(name, move || {
        // Linux takes the calling thread for its id zero. Lowering oneself is always allowed.
        if let Err(error) = rustix::process::setpriority_process(None, BACKGROUND_NICE) {
            log::debug!("a background thread keeps its priority: {error}");
        }
        body();
    })
}

/// Calls `each` for every item that `make` hands over, up to its first error, and gives what both came to. `make` runs a few items
/// ahead on another thread, if one can be had, and learns by `false` that no more are taken. It also drops them: memory is given
/// back fastest where it was taken.
pub fn pipe<T: Send, R: Send, E>(
    name: &str,
    mut make: impl FnMut(&mut dyn FnMut(T) -> bool) -> R + Send,
    mut each: impl FnMut(&mut T) -> Result<(), E>,
) -> (R, Result<(), E>) {
    /// Enough for either to go on while the other waits for the disk, or for its processor.
    const AHEAD: usize = 24;
    let piped = std::thread::scope(|scope| {
        let ((made, waiting), (used, spent), make) = (bounded(AHEAD), bounded(AHEAD + 2), &mut make);
        let make = move || make(&mut |item| made.send(item).map(|()| spent.try_iter().for_each(drop)).is_ok());
        let maker = std::thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, make).ok()?;
        let taken = waiting.iter().try_for_each(|mut item| {
            each(&mut item)?;
            // The last few find nobody there any more.
            let _ = used.try_send(item);
            Ok(())
        });
        drop(waiting);
        Some((maker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), taken))
    });
    piped.unwrap_or_else(|| {
        let mut taken = Ok(());
        let made = make(&mut |mut item| {
            if taken.is_ok() {
                taken = each(&mut item);
            }
            taken.is_ok()
        });
        (made, taken)
    })
}

/// Ends the process: what this node would do next could not be trusted.
pub fn abort(why: &str) -> ! {
    last_words(why);
    std::process::abort();
}

/// Says why the process ends, also where the program around the node has no logger.
pub fn last_words(why: &str) {
    log::error!("{why}");
    if !log::log_enabled!(log::Level::Error) {
        eprintln!("skep: {why}");
    }
}

/// Starts a thread. A panic in it ends the process, whatever the build profile: the other threads would go on serving
/// from a state that nobody maintains any more.
pub fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<Thread> {
    let (running, done) = bounded::<()>(0);
    let label = name.to_owned();
    let handle = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _running = running;
        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(body)).is_err() {
            // The panic hook has printed message and place.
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
    fn a_pipe_keeps_the_order_and_tells_the_maker_when_no_more_is_taken() {
        let check = |count: u64, not_taken: u64| {
            let mut taken = 0;
            let results = pipe(
                "test",
                |give| (0..count).all(give),
                |item| {
                    assert_eq!(*item, taken);
                    taken += 1;
                    if *item == not_taken { Err("not taken") } else { Ok(()) }
                },
            );
            (results, taken)
        };
        assert_eq!(check(100, 100), ((true, Ok(())), 100));
        assert_eq!(check(u64::MAX, 50), ((false, Err("not taken")), 51));
    }
}
