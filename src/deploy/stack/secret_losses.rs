//! Finds the secrets whose data a deploy takes from running services, although the files have no new data for them.
//!
//! A file that is older than a `secret update` would bring a leaked password back. A CI job that lacks a key often writes
//! an empty file.

use std::collections::BTreeSet;

use super::convert::EMPTY_TEMPLATE;
use super::plan::Existing;
use super::versions::{self, StoredData};
use super::{DataDefinition, Loss, LossKind, Stack};
use skep_base::types::Kind;

/// Returns a loss for each secret of `stack` that becomes empty, or that returns from an update by hand to older data.
pub(super) fn find(stack: &Stack, existing: &Existing) -> Vec<Loss> {
    let mut in_use = BTreeSet::new();
    for deployed in &existing.services {
        if stack.services.iter().any(|service| service.spec.annotations.name == deployed.spec.annotations.name) {
            in_use.extend(versions::named(&deployed.spec));
        }
    }

    let mut losses = Vec::new();
    for DataDefinition { kind, name, spec, .. } in &stack.data {
        let (Kind::Secret, Some(spec)) = (kind, spec) else { continue };
        let stored = existing.data.iter().filter(|data| data.is_version_of(*kind, name));
        let declared_version = stored.clone().filter(|data| data.is_current).map(StoredData::version).max();
        let replaced = stored.filter(|data| !data.is_current && in_use.contains(&(*kind, data.name().to_owned())));
        let Some(replaced) = replaced.max_by_key(|data| data.version()) else { continue };

        let text = if spec.data.0 == EMPTY_TEMPLATE.as_bytes() {
            format!("the secret {name} becomes empty")
        } else if replaced.is_followed() && declared_version.is_some_and(|version| version < replaced.version()) {
            format!("the secret {name} returns from {} to the data that it had before", replaced.name())
        } else {
            continue;
        };
        losses.push(Loss { kind: LossKind::Secret, text });
    }
    losses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::tests::compose_stack;
    use crate::stack::versions::{FOLLOWED_LABEL, VERSION_OF_LABEL};
    use skep_base::types::ObjectId;
    use skep_base::types::object::{Annotations, Service};

    /// Deploys a secret with `data`. The swarm has versions with `one` and `two`, and the service has the version `used`.
    fn check(data: &str, used: &str, is_by_hand: bool) -> Vec<String> {
        let mut stack = compose_stack("services: {a: {image: i, secrets: [k]}}\nsecrets: {k: {environment: SET}}");
        stack.data[0].spec.as_mut().unwrap().data.0 = data.into();

        let mut existing = Existing::default();
        for (id, name, stored) in [(1, "s_k", "one"), (2, "s_k.v2", "two")] {
            let mut annotations = Annotations { name: name.to_owned(), ..Annotations::default() };
            if id == 2 {
                annotations.labels.insert(VERSION_OF_LABEL.to_owned(), "s_k".to_owned());
                annotations.labels.extend(is_by_hand.then(|| (FOLLOWED_LABEL.to_owned(), "true".to_owned())));
            }
            let is_current = stored == data;
            existing.data.push(StoredData { kind: Kind::Secret, id: ObjectId(id), annotations, is_current });
        }
        let mut spec = stack.services[0].spec.clone();
        versions::replace(&mut spec, |_, _| Some((used.to_owned(), ObjectId(0))));
        existing.services.push(Service { spec, ..Service::default() });
        find(&stack, &existing).into_iter().map(|loss| loss.text).collect()
    }

    #[test]
    fn a_secret_in_use_is_lost_if_it_becomes_empty_or_returns_from_an_update_by_hand() {
        assert_eq!(check("one", "s_k.v2", true), ["the secret s_k returns from s_k.v2 to the data that it had before"]);
        assert_eq!(check(EMPTY_TEMPLATE, "s_k", false), ["the secret s_k becomes empty"]);
    }

    #[test]
    fn an_edit_of_the_file_and_a_repeated_deploy_lose_nothing() {
        for (data, used, is_by_hand) in
            [("two", "s_k.v2", true), ("three", "s_k.v2", true), ("one", "s_k.v2", false), ("one", "s_k", true)]
        {
            assert_eq!(check(data, used, is_by_hand), [""; 0], "{data} {used}");
        }
    }
}
