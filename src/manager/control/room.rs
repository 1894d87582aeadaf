//! Limits the total size of the objects that users create. Every manager keeps all of them in memory.
//!
//! Only a creation is refused. A swarm that is over a limit therefore still runs, updates and rolls back its services,
//! and can shrink. A snapshot or a backup is loaded whatever its size.
//!
//! A quarter of each limit is added as a reserve for deploys and for new versions of secrets and configs. A replacement
//! is created before the old object can be removed, and must be possible when users have filled the store.
//!
//! The leader checks its applied state, so writes that are under way together may exceed a limit by their own size.
//!
//! Not here: the limits of maps (`maps`), of records (`records`), and of networks and tasks (`workload`).

use crate::records;
use skep_base::codec::envelope;
use skep_base::types::object::Profile;
use skep_base::types::size::binary_size;
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Kind, Object, Operation, Status};
use skep_consensus::store::State;

/// A limit on the encoded size of all objects of some kinds.
pub(super) struct Total {
    /// The objects, in the plural. Alerts store this name, so it must never change.
    pub noun: &'static str,
    kinds: &'static [Kind],
    bytes: u64,
    /// The limit in the profile `sdcard`.
    sdcard_bytes: u64,
    /// How a user makes room.
    pub hint: &'static str,
}

impl Total {
    pub fn limit_bytes(&self, state: &State) -> u64 {
        let is_sdcard = state.cluster().is_some_and(|cluster| cluster.spec.raft.profile == Profile::Sdcard);
        if is_sdcard { self.sdcard_bytes } else { self.bytes }
    }

    pub fn is_nearly_full(&self, state: &State) -> bool {
        self.used_bytes(state) > self.limit_bytes(state) * NEARLY_FULL_PERCENT / 100
    }

    fn used_bytes(&self, state: &State) -> u64 {
        self.kinds.iter().map(|kind| state.bytes(*kind)).sum()
    }

    /// Refuses a new object that counts towards this total and does not fit.
    fn admit(&self, state: &State, object: &Object) -> Result<(), Status> {
        if !self.kinds.contains(&object.kind()) || is_upgrade_lock(object) {
            return Ok(());
        }
        let limit = self.limit_bytes(state);
        let reserve = if may_use_reserve(state, object) { limit / 4 } else { 0 };
        let used = self.used_bytes(state);
        if used + envelope::encoded_len(object) as u64 <= limit + reserve {
            return Ok(());
        }
        let message = format!(
            "there is no room for another {}: the swarm's {} take {}, and their limit is {}",
            object.kind(),
            self.noun,
            binary_size(used),
            binary_size(limit)
        );
        Err(Status::new(Code::FailedPrecondition, message).with_hint(self.hint))
    }
}

/// Refuses operations that create an object for which the swarm has no room.
pub(super) fn check(state: &State, operations: &[Operation]) -> Result<(), Status> {
    for operation in operations {
        let Operation::Create(object) = operation else { continue };
        for total in &TOTALS {
            total.admit(state, object)?;
        }
    }
    Ok(())
}

/// Whether any total is so large that it is a finding.
pub fn is_any_nearly_full(state: &State) -> bool {
    TOTALS.iter().any(|total| total.is_nearly_full(state))
}

/// Whether the object is a new version of another one, or belongs to a stack that is being deployed or rolled back.
fn may_use_reserve(state: &State, object: &Object) -> bool {
    let labels = match object {
        Object::Secret(secret) => &secret.spec.annotations.labels,
        Object::Config(config) => &config.spec.annotations.labels,
        Object::Service(service) => &service.spec.annotations.labels,
        _ => return false,
    };
    let is_in_deploy = labels.get(STACK_LABEL).is_some_and(|stack| records::exists::<StackLease>(state, stack));
    is_in_deploy || labels.contains_key(VERSION_OF_LABEL)
}

/// Whether the object is the lock without which a swarm cannot be upgraded. Its name is unique, so it adds one config.
fn is_upgrade_lock(object: &Object) -> bool {
    object.kind() == Kind::Config && object.name() == Some(UPGRADE_LOCK)
}

/// The label of a later version of a secret or config. Its value is the name of the first version.
pub const VERSION_OF_LABEL: &str = "skep.stack.version-of";
/// The name of the config that exists while `skep cluster upgrade` or `skep cluster reboot` runs.
pub const UPGRADE_LOCK: &str = "skep-cluster-upgrade";
/// A total that is fuller than this is a finding.
pub(super) const NEARLY_FULL_PERCENT: u64 = 80;

pub(super) const TOTALS: [Total; 4] = [
    Total {
        noun: "secrets and configs",
        kinds: &[Kind::Secret, Kind::Config],
        bytes: 256 << 20,
        sdcard_bytes: 64 << 20,
        hint: "remove unused ones with `skep config rm` or `skep secret rm`, and keep large files in images or volumes",
    },
    Total {
        noun: "services",
        kinds: &[Kind::Service],
        bytes: 256 << 20,
        sdcard_bytes: 64 << 20,
        hint: "remove unused services with `skep service rm`",
    },
    Total {
        noun: "extensions",
        kinds: &[Kind::Extension],
        bytes: 16 << 20,
        sdcard_bytes: 4 << 20,
        hint: "remove unused extensions with `skep extension rm`",
    },
    Total {
        noun: "tokens",
        kinds: &[Kind::Token],
        bytes: 16 << 20,
        sdcard_bytes: 4 << 20,
        hint: "remove unused tokens with `skep token rm`",
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Swarm;
    use skep_base::types::object::{Annotations, Config, ConfigSpec, Meta};
    use skep_base::types::workload::revision::Purpose;
    use skep_base::types::{Lineage, NodeId, ObjectId, Timestamp};

    const SMALL: Total = Total { noun: "configs", kinds: &[Kind::Config], bytes: 40 << 10, sdcard_bytes: 0, hint: "" };

    fn config(id: u128, name: &str, label: Option<(&str, &str)>) -> Object {
        let labels = label.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let annotations = Annotations { name: name.to_owned(), labels, ..Annotations::default() };
        let spec = ConfigSpec { annotations, data: vec![1; 9000], templating: None };
        Config { id: ObjectId(id), meta: Meta::default(), spec }.into()
    }

    /// Returns a swarm with this many configs, of which four fit into `SMALL`, and five with its reserve.
    fn swarm_with(configs: u128) -> Swarm {
        let mut swarm = Swarm::with(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 1);
        for id in 1..=configs {
            swarm.write(vec![Operation::Create(config(id, &format!("old-{id}"), None))]);
        }
        swarm
    }

    fn fits(swarm: &Swarm, name: &str, label: Option<(&str, &str)>) -> bool {
        SMALL.admit(&swarm.state, &config(100, name, label)).is_ok()
    }

    #[test]
    fn a_full_store_takes_only_replacements_and_those_only_into_its_reserve() {
        let check = |configs: u128| {
            let swarm = swarm_with(configs);
            let takes_version = fits(&swarm, "old-1.v2", Some((VERSION_OF_LABEL, "old-1")));
            (SMALL.is_nearly_full(&swarm.state), fits(&swarm, "new", None), takes_version)
        };
        assert_eq!(check(3), (false, true, true));
        assert_eq!(check(4), (true, false, true));
        assert_eq!(check(5), (true, false, false));
    }

    #[test]
    fn a_stack_may_use_the_reserve_while_it_is_deployed_or_rolled_back() {
        let mut swarm = swarm_with(4);
        assert!(!fits(&swarm, "shop_new", Some((STACK_LABEL, "shop"))));
        let lease = StackLease::new("shop", 1, Purpose::Rollback(None), "ci".to_owned(), Timestamp(1));
        let operations = records::put_admitted(&swarm.state, &lease);
        swarm.write(operations);
        assert!(fits(&swarm, "shop_new", Some((STACK_LABEL, "shop"))));
        assert!(!fits(&swarm, "blog_new", Some((STACK_LABEL, "blog"))));
    }

    #[test]
    fn a_swarm_that_is_far_over_a_limit_can_still_be_upgraded() {
        let swarm = swarm_with(10);
        assert!(fits(&swarm, UPGRADE_LOCK, None));
        assert!(!fits(&swarm, "new", None));
    }
}
