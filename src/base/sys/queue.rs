//! Bounded queues that never block their sender, each with a depth gauge.
//!
//! A counter enforces the bound on an unbounded lock-free list. A bounded channel would allocate all its slots up front,
//! and these queues are nearly always empty.
//!
//! A channel's blocking receive spins and yields first, which on a small machine takes CPU time from the sender.
//! A receiver here parks at once, and a sender unparks it only if it is parked.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex};
use std::thread::Thread;

use crossbeam_queue::SegQueue;

use super::metrics::Gauge;
use super::time::{Instant, monotonic};

/// The queue was full. Holds the rejected item.
#[derive(Debug)]
pub struct Full<T>(pub T);

/// The sending end of a queue. Clones share the queue.
#[derive(Debug)]
pub struct Sender<T> {
    items: Arc<SegQueue<T>>,
    capacity: usize,
    depth: Gauge,
    parker: Arc<Parker>,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.parker.senders.fetch_add(1, Ordering::SeqCst);
        Self {
            items: self.items.clone(),
            capacity: self.capacity,
            depth: self.depth.clone(),
            parker: self.parker.clone(),
        }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.parker.senders.fetch_sub(1, Ordering::SeqCst);
        self.parker.wake();
    }
}

impl<T> Sender<T> {
    /// Queues `item`, or returns it if the queue is full. If the receiver is gone, the item is silently dropped: the
    /// receiving thread has stopped, and the sending thread will stop soon.
    pub fn try_send(&self, item: T) -> Result<(), Full<T>> {
        self.put(item)?;
        self.parker.wake();
        Ok(())
    }

    /// Like [`Self::try_send`], but does not wake the receiver.
    pub fn put(&self, item: T) -> Result<(), Full<T>> {
        if self.parker.queued.fetch_add(1, Ordering::Relaxed) >= self.capacity {
            self.parker.queued.fetch_sub(1, Ordering::Relaxed);
            return Err(Full(item));
        }
        self.depth.add(1);
        self.items.push(item);
        // A receiver that ends sets the flag, then empties the queue. A sender queues, then reads the flag. The fences
        // guarantee that one of them drops the item, which may hold a sender whose receiver waits for an answer.
        fence(Ordering::SeqCst);
        if self.parker.has_no_receiver.load(Ordering::Relaxed) {
            while take(&self.items, &self.parker, &self.depth).is_some() {}
        }
        Ok(())
    }

    /// Wakes the receiver, if it sleeps, after [`Self::put`].
    pub fn wake(&self) {
        self.parker.wake();
    }

    /// Returns a handle that can wake the receiver but cannot send.
    pub fn waker(&self) -> Waker {
        Waker(self.parker.clone())
    }

    /// Items queued now.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Whether nothing is queued.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// How many items fit.
    pub const fn capacity(&self) -> usize {
        self.capacity
    }
}

/// Wakes the receiver of a queue, and does not keep the queue open.
#[derive(Clone, Debug)]
pub struct Waker(Arc<Parker>);

impl Waker {
    /// Wakes the receiver if it is waiting.
    pub fn wake(&self) {
        self.0.wake();
    }
}

/// The receiving end of a queue. Only one thread may block on it. If the queue feeds a stage (`sys::stage`), the thread
/// that is running the stage takes the items.
#[derive(Debug)]
pub struct Receiver<T> {
    items: Arc<SegQueue<T>>,
    depth: Gauge,
    parker: Arc<Parker>,
}

/// The result of waiting on a queue.
#[derive(Debug)]
pub enum Received<T> {
    /// An item.
    Item(T),
    /// The deadline passed.
    TimedOut,
    /// All senders are gone, which tells the receiver to stop.
    Closed,
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.parker.has_no_receiver.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        // Drain the queue, so that the depth gauge no longer counts its items.
        while self.try_recv().is_some() {}
    }
}

impl<T> Receiver<T> {
    /// The next item, if one is queued now.
    pub fn try_recv(&self) -> Option<T> {
        take(&self.items, &self.parker, &self.depth)
    }

    /// Items queued now.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Whether nothing is queued now.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether all senders are gone, which tells the receiver to stop.
    pub fn is_closed(&self) -> bool {
        self.parker.senders.load(Ordering::SeqCst) == 0
    }

    /// Waits for an item without removing it. Returns false if the queue is empty and all senders are gone.
    pub fn wait(&self) -> bool {
        let poll = || match self.items.is_empty() {
            false => Some(true),
            // Check again, because the last sender may have sent an item just before it was dropped.
            true if self.is_closed() => Some(!self.items.is_empty()),
            true => None,
        };
        self.parker.sleep_until(None, poll).unwrap_or(false)
    }

    /// Waits for an item; `None` once all senders are gone.
    pub fn recv(&self) -> Option<T> {
        match self.receive(None) {
            Received::Item(item) => Some(item),
            Received::Closed => None,
            Received::TimedOut => unreachable!("there was no deadline"),
        }
    }

    /// Waits for an item until `deadline`.
    pub fn recv_until(&self, deadline: Instant) -> Received<T> {
        self.receive(Some(deadline))
    }

    fn receive(&self, deadline: Option<Instant>) -> Received<T> {
        let poll = || {
            // This is read first, because the last sender may send an item just before it is dropped.
            let is_closed = self.is_closed();
            match self.try_recv() {
                Some(item) => Some(Received::Item(item)),
                None if is_closed => Some(Received::Closed),
                None => None,
            }
        };
        self.parker.sleep_until(deadline, poll).unwrap_or(Received::TimedOut)
    }
}

/// A queue of at most `capacity` items whose depth shows in `depth`.
pub fn bounded<T>(capacity: usize, depth: Gauge) -> (Sender<T>, Receiver<T>) {
    let items = Arc::new(SegQueue::new());
    depth.set_limit(capacity as u64);
    let parker = Arc::new(Parker { senders: AtomicUsize::new(1), ..Parker::default() });
    (
        Sender { items: items.clone(), capacity, depth: depth.clone(), parker: parker.clone() },
        Receiver { items, depth, parker },
    )
}

/// Removes the oldest item, and no longer counts it.
fn take<T>(items: &SegQueue<T>, parker: &Parker, depth: &Gauge) -> Option<T> {
    let item = items.pop()?;
    parker.queued.fetch_sub(1, Ordering::Relaxed);
    depth.sub(1);
    Some(item)
}

/// Parks and unparks the single thread that waits on a queue or a [`Notifier`].
#[derive(Debug, Default)]
struct Parker {
    /// The number of live senders of the queue.
    senders: AtomicUsize,
    /// The number of queued items, including sends in progress.
    queued: AtomicUsize,
    /// The receiver of the queue has been dropped.
    has_no_receiver: AtomicBool,
    asleep: AtomicBool,
    sleeper: Mutex<Option<Thread>>,
}

impl Parker {
    /// Calls `poll` until it returns a value, and parks between calls. Returns `None` at the deadline.
    fn sleep_until<R>(&self, deadline: Option<Instant>, poll: impl Fn() -> Option<R>) -> Option<R> {
        if let Some(found) = poll() {
            return Some(found);
        }
        *self.sleeper.lock().expect("no code panics while it holds this lock") = Some(std::thread::current());
        loop {
            // Avoid a lost wake-up. The receiver sets `asleep`, then checks the queue. A sender queues, then checks
            // `asleep`. The fences guarantee that at least one side sees the other's write.
            self.asleep.store(true, Ordering::SeqCst);
            fence(Ordering::SeqCst);
            let found = poll();
            let left = deadline.map(|deadline| deadline.since(monotonic()));
            if found.is_some() || left.is_some_and(|left| left.is_zero()) {
                self.asleep.store(false, Ordering::SeqCst);
                return found;
            }
            match left {
                Some(left) => std::thread::park_timeout(left),
                None => std::thread::park(),
            }
        }
    }

    /// Unparks the waiting thread, if there is one.
    fn wake(&self) {
        fence(Ordering::SeqCst);
        if self.asleep.load(Ordering::Relaxed) && self.asleep.swap(false, Ordering::SeqCst) {
            let sleeper = self.sleeper.lock().expect("no code panics while it holds this lock").clone();
            if let Some(sleeper) = sleeper {
                sleeper.unpark();
            }
        }
    }
}

/// A slot that holds the newest value only, for progress that may be overwritten.
#[derive(Debug)]
pub struct Latest<T>(Arc<Mutex<Option<T>>>);

impl<T> Clone for Latest<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Default for Latest<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(None)))
    }
}

impl<T> Latest<T> {
    /// Replaces the value. Returns true if the slot was empty, in which case the caller must wake the reader.
    pub fn put(&self, value: T) -> bool {
        self.lock().replace(value).is_none()
    }

    /// Takes the value.
    pub fn take(&self) -> Option<T> {
        self.lock().take()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<T>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

/// Wakes a thread that reads several queues. A sender queues its item, then calls [`Notifier::ring`]. The woken thread
/// checks every queue in its own order. Pending notifications coalesce into one wake-up.
#[derive(Debug)]
pub struct Notifier(Arc<NotifierState>);

/// The waiting end of a [`Notifier`].
#[derive(Debug)]
pub struct Waiter(Arc<NotifierState>);

/// The state that notifiers share with their waiter.
#[derive(Debug)]
struct NotifierState {
    notified: AtomicBool,
    /// The number of live notifiers.
    notifiers: AtomicUsize,
    parker: Parker,
}

/// Creates a connected [`Notifier`] and [`Waiter`].
pub fn bell() -> (Notifier, Waiter) {
    let state = Arc::new(NotifierState {
        notified: AtomicBool::new(false),
        notifiers: AtomicUsize::new(1),
        parker: Parker::default(),
    });
    (Notifier(state.clone()), Waiter(state))
}

impl Notifier {
    /// Wakes the waiter, or makes its next wait return at once.
    pub fn ring(&self) {
        self.0.ring();
    }
}

impl NotifierState {
    fn ring(&self) {
        if !self.notified.swap(true, Ordering::SeqCst) {
            self.parker.wake();
        }
    }
}

impl Clone for Notifier {
    fn clone(&self) -> Self {
        self.0.notifiers.fetch_add(1, Ordering::SeqCst);
        Self(self.0.clone())
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.0.notifiers.fetch_sub(1, Ordering::SeqCst);
        self.0.parker.wake();
    }
}

impl Waiter {
    /// Rings as a [`Notifier`] does, but does not keep the waiter waiting once the notifiers are gone.
    pub fn weak_notifier(&self) -> impl Fn() + Send + Sync + use<> {
        let state = self.0.clone();
        move || state.ring()
    }

    /// Waits for a notification or for `deadline`. Returns false once all notifiers are gone.
    pub fn wait_until(&self, deadline: Instant) -> bool {
        let NotifierState { notified, notifiers, parker } = &*self.0;
        let poll = || {
            let notified = notified.swap(false, Ordering::SeqCst);
            let gone = notifiers.load(Ordering::SeqCst) == 0;
            (notified || gone).then_some(notified || !gone)
        };
        parker.sleep_until(Some(deadline), poll).unwrap_or(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::metrics::Metrics;
    use std::time::Duration;

    #[test]
    fn no_wake_up_is_lost() {
        let metrics = Metrics::default();
        let (there, at_there) = bounded(1, metrics.queue("there"));
        let (back, at_back) = bounded(1, metrics.queue("back"));
        let echo = std::thread::spawn(move || {
            while let Some(number) = at_there.recv() {
                back.try_send(number).unwrap();
            }
        });
        for number in 0..20_000 {
            there.try_send(number).unwrap();
            assert_eq!(at_back.recv(), Some(number));
        }
        drop(there);
        assert_eq!(at_back.recv(), None, "the other side's last sender has gone with its thread");
        echo.join().unwrap();
    }

    #[test]
    fn no_item_outlives_the_receiver() {
        let metrics = Metrics::default();
        for _ in 0..200 {
            let item = Arc::new(());
            let (sender, receiver) = bounded(100, metrics.queue("items"));
            let ending = std::thread::spawn(move || drop(receiver));
            for _ in 0..100 {
                sender.try_send(item.clone()).unwrap();
            }
            ending.join().unwrap();
            sender.try_send(item.clone()).unwrap();
            assert_eq!(Arc::strong_count(&item), 1);
            assert!(sender.is_empty());
        }
    }

    #[test]
    fn a_wait_ends_on_deadline_notification_or_drop_of_all_notifiers() {
        let (bell, waiter) = bell();
        let soon = || monotonic() + Duration::from_millis(1);
        let late = || monotonic() + Duration::from_secs(60);
        assert!(waiter.wait_until(soon()));
        bell.ring();
        bell.clone().ring();
        assert!(waiter.wait_until(late()), "a ring that came before is heard");
        let ringing = std::thread::spawn(move || bell.ring());
        assert!(waiter.wait_until(late()));
        ringing.join().unwrap();
        assert!(!waiter.wait_until(late()));
    }

    #[test]
    fn a_receiver_reports_timeout_and_closure() {
        let (sender, receiver) = bounded::<u8>(4, Metrics::default().queue("q"));
        assert!(matches!(receiver.recv_until(monotonic() + Duration::from_millis(1)), Received::TimedOut));
        let other = sender.clone();
        drop(sender);
        let dropping = std::thread::spawn(move || drop(other));
        assert!(matches!(receiver.recv_until(monotonic() + Duration::from_secs(60)), Received::Closed));
        dropping.join().unwrap();
    }
}
