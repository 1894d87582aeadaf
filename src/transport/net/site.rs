//! What the HTTP listener serves under which host name.
//!
//! Any web site can make its own name resolve to the listener's address, and then read the answers through a visitor's
//! browser (DNS rebinding). Such a request has that name in its `Host`. It never has an address there.

use std::net::IpAddr;

use super::http::{Pages, is_page};

#[derive(Clone, Debug, Default)]
pub struct Site {
    /// The queue of the status page's thread, if the node has one.
    pub pages: Option<Pages>,
    /// The names that the node has for itself. Here and in `listed_hosts`, a port is ignored.
    pub own_hosts: Vec<String>,
    /// The names that the operator has allowed; `*` is any.
    pub listed_hosts: Vec<String>,
}

impl Site {
    /// `host` is the request's header. Every browser sends one.
    pub(super) fn admits(&self, path: &str, host: Option<&str>) -> bool {
        // Probes and scrapers use names that the node cannot know, so the metrics are guarded only once there is a list.
        let is_guarded = is_page(path) && self.pages.is_some() || path == "/metrics" && !self.listed_hosts.is_empty();
        if !is_guarded {
            return true;
        }
        let Some(name) = host.map(name_of) else { return true };
        let mut known = self.own_hosts.iter().chain(&self.listed_hosts).map(|it| name_of(it)).chain(["localhost"]);
        name.parse::<IpAddr>().is_ok() || known.any(|it| it == "*" || it.eq_ignore_ascii_case(name))
    }
}

/// Without the port, brackets and a final dot.
fn name_of(host: &str) -> &str {
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split_once(':').map_or(host, |(name, _)| name).trim_end_matches('.'),
    }
}

pub(super) const UNKNOWN_HOST: &str =
    "unknown host name: use the node's address, or start it with `--http-host NAME`\n";

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::sys::metrics::Gauge;
    use skep_base::sys::queue::bounded;

    #[test]
    fn the_page_needs_a_known_name_the_metrics_only_with_a_list_and_probes_never() {
        let check = |listed: &[&str], host| {
            let site = Site {
                pages: Some(bounded(1, Gauge::default()).0),
                own_hosts: vec!["m1:4242".to_owned()],
                listed_hosts: listed.iter().map(|it| (*it).to_owned()).collect(),
            };
            ["/ui/swarm.json", "/metrics", "/readyz"].map(|path| site.admits(path, host))
        };
        for host in ["10.0.0.1", "[::1]:80", "localhost:80", "M1.:80", "status.test"] {
            assert_eq!(check(&["status.test"], Some(host)), [true; 3], "{host}");
        }
        for host in ["other.test", "10.0.0.1.other.test:80", "m1.other.test", "localhost.other.test", "*", ""] {
            assert_eq!(check(&[], Some(host)), [false, true, true], "{host}");
            assert_eq!(check(&["status.test"], Some(host)), [false, false, true], "{host}");
            assert_eq!(check(&["*"], Some(host)), [true; 3], "{host}");
        }
        assert_eq!(check(&["status.test"], None), [true; 3]);
    }
}
