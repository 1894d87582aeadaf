//! Notices that the host's links, addresses or nftables have changed, so that a repair need not wait for the next check.

use std::time::Duration;

use crate::base::sys::netlink::Netlink;
use crate::base::sys::time::{Instant, monotonic};

#[derive(Debug)]
pub struct Watch {
    links: Option<Netlink>,
    rules: Option<Netlink>,
    look_at: Instant,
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
        Self { links: links.ok(), rules: rules.ok(), look_at: monotonic() }
    }

    /// The changes since the last call. It looks once in an [`INTERVAL`], which bounds a fight with another program.
    pub fn take(&mut self) -> Changes {
        if monotonic() < self.look_at {
            return Changes::default();
        }
        self.look_at = monotonic() + INTERVAL;
        let take = |socket: &Option<Netlink>| socket.as_ref().is_some_and(Netlink::take_notices);
        Changes { links: take(&self.links), rules: take(&self.rules) }
    }

    pub const fn deadline(&self) -> Instant {
        self.look_at
    }
}

const INTERVAL: Duration = Duration::from_secs(1);
