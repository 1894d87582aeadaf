//! Notices that the host's links, addresses or nftables have changed, so that a repair need not wait for the next check.

use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use skep_base::sys::netlink::Netlink;
use skep_base::sys::time::{Instant, monotonic};

#[derive(Debug)]
pub struct Watch {
    links: Option<Netlink>,
    rules: Option<Netlink>,
    /// Set once a socket is readable.
    look_at: Option<Instant>,
}

/// They include skep's own.
#[derive(Clone, Copy, Debug, Default)]
pub struct Changes {
    pub links: bool,
    pub rules: bool,
}

impl Watch {
    /// Routes are not watched, because a router has thousands of changes. The periodic check finds a lost one.
    pub fn start() -> Self {
        let links = Netlink::route().and_then(|it| it.subscribe((libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR) as u32));
        let rules = Netlink::netfilter().and_then(|it| it.subscribe(1 << (libc::NFNLGRP_NFTABLES - 1)));
        Self { links: links.ok(), rules: rules.ok(), look_at: None }
    }

    /// The sockets to wait for. When one is readable, call [`Self::on_readable`].
    pub fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let watched = if self.look_at.is_none() { [self.links.as_ref(), self.rules.as_ref()] } else { [None, None] };
        watched.into_iter().flatten().map(Netlink::as_fd)
    }

    pub fn on_readable(&mut self) {
        self.look_at = Some(monotonic() + DELAY);
    }

    /// The changes since the last call, once the first of them is older than the [`DELAY`].
    pub fn take(&mut self) -> Changes {
        if self.look_at.take_if(|look_at| *look_at <= monotonic()).is_none() {
            return Changes::default();
        }
        let take = |socket: &Option<Netlink>| socket.as_ref().is_some_and(Netlink::take_notices);
        Changes { links: take(&self.links), rules: take(&self.rules) }
    }

    pub const fn deadline(&self) -> Option<Instant> {
        self.look_at
    }
}

/// Lets a reload of the firewall finish, and bounds a fight with another program.
const DELAY: Duration = Duration::from_millis(750);
