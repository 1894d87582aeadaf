//! The check of the tunnel that carries encrypted traffic.

use super::{Facts, Found, fail, ok, warn};
use skep_base::types::duration::short_duration;
use skep_base::types::workload::tunnel::Encryption;
use skep_worker::network::state::{PeerStatus, TunnelStatus};

pub(super) fn own(facts: &Facts) -> Vec<Found> {
    match &facts.addresses.tunnel {
        None => Vec::new(),
        Some(Ok(status)) => of_node(status, facts.now_ms),
        Some(Err(error)) => {
            warn(format!("the tunnel's state is unknown, because no shim answers: {error}"), "start the node")
        }
    }
}

pub(super) fn others(facts: &Facts) -> Vec<Found> {
    facts.addresses.tunnel_faults.iter().flat_map(|(text, hint)| warn(text, hint)).collect()
}

fn of_node(status: &TunnelStatus, now_ms: u64) -> Vec<Found> {
    if let Some(error) = &status.report.error {
        return warn(
            format!("this node cannot encrypt traffic: {error}"),
            "until then it gets no task that needs that",
        );
    }
    let age_ms = |peer: &PeerStatus| peer.last_handshake.map(|time| now_ms.saturating_sub(time.saturating_mul(1000)));
    let mut found = Vec::new();
    for peer in &status.peers {
        let Some(Err(fault)) = peer.verdict else { continue };
        let (text, hint) = fault.explain(&status.own, &peer.peer);
        let last = age_ms(peer).map(|age| format!("; the last handshake was {} ago", short_duration(age)));
        found.extend(fail(text + &last.unwrap_or_default(), hint));
    }
    if matches!(status.report.follows, Some((Encryption::Preparing, _))) {
        let hint = "run `skep cluster update --encrypt-traffic` again, or with `=false`";
        found.extend(warn("the swarm has prepared to encrypt all traffic, and does not yet", hint));
    }
    let working = status.peers.iter().filter(|peer| peer.verdict == Some(Ok(()))).count();
    let text = format!("{working} of {} peers answer in the tunnel", status.peers.len());
    if found.is_empty() { ok(text) } else { found }
}
