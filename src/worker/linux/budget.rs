//! Divides the shim's descriptors, so that no kind of work takes those of another, and no client those of its kind.
//!
//! [`Budget`] gives each kind a fixed part of the limit of open files. [`Shares`] divides a part among clients.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use skep_base::sys::limits::allow_open_files;

#[derive(Clone, Debug)]
pub struct Budget {
    /// The descriptors of tasks and of published ports.
    pub descriptors: Pool,
    /// TCP connections through the proxy, of two descriptors each.
    pub connections: usize,
    /// Pipes of the proxy, of two descriptors each.
    pub pipes: usize,
    /// UDP flows, of one descriptor each.
    pub flows: usize,
    /// The descriptors of forwarded DNS queries and of DNS connections.
    pub lookups: usize,
    /// Containers with DNS sockets of their own, of two descriptors each.
    pub resolvers: usize,
    /// Connections to the mounted Docker socket, of two threads and two descriptors each.
    pub api_connections: usize,
}

impl Budget {
    /// For the limit of this process.
    pub fn current() -> Self {
        Self::of(allow_open_files(0).try_into().unwrap_or(usize::MAX))
    }

    pub fn of(open_files: usize) -> Self {
        let unit = open_files.saturating_sub(OWN_DESCRIPTORS) / 32;
        let count =
            |units: usize, descriptors_each: usize, most: usize| (units * unit / descriptors_each).clamp(1, most);
        Self {
            descriptors: Pool::new(17 * unit),
            connections: count(8, 2, 24_576),
            pipes: count(1, 2, 1024),
            flows: count(2, 1, 12_288),
            lookups: count(2, 1, 3072),
            resolvers: count(1, 2, 8192),
            api_connections: count(1, 2, 384),
        }
    }
}

/// Gives a descriptor that lives as long as a task a high number, if one is free. Those for a new child then get low numbers,
/// and the child need not copy the others.
pub fn set_aside(descriptor: OwnedFd) -> OwnedFd {
    const FIRST_HIGH: i32 = 256;
    rustix::io::fcntl_dupfd_cloexec(&descriptor, FIRST_HIGH).unwrap_or(descriptor)
}

/// A number of things that go to whoever asks first. Clones share them.
#[derive(Clone, Debug)]
pub struct Pool {
    capacity: usize,
    used: Arc<AtomicUsize>,
}

/// Returns its part of a [`Pool`] when it is dropped.
#[derive(Debug)]
pub struct Claim {
    used: Arc<AtomicUsize>,
    count: usize,
}

impl Pool {
    pub fn new(capacity: usize) -> Self {
        Self { capacity, used: Arc::default() }
    }

    pub fn claim(&self, count: usize) -> Option<Claim> {
        let claim = self.force(count);
        if self.used.load(Ordering::Relaxed) <= self.capacity { Some(claim) } else { None }
    }

    /// Claims also beyond the capacity, for what exists already.
    pub fn force(&self, count: usize) -> Claim {
        self.used.fetch_add(count, Ordering::Relaxed);
        Claim { used: self.used.clone(), count }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.used.fetch_sub(self.count, Ordering::Relaxed);
    }
}

/// Places that clients share. A client may hold twice as many as are free: alone it gets two thirds, and each further client
/// two thirds of the rest. This is the dynamic threshold of Choudhury and Hahne, which needs no list of the clients.
#[derive(Clone, Debug)]
pub struct Shares<K: Ord>(Arc<Mutex<Places<K>>>);

#[derive(Debug)]
struct Places<K> {
    capacity: usize,
    used: usize,
    held: BTreeMap<K, usize>,
}

/// One place of [`Shares`], until it is dropped.
#[derive(Debug)]
pub struct Permit<K: Ord> {
    shares: Shares<K>,
    client: K,
}

impl<K: Ord> Shares<K> {
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Places { capacity, used: 0, held: BTreeMap::new() })))
    }

    /// `None` if the client has its share.
    pub fn take(&self, client: K) -> Option<Permit<K>>
    where
        K: Clone,
    {
        let mut places = self.lock();
        let held = places.held.get(&client).copied().unwrap_or(0);
        let free = places.capacity.saturating_sub(places.used);
        if held >= 2 * free {
            return None;
        }
        Some(self.grant(&mut places, client))
    }

    /// Takes a place also beyond the client's share, for what exists already.
    pub fn force(&self, client: K) -> Permit<K>
    where
        K: Clone,
    {
        self.grant(&mut self.lock(), client)
    }

    fn grant(&self, places: &mut Places<K>, client: K) -> Permit<K>
    where
        K: Clone,
    {
        places.used += 1;
        *places.held.entry(client.clone()).or_default() += 1;
        Permit { shares: Self(self.0.clone()), client }
    }

    fn lock(&self) -> MutexGuard<'_, Places<K>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

impl<K: Ord> Permit<K> {
    pub const fn client(&self) -> &K {
        &self.client
    }
}

impl<K: Ord> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut places = self.shares.lock();
        places.used -= 1;
        match places.held.get_mut(&self.client) {
            Some(held @ 2..) => *held -= 1,
            _ => drop(places.held.remove(&self.client)),
        }
    }
}

/// Why a task or a port does not fit into [`Budget::descriptors`].
pub fn exhausted() -> io::Error {
    io::Error::other(format!(
        "the node's tasks and ports have used up their part of the shim's {} open files; raise its hard limit \
         (LimitNOFILE, or `ulimit -Hn`)",
        allow_open_files(0)
    ))
}

/// For the shim's own sockets and files, the DNS sockets of overlays, and the start of a process.
const OWN_DESCRIPTORS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_kinds_together_fit_the_limit() {
        for limit in [256, 600, 1024, 4096, 1 << 18, usize::MAX] {
            let Budget { descriptors, connections, pipes, flows, lookups, resolvers, api_connections } =
                Budget::of(limit);
            let most = descriptors.capacity + 2 * (connections + pipes + resolvers + api_connections) + flows + lookups;
            assert!(most <= limit - OWN_DESCRIPTORS, "{most} of {limit}");
        }
    }

    #[test]
    fn a_client_that_takes_all_it_can_leaves_room_for_the_next() {
        let shares = Shares::new(120);
        let take_all = |client| std::iter::from_fn(|| shares.take(client)).collect::<Vec<_>>();
        let held = [1, 2, 3, 4].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [80, 27, 9, 3]);
        drop(held);
        assert!(shares.lock().held.is_empty());
        assert_eq!(take_all(4).len(), 80);
    }

    #[test]
    fn a_pool_refuses_what_does_not_fit_until_a_claim_ends() {
        let pool = Pool::new(10);
        let first = pool.force(8);
        let _second = pool.force(4);
        assert!(pool.claim(1).is_none());
        drop(first);
        assert!(pool.claim(7).is_none() && pool.claim(6).is_some());
    }
}
