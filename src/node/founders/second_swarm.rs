//! Decides what follows when the founders have more than one swarm (guarantee 30). It does no I/O.
//!
//! Empty boxes never form two swarms. But a box that once ran on a test bench is not empty, nor is one that was recovered or
//! restored. Only a person knows whose data counts. So a box gives way only if it has nothing to lose and most founders share
//! another swarm. In every other case nobody stops, and both sides report it. The order of the list decides nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use skep_base::types::{ClusterId, Kind, Lineage, NodeId};
use skep_consensus::store::{ERA, State};

/// The swarm of a founder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub id: ClusterId,
    pub is_alone: bool,
    /// `None` from a founder that runs 0.7.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Details>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details {
    pub node: NodeId,
    pub name: String,
    /// A recovered swarm keeps its id, and differs from the former one only in this.
    pub lineage: Lineage,
    pub services: usize,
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
            was_recovered: state.revision().0 >= ERA,
        };
        Some(Self { id, is_alone: state.members().len() == 1, details: Some(details) })
    }

    /// What to tell a founder that runs 0.7.0. It would stop for a spare that is earlier in the list, whatever it has itself.
    pub fn for_older_founder(self) -> Option<Self> {
        (!self.is_spare()).then_some(Self { details: None, ..self })
    }

    pub fn node(&self) -> Option<NodeId> {
        self.details.as_ref().map(|details| details.node)
    }

    pub fn is_same_swarm(&self, other: &Self) -> bool {
        let is_same_lineage = match (&self.details, &other.details) {
            (Some(one), Some(other)) => one.lineage == other.lineage,
            // A manager that is alone shares its swarm with nobody.
            _ => self.is_alone == other.is_alone,
        };
        self.id == other.id && is_same_lineage
    }

    /// Whether the box is alone, has no service, and was never recovered or restored.
    fn is_spare(&self) -> bool {
        self.is_alone && self.details.as_ref().is_some_and(|details| details.services == 0 && !details.was_recovered)
    }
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
        let nodes: Vec<NodeId> = group.places.iter().filter_map(|place| memberships[*place]?.node()).collect();
        let repeats = nodes.len() - nodes.iter().collect::<BTreeSet<_>>().len();
        group.is_majority = !group.swarm.is_alone && group.places.len() - repeats > memberships.len() / 2;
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
        let details = Details { node: NodeId(node), name, lineage: Lineage(swarm), services: 0, was_recovered: false };
        Self { id: ClusterId(swarm), is_alone, details: Some(details) }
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
        change(membership.details.as_mut().unwrap());
        membership
    }

    #[test]
    fn only_a_spare_gives_way_and_only_to_most_founders() {
        let spare = Membership::sample(1, 1, true);
        let [first, second] = [2, 3].map(|node| Membership::sample(2, node, false));
        assert!(gives_way(&spare, [&first, &second]));
        assert!(!gives_way(&with(spare.clone(), |it| it.services = 1), [&first, &second]));
        assert!(!gives_way(&with(spare.clone(), |it| it.was_recovered = true), [&first, &second]));
        assert!(!gives_way(&Membership::sample(1, 1, false), [&first, &second]));
        assert!(!gives_way(&spare, [&first, &first]));
        assert!(!gives_way(&spare, [&first, &with(second, |it| it.lineage = Lineage(9))]));
    }

    #[test]
    fn founders_of_the_last_release_count_and_never_hear_of_a_spare() {
        let spare = Membership::sample(1, 1, true);
        let newer = Membership::sample(2, 2, false);
        let older = newer.clone().for_older_founder().unwrap();
        assert_eq!(older, Membership { id: ClusterId(2), is_alone: false, details: None });
        assert!(gives_way(&spare, [&older, &older]));
        assert!(gives_way(&spare, [&older, &newer]));
        let recovered = Membership { is_alone: true, ..older };
        assert!(!gives_way(&spare, [&recovered, &newer]));
        assert!(!gives_way(&spare, [&recovered, &recovered]));
        assert_eq!(spare.for_older_founder(), None);
    }
}
