//! Chooses the backend for a connection. Reads no clock and does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;

/// Round robin over the backends of one port.
#[derive(Debug, Default)]
pub struct Balancer {
    pub service: ObjectId,
    /// The version of the PROXY protocol that the backends expect.
    pub proxy_protocol: Option<u8>,
    /// Sorted.
    all: Vec<SocketAddr>,
    /// Those of `all` that get clients.
    backends: Vec<SocketAddr>,
    next: usize,
    /// Backends that have failed, and until when they are avoided.
    avoided: BTreeMap<SocketAddr, Instant>,
}

impl Balancer {
    pub fn set_backends(&mut self, mut backends: Vec<SocketAddr>) {
        backends.sort_unstable();
        self.avoided.retain(|backend, _| backends.binary_search(backend).is_ok());
        self.all = backends.clone();
        self.backends = backends;
    }

    /// Gives no clients to the backends on these hosts, unless there are no others. Holds until the backends are set again.
    pub fn leave_out(&mut self, hosts: &BTreeSet<IpAddr>) {
        self.backends = self.all.iter().filter(|backend| !hosts.contains(&backend.ip())).copied().collect();
        if self.backends.is_empty() {
            self.backends.clone_from(&self.all);
        }
    }

    /// Also those that are left out.
    pub fn all(&self) -> &[SocketAddr] {
        &self.all
    }

    pub fn contains(&self, backend: SocketAddr) -> bool {
        self.backends.binary_search(&backend).is_ok()
    }

    /// The next backend that is not avoided.
    pub fn pick(&mut self, now: Instant) -> Option<SocketAddr> {
        self.pick_among(now, |_| true)
    }

    /// The next backend after one on `host` has failed. If the host is gone, its other backends would fail too, one timeout
    /// after the other.
    pub fn pick_elsewhere(&mut self, now: Instant, host: IpAddr) -> Option<SocketAddr> {
        self.pick_among(now, |backend| backend.ip() != host).or_else(|| self.pick(now))
    }

    /// The next backend, an avoided one if there is no other.
    pub fn pick_any(&mut self, now: Instant) -> Option<SocketAddr> {
        self.pick(now).or_else(|| self.advance())
    }

    pub fn avoid(&mut self, backend: SocketAddr, until: Instant) {
        self.avoided.insert(backend, until);
    }

    pub fn on_success(&mut self, backend: SocketAddr) {
        self.avoided.remove(&backend);
    }

    fn pick_among(&mut self, now: Instant, is_wanted: impl Fn(SocketAddr) -> bool) -> Option<SocketAddr> {
        (0..self.backends.len()).find_map(|_| {
            let backend = self.advance().filter(|backend| is_wanted(*backend))?;
            self.avoided.get(&backend).is_none_or(|until| now >= *until).then_some(backend)
        })
    }

    fn advance(&mut self) -> Option<SocketAddr> {
        let index = self.next.checked_rem(self.backends.len())?;
        self.next = index + 1;
        Some(self.backends[index])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backends_take_turns_and_a_failed_one_sits_out() {
        let backend = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let early = Instant::from_nanos(1);
        let late = Instant::from_nanos(2);
        let picks = |balancer: &mut Balancer, now| [(); 4].map(|()| balancer.pick_any(now).map_or(0, |to| to.port()));
        let mut balancer = Balancer::default();
        assert_eq!(picks(&mut balancer, early), [0; 4]);
        balancer.set_backends([3, 1, 2].map(backend).to_vec());
        balancer.avoid(backend(2), late);
        assert_eq!(picks(&mut balancer, early), [1, 3, 1, 3]);
        assert_eq!(picks(&mut balancer, late), [1, 2, 3, 1]);
        balancer.avoid(backend(1), late);
        balancer.avoid(backend(3), late);
        assert_eq!(balancer.pick(early), None);
        assert_eq!(picks(&mut balancer, early), [2, 3, 1, 2]);
    }

    #[test]
    fn the_backends_of_a_silent_host_are_left_out_unless_that_leaves_none() {
        let host = |last| IpAddr::from([192, 0, 2, last]);
        let now = Instant::default();
        let mut balancer = Balancer::default();
        balancer.set_backends([(1, 1), (1, 2), (1, 3), (2, 4)].map(|(last, port)| (host(last), port).into()).to_vec());
        assert_eq!(balancer.pick_elsewhere(now, host(1)), Some((host(2), 4).into()));
        let mut check = |silent: &[u8]| {
            balancer.leave_out(&silent.iter().map(|last| host(*last)).collect());
            BTreeSet::from([(); 4].map(|()| balancer.pick_any(now).map_or(0, |to| to.port())))
                .into_iter()
                .collect::<Vec<_>>()
        };
        assert_eq!([check(&[1]), check(&[1, 2]), check(&[2])], [vec![4], vec![1, 2, 3, 4], vec![1, 2, 3]]);
    }
}
