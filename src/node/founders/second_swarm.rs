//! Decides what follows when the founders have more than one swarm (guarantee 30). It does no I/O.
//!
//! Empty boxes never form two swarms. But a box that once ran on a test bench is not empty, nor is one that was recovered or
//! restored. Only a person knows whose data counts. So a box gives way only if it has nothing to lose and most founders share
//! another swarm. In every other case nobody stops, and both sides report it. The order of the list decides nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use skep_base::types::alert::Alert;
use skep_base::types::flaps::Flaps;
use skep_base::types::founding::Founding;
use skep_base::types::lag::LagReport;
use skep_base::types::record::Record as _;
use skep_base::types::workload::checkup::Checkup;
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::disk::DiskReport;
use skep_base::types::workload::failover::FailoverSettings;
use skep_base::types::workload::network::PoolStart;
use skep_base::types::{ClusterId, Kind, Lineage, NodeId};
use skep_consensus::store::{ERA, State};
use skep_manager::records;

/// The swarm of a founder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub id: ClusterId,
    pub is_alone: bool,
    pub details: Details,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details {
    pub node: NodeId,
    pub name: String,
    /// A recovered swarm keeps its id, and differs from the former one only in this.
    pub lineage: Lineage,
    pub services: usize,
    /// Whether a user has stored anything in the swarm. A box of 0.8.0 does not say.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_data: bool,
    /// The swarm was recovered or restored.
    pub was_recovered: bool,
}

impl Membership {
    /// Describes the swarm of the manager `node`. `None` until the manager has its swarm's state.
    pub fn of(state: &State, id: ClusterId, node: NodeId) -> Option<Self> {
        let details = Details {
            node,
            name: state.node(node)?.description.hostname.clone(),
            lineage: state.lineage(),
            services: state.count(Kind::Service),
            has_data: has_data(state),
            was_recovered: state.revision().0 >= ERA,
        };
        Some(Self { id, is_alone: state.members().len() == 1, details })
    }

    pub fn is_same_swarm(&self, other: &Self) -> bool {
        self.id == other.id && self.details.lineage == other.details.lineage
    }

    /// Whether the box is alone, has no data, and was never recovered or restored.
    pub fn is_spare(&self) -> bool {
        self.is_alone && !self.details.has_data && !self.details.was_recovered
    }
}

/// Whether the swarm has anything that skep has not made by itself. A kind of record that is not listed here counts as data.
fn has_data(state: &State) -> bool {
    let own_kinds = [
        Alert::KIND,
        Checkup::KIND,
        DiskReport::KIND,
        FailoverSettings::KIND,
        Flaps::KIND,
        Founding::KIND,
        LagReport::KIND,
        PoolStart::KIND,
        ServiceDefaults::KIND,
    ];
    let own_records: usize = own_kinds.into_iter().map(|kind| records::of_kind(state, kind).count()).sum();
    let is_own_network = |name: &str| ["host", "ingress"].contains(&name);
    [Kind::Service, Kind::Secret, Kind::Config, Kind::Extension, Kind::Volume].iter().any(|kind| state.count(*kind) > 0)
        || state.count(Kind::Resource) > own_records
        || state.count(Kind::Node) > state.members().len()
        || state.iter(Kind::Network).any(|stored| !stored.object.name().is_some_and(is_own_network))
}

/// The founders that share one swarm.
#[derive(Debug)]
pub struct Group<'a> {
    pub swarm: &'a Membership,
    /// Indexes into the list.
    pub places: Vec<usize>,
    /// Whether these are most of the founders. A box that answers at two addresses counts once.
    pub is_majority: bool,
}

/// Groups the founders by their swarms. `memberships` has an item for each place of the list.
pub fn groups<'a>(memberships: &[Option<&'a Membership>]) -> Vec<Group<'a>> {
    let mut groups: Vec<Group<'a>> = Vec::new();
    for (place, swarm) in memberships.iter().enumerate() {
        let Some(swarm) = *swarm else { continue };
        match groups.iter_mut().find(|group| group.swarm.is_same_swarm(swarm)) {
            Some(group) => group.places.push(place),
            None => groups.push(Group { swarm, places: vec![place], is_majority: false }),
        }
    }
    for group in &mut groups {
        let members = group.places.iter().filter_map(|place| memberships[*place]);
        let nodes: BTreeSet<NodeId> = members.map(|member| member.details.node).collect();
        group.is_majority = !group.swarm.is_alone && nodes.len() > memberships.len() / 2;
    }
    groups
}

/// Returns the founders for whose swarm the box `own` must stop, if there are any.
pub fn gives_way_to<'a>(own: &Membership, groups: &'a [Group<'a>]) -> Option<&'a Group<'a>> {
    groups.iter().find(|group| own.is_spare() && group.is_majority && !group.swarm.is_same_swarm(own))
}

#[cfg(test)]
impl Membership {
    /// A box with the name `bNODE` in a swarm that has no service.
    pub fn sample(swarm: u128, node: u128, is_alone: bool) -> Self {
        let name = format!("b{node}");
        let details = Details {
            node: NodeId(node),
            name,
            lineage: Lineage(swarm),
            services: 0,
            has_data: false,
            was_recovered: false,
        };
        Self { id: ClusterId(swarm), is_alone, details }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gives_way(own: &Membership, others: [&Membership; 2]) -> bool {
        let results = [0, 1, 2].map(|place| {
            let mut memberships = others.map(Some).to_vec();
            memberships.insert(place, Some(own));
            gives_way_to(own, &groups(&memberships)).is_some()
        });
        assert!(results.iter().all(|result| *result == results[0]), "the order has decided");
        results[0]
    }

    fn with(mut membership: Membership, change: impl FnOnce(&mut Details)) -> Membership {
        change(&mut membership.details);
        membership
    }

    #[test]
    fn a_new_swarm_has_no_data_until_a_key_is_put() {
        let swarm = crate::testing::Swarm::start(1, |builder| builder).unwrap();
        let check = || has_data(&swarm[0].core().local_state().unwrap());
        assert!(!check());
        swarm[0].map("badges").put("ann", "yes").unwrap();
        assert!(check());
    }

    #[test]
    fn only_a_spare_gives_way_and_only_to_most_founders() {
        let spare = Membership::sample(1, 1, true);
        let [first, second] = [2, 3].map(|node| Membership::sample(2, node, false));
        assert!(gives_way(&spare, [&first, &second]));
        assert!(!gives_way(&with(spare.clone(), |it| it.has_data = true), [&first, &second]));
        assert!(!gives_way(&with(spare.clone(), |it| it.was_recovered = true), [&first, &second]));
        assert!(!gives_way(&Membership::sample(1, 1, false), [&first, &second]));
        assert!(!gives_way(&spare, [&first, &first]));
        assert!(!gives_way(&spare, [&first, &with(second, |it| it.lineage = Lineage(9))]));
    }
}
