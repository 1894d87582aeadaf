//! The network `bridge` of a service. A container without networks is on it, so a stored spec leaves it out.
//!
//! Clients name it by its name, by the id that they look up with the scope `swarm`, or by the id of the engine's network.

use super::super::exchange::{Call, Reply};
use crate::docker_model::error::Result;
use crate::docker_model::network::{Network, SWARM_SCOPE};
use skep_base::http::encode_path;
use skep_base::types::ObjectId;
use skep_base::types::object::{self as stored, Driver};
use skep_base::types::workload::network::BRIDGE_NETWORK;

/// The same in every swarm. It is never stored.
pub const ID: ObjectId = ObjectId(0x3b7a_51c8_9e02_4d6f_a1c4_77d0_25e9_b813);

/// Whether a request for a network asks for the swarm's `bridge`, and not the engine's.
pub fn is_asked_for(call: &Call<'_>) -> bool {
    call.id == BRIDGE_NETWORK && call.query.get("scope") == Some(SWARM_SCOPE) || call.id.parse().ok() == Some(ID)
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    call.manager()?;
    let mut network = stored::Network { id: ID, ..stored::Network::default() };
    BRIDGE_NETWORK.clone_into(&mut network.spec.annotations.name);
    network.spec.driver = Some(Driver { name: BRIDGE_NETWORK.to_owned(), ..Driver::default() });
    Ok(Reply::json(200, &Network::from(network)))
}

/// Whether a spec means this network by `target`, which names none of the swarm's.
pub fn is_target(call: &Call<'_>, target: &str) -> bool {
    let local = || call.engine()?.get(&format!("/networks/{}", encode_path(target))).ok();
    target == BRIDGE_NETWORK
        || target.parse().ok() == Some(ID)
        || local().is_some_and(|it| it["Name"] == BRIDGE_NETWORK)
}
