//! For `tests/fuzz`: what reads the queries of containers and the answers of other servers. The unit tests share its zone.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use super::message::{Decision, Transport, decide, is_answer_to, is_useful};
use super::{Place, Zone};
use crate::network::state::NetworkState;
use skep_base::types::workload::network::{EndpointState, Overlay, OverlayEndpoint, OverlayNode, OverlayService};
use skep_base::types::{NodeId, ObjectId};

/// Takes `input` as a query from each kind of client, and as a server's answer. Panics at a broken promise.
pub fn message(input: &[u8]) {
    let zone = zone(&state());
    for client @ (network, task) in [ON_FRONT, ON_BOTH, ON_BACK, STRANGER] {
        let view = zone.view(&place(network), [127, 0, network, task].into());
        for (transport, limit_bytes) in [(Transport::Udp, 1232), (Transport::Tcp, 65_535)] {
            let answer = match decide(&zone, view, input, transport, input.len()) {
                Decision::Ignore => continue,
                Decision::Answer(answer) => answer,
                Decision::Forward(forward) => {
                    assert!(![ON_BACK, STRANGER].contains(&client), "a query leaves an internal network");
                    forward.conclude(input, is_useful(input).then(|| input.to_vec()));
                    forward.conclude(input, None)
                }
            };
            assert!(is_answer_to(input, &answer) && answer.len() <= limit_bytes, "{answer:?}");
            let records = simple_dns::Packet::parse(&answer).expect("an answer is well formed").answers;
            assert!(client != STRANGER || records.is_empty(), "a stranger gets records");
            assert!(matches!(decide(&zone, view, &answer, transport, 0), Decision::Ignore), "an answer is answered");
        }
    }
}

const STRANGER: (u8, u8) = (1, 99);
pub(super) const NODE: NodeId = NodeId(1);
/// Tasks are numbered as the last byte of their addresses.
pub(super) const ON_FRONT: (u8, u8) = (1, 10);
pub(super) const ON_BOTH: (u8, u8) = (1, 20);
pub(super) const ON_BACK: (u8, u8) = (2, 30);

/// Network 1 is `front` and network 2 the internal `back`. `web` is on both and `db` on `back`.
pub(super) fn state() -> NetworkState {
    let overlay = |number: u8, name: &str, services, tasks: &[(u8, u128, EndpointState)]| {
        Overlay::new(ObjectId(number.into()), name.to_owned(), [127, 0, number, 0].into(), 24, 4096 + u32::from(number))
            .with_encryption(Default::default())
            .with_internal(number == 2)
            .with_nodes(vec![OverlayNode::new(NODE, String::new(), [127, 0, number, 254].into())])
            .with_services(services)
            .with_endpoints(
                tasks
                    .iter()
                    .map(|&(task, service, state)| {
                        OverlayEndpoint::new(
                            ObjectId(task.into()),
                            Some(ObjectId(service)),
                            NODE,
                            [127, 0, number, task].into(),
                            vec![format!("task.{task}")],
                            state,
                        )
                    })
                    .collect(),
            )
    };
    let service = |id, names: &[&str], virtual_ip: Option<[u8; 4]>| {
        OverlayService::new(
            ObjectId(id),
            names.iter().map(|name| (*name).to_owned()).collect(),
            virtual_ip.map(Ipv4Addr::from),
        )
    };
    use EndpointState::{Ready, Starting, Stopping};
    let front = vec![service(1, &["App_web", "web"], Some([127, 0, 1, 2])), service(3, &["idle"], None)];
    let back = vec![service(1, &["web"], Some([127, 0, 2, 2])), service(2, &["db"], None)];
    let overlays = vec![
        overlay(1, "front", front, &[(10, 9, Ready), (20, 1, Ready), (21, 1, Starting), (22, 1, Stopping)]),
        overlay(2, "back", back, &[(20, 1, Ready), (30, 2, Ready), (31, 2, Ready)]),
    ];
    NetworkState { node: NODE, overlays, ..NetworkState::default() }
}

pub(super) fn zone(state: &NetworkState) -> Zone {
    Zone::new(state, &[("worker".to_owned(), IpAddr::from([192, 0, 2, 7]))].into())
}

pub(super) fn place(network: u8) -> Place {
    Place::Overlay { network: ObjectId(network.into()), namespace: PathBuf::new(), address: Ipv4Addr::UNSPECIFIED }
}
