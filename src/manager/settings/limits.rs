//! The limits of one service's spec. The leader checks them, and so does a client before it builds or sends a large spec.

use skep_base::codec::envelope;
use skep_base::types::object::{ServiceMode, ServiceSpec};
use skep_base::types::workload::MAX_DESIRED_TASKS;
use skep_base::types::{Code, Status};

/// Every task holds a copy of the spec, and a service holds two.
pub const MAX_SPEC_BYTES: usize = 128 << 10;
/// Each takes room among the service's indices, and a socket on every node.
pub const MAX_PORTS: usize = 256;

/// Too many ports also make a spec too large, so they are counted first.
pub fn check(spec: &ServiceSpec) -> Result<(), Status> {
    check_port_count(super::ports(spec).len())?;
    let bytes = envelope::encoded_len(spec);
    if bytes > MAX_SPEC_BYTES {
        let message = format!("the spec has {bytes} bytes, and the limit is {MAX_SPEC_BYTES}");
        return refuse(message, "put large data into a config: `skep config create NAME FILE`");
    }
    match spec.mode {
        ServiceMode::Replicated { replicas } | ServiceMode::ReplicatedJob { total_completions: replicas, .. }
            if replicas > MAX_DESIRED_TASKS =>
        {
            refuse(
                format!("replicas: {replicas} tasks exceed the swarm's limit of {MAX_DESIRED_TASKS}"),
                "ask for fewer",
            )
        }
        _ => Ok(()),
    }
}

pub fn check_port_count(count: usize) -> Result<(), Status> {
    if count <= MAX_PORTS {
        return Ok(());
    }
    let message = format!("publish: {count} ports, and the limit is {MAX_PORTS} for a service");
    refuse(message, "publish fewer; a process can bind further ports of its node itself")
}

fn refuse(message: String, hint: &str) -> Result<(), Status> {
    Err(Status::new(Code::InvalidArgument, message).with_hint(hint))
}
