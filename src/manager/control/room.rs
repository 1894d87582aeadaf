//! Limits the total size of the objects that users create. Every manager keeps all of them in memory.
//!
//! Only a creation is refused, and an update that makes an object much larger. A swarm that is over a limit therefore
//! still runs, updates and rolls back its services, and can shrink. A snapshot or a backup is loaded whatever its size.
//!
//! A quarter of each limit is added as a reserve for updates, deploys and new versions of secrets and configs. A
//! replacement is created before the old object can be removed, and must be possible when users have filled the store.
//!
//! The leader checks its applied state, so writes that are under way together may exceed a limit by their own size.
//!
//! Not here: the limits of maps (`maps`), of records (`records`), and of networks and tasks (`workload`).

use serde::Serialize;

use super::redact;
use crate::records;
use skep_base::codec::envelope;
use skep_base::types::limits::MAX_CHANGE_BYTES;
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

    /// Refuses an operation that adds to this total and does not fit.
    fn admit(&self, state: &State, operation: &Operation) -> Result<(), Status> {
        let (Operation::Create(object) | Operation::Update(object)) = operation else { return Ok(()) };
        if !self.kinds.contains(&object.kind()) || is_exempt(object) {
            return Ok(());
        }
        let limit = self.limit_bytes(state);
        let used = self.used_bytes(state);
        // No change is larger than this, so nearly every write ends here, before it is measured.
        if used + MAX_CHANGE_BYTES as u64 <= limit {
            return Ok(());
        }
        let (growth, reserve, what) = match state.get(object.kind(), object.id()) {
            Some(stored) => (growth(&stored.object, object), limit / 4, "a larger"),
            None if may_use_reserve(state, object) => (encoded_bytes(object), limit / 4, "another"),
            None => (encoded_bytes(object), 0, "another"),
        };
        if growth == 0 || used + growth <= limit + reserve {
            return Ok(());
        }
        let message = format!(
            "there is no room for {what} {}: the swarm's {} take {}, and their limit is {}",
            object.kind(),
            self.noun,
            binary_size(used),
            binary_size(limit)
        );
        Err(Status::new(Code::FailedPrecondition, message).with_hint(self.hint))
    }
}

/// Refuses operations that store more than the swarm has room for.
pub(super) fn check(state: &State, operations: &[Operation]) -> Result<(), Status> {
    for operation in operations {
        for total in &TOTALS {
            total.admit(state, operation)?;
        }
    }
    Ok(())
}

/// Returns the bytes that an update adds, or 0 if it adds so few that it is always accepted.
fn growth(old: &Object, new: &Object) -> u64 {
    let bytes = match (old, new) {
        // An update also stores the former spec. That copy does not count, or no large service could be updated.
        (Object::Service(old), Object::Service(new)) => {
            let old_bytes = encoded_bytes(&old.spec).max(encoded_bytes(&old.previous_spec));
            encoded_bytes(&new.spec).saturating_sub(old_bytes)
        }
        _ => encoded_bytes(new).saturating_sub(encoded_bytes(old)),
    };
    if bytes > FREE_GROWTH_BYTES { bytes } else { 0 }
}

fn encoded_bytes(value: &impl Serialize) -> u64 {
    envelope::encoded_len(value) as u64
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

/// Whether the object is stored in any swarm. Records and the entries of maps have limits of their own. A swarm cannot
/// be upgraded without its lock, whose name is unique.
fn is_exempt(object: &Object) -> bool {
    match object.kind() {
        Kind::Resource => redact::is_internal(object),
        Kind::Config => object.name() == Some(UPGRADE_LOCK),
        _ => false,
    }
}

/// The label of a later version of a secret or config. Its value is the name of the first version.
pub const VERSION_OF_LABEL: &str = "skep.stack.version-of";
/// The name of the config that exists while `skep cluster upgrade` or `skep cluster reboot` runs.
pub const UPGRADE_LOCK: &str = "skep-cluster-upgrade";
/// A total that is fuller than this is a finding.
pub(super) const NEARLY_FULL_PERCENT: u64 = 80;
/// An update may always add this much, which is ample for another image, a few variables or a label.
const FREE_GROWTH_BYTES: u64 = 4 << 10;

pub(super) const TOTALS: [Total; 5] = [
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
        noun: "resources",
        kinds: &[Kind::Resource],
        bytes: 1 << 30,
        sdcard_bytes: 64 << 20,
        hint: "remove unused ones with `skep resource rm`; maps and the histories of stacks count too",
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
    use skep_base::types::object::{Annotations, Config, ConfigSpec, Meta, PackedResource, Service, ServiceSpec};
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
        SMALL.admit(&swarm.state, &Operation::Create(config(100, name, label))).is_ok()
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
    fn a_full_store_takes_an_update_unless_it_makes_the_object_much_larger() {
        let check = |configs: u128, label_bytes: usize| {
            let labelled = config(1, "old-1", Some(("note", &"x".repeat(label_bytes))));
            SMALL.admit(&swarm_with(configs).state, &Operation::Update(labelled)).map_err(|status| status.message)
        };
        assert_eq!(check(4, 9000), Ok(()));
        assert_eq!(check(10, 4000), Ok(()));
        let refusal = check(10, 9000).unwrap_err();
        assert!(refusal.starts_with("there is no room for a larger config") && refusal.ends_with("40KiB"), "{refusal}");
    }

    #[test]
    fn the_former_spec_of_a_large_service_is_no_growth_and_neither_is_the_return_to_it() {
        let spec = |label_bytes: usize| {
            let mut spec = ServiceSpec::default();
            spec.annotations.labels.insert("note".to_owned(), "x".repeat(label_bytes));
            spec
        };
        let service = |now: usize, former: Option<usize>| -> Object {
            Service { spec: spec(now), previous_spec: former.map(|bytes| spec(bytes).into()), ..Service::default() }
                .into()
        };
        assert_eq!(growth(&service(50_000, None), &service(50_010, Some(50_000))), 0);
        assert_eq!(growth(&service(20_000, Some(50_000)), &service(50_000, Some(20_000))), 0);
        assert_eq!(growth(&service(20_000, None), &service(50_000, Some(20_000))), 30_000);
    }

    #[test]
    fn only_the_resources_of_users_are_refused() {
        let full = Total { kinds: &[Kind::Resource], bytes: 0, ..SMALL };
        let state = swarm_with(0).state;
        let lease = StackLease::new("shop", 1, Purpose::Deploy, "ci".to_owned(), Timestamp(1));
        assert!(records::put_admitted(&state, &lease).iter().all(|operation| full.admit(&state, operation).is_ok()));
        let resource = |kind: &str| {
            let text = ("door", kind, b"open".as_slice());
            let packed =
                PackedResource::new(ObjectId(1), Meta::default(), text, Default::default(), Default::default());
            Operation::Create(Object::Resource(packed))
        };
        assert!(full.admit(&state, &resource(skep_base::types::map::KIND)).is_ok());
        assert!(full.admit(&state, &resource("doors")).is_err());
    }

    #[test]
    fn a_swarm_that_is_far_over_a_limit_can_still_be_upgraded() {
        let swarm = swarm_with(10);
        assert!(fits(&swarm, UPGRADE_LOCK, None));
        assert!(!fits(&swarm, "new", None));
    }
}
