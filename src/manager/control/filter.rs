//! Filters for lists and watches.

use skep_base::types::api::Filter;
use skep_base::types::error::{Code, Status};
use skep_base::types::{Kind, Object, Selector};

/// The maximum number of values in a filter. Each scanned object is compared with every value.
const MAX_VALUES: usize = 1000;

/// Refuses a filter with too many values.
pub(super) fn check_size(filter: &Filter) -> Result<(), Status> {
    let values = values(filter);
    if values > MAX_VALUES {
        let message = format!("a filter may have at most {MAX_VALUES} values, and this one has {values}");
        return Err(Status::new(Code::InvalidArgument, message).with_hint("split the values over several requests"));
    }
    Ok(())
}

/// Counts the values in all fields of `filter`.
pub(super) fn values(filter: &Filter) -> usize {
    let Filter { names, name_prefixes, id_prefixes, labels, kinds } = filter;
    names.len() + name_prefixes.len() + id_prefixes.len() + labels.len() + kinds.len()
}

/// Checks that `filter` is valid for objects of `kind`.
pub(super) fn check(kind: Kind, filter: &Filter) -> Result<(), Status> {
    check_size(filter)?;
    if !filter.kinds.is_empty() && kind != Kind::Resource {
        return Err(Status::new(Code::InvalidArgument, format!("a {kind} has no kind to filter by"))
            .with_hint("`--filter kind=K` is for `skep resource ls`"));
    }
    Ok(())
}

/// Returns index selectors whose union includes every object that matches `filter`.
pub(super) fn selectors(filter: &Filter) -> Vec<Selector> {
    let names = filter.names.iter().cloned().map(Selector::Name);
    let prefixes = filter.name_prefixes.iter().cloned().map(Selector::NamePrefix);
    let ids = filter.id_prefixes.iter().cloned().map(Selector::IdPrefix);
    let mut selectors: Vec<Selector> = names.chain(prefixes).chain(ids).collect();
    if selectors.is_empty() {
        selectors.extend(filter.kinds.iter().cloned().map(Selector::Kind));
    }
    if selectors.is_empty() {
        selectors.push(Selector::All);
    }
    selectors
}

/// Whether `object` matches `filter`.
pub(super) fn matches(filter: &Filter, object: &Object) -> bool {
    identity(filter, object) && labels(filter, object) && kinds(filter, object)
}

fn identity(filter: &Filter, object: &Object) -> bool {
    // Hot path: thousands of watchers may run this for every change.
    let Filter { names, name_prefixes, id_prefixes, .. } = filter;
    let named = || names.iter().any(|name| object.has_name(name));
    let begins = || name_prefixes.iter().any(|prefix| object.has_name_prefix(prefix));
    let identified = || id_prefixes.iter().any(|prefix| object.has_id_prefix(prefix));
    match object.kind() {
        Kind::Secret | Kind::Config | Kind::Resource | Kind::Extension | Kind::Token => {
            let asks = !(names.is_empty() && name_prefixes.is_empty() && id_prefixes.is_empty());
            !asks || named() || begins() || identified()
        }
        _ => {
            (names.is_empty() || named())
                && (name_prefixes.is_empty() || begins())
                && (id_prefixes.is_empty() || identified())
        }
    }
}

fn labels(filter: &Filter, object: &Object) -> bool {
    filter.labels.iter().all(|(key, wanted)| {
        let value = object.labels().get(key);
        match (value, wanted) {
            (Some(value), Some(wanted)) => value == wanted,
            (found, None) => found.is_some(),
            (None, Some(_)) => false,
        }
    })
}

fn kinds(filter: &Filter, object: &Object) -> bool {
    filter.kinds.is_empty() || filter.kinds.iter().any(|kind| object.is_resource_of(kind))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::ObjectId;
    use skep_base::types::object::{Annotations, Config, ConfigSpec, Network, Resource};

    fn annotations(name: &str, label: &str) -> Annotations {
        let labels = [(label.to_owned(), "1".to_owned())].into();
        Annotations { name: name.to_owned(), labels, ..Annotations::default() }
    }

    fn filter(set: impl FnOnce(&mut Filter)) -> Filter {
        let mut filter = Filter::default();
        set(&mut filter);
        filter
    }

    #[test]
    fn a_filter_ands_its_fields_and_ors_their_values() {
        let web = Object::from(Config {
            id: ObjectId(1),
            spec: ConfigSpec { annotations: annotations("Web", "tier"), ..ConfigSpec::default() },
            ..Config::default()
        });
        let dish = Object::from(Resource {
            id: ObjectId(2),
            annotations: annotations("soup", "hot"),
            kind: "dish".to_owned(),
            ..Resource::default()
        });
        let id = ObjectId(1).to_string();
        let text = str::to_owned;
        for (filter, expected) in [
            (filter(|_| ()), (true, true)),
            (filter(|f| f.names = vec![text("web")]), (true, false)),
            (filter(|f| f.names = vec![text("we")]), (false, false)),
            (filter(|f| f.name_prefixes = vec![text("WE"), text("s")]), (true, true)),
            (filter(|f| f.id_prefixes = vec![id.clone()]), (true, false)),
            // For configs and resources, a match of either the name or the id is enough.
            (
                filter(|f| {
                    f.names = vec![text("soup")];
                    f.id_prefixes = vec![id.clone()];
                }),
                (true, true),
            ),
            (filter(|f| f.labels = [(text("tier"), None)].into()), (true, false)),
            (filter(|f| f.labels = [(text("tier"), Some(text("1")))].into()), (true, false)),
            (filter(|f| f.labels = [(text("tier"), Some(text("2")))].into()), (false, false)),
            (filter(|f| f.labels = [(text("tier"), None), (text("hot"), None)].into()), (false, false)),
            (filter(|f| f.kinds = vec![text("dish")]), (false, true)),
            (
                filter(|f| {
                    f.names = vec![text("soup")];
                    f.kinds = vec![text("car")];
                }),
                (false, false),
            ),
        ] {
            assert_eq!((matches(&filter, &web), matches(&filter, &dish)), expected, "{filter:?}");
            for object in [&web, &dish] {
                let found = selectors(&filter).iter().any(|selector| selector.matches(object));
                assert!(found || !matches(&filter, object), "the indexes would miss it: {filter:?}");
            }
        }
    }

    #[test]
    fn other_kinds_must_match_both_name_and_id() {
        let network = Object::Network(Box::new(Network { id: ObjectId(1), ..Network::default() }));
        let both = filter(|f| {
            f.names = vec!["x".to_owned()];
            f.id_prefixes = vec![ObjectId(1).to_string()];
        });
        assert!(!matches(&both, &network));
        assert!(matches(&filter(|f| f.id_prefixes = vec![ObjectId(1).to_string()]), &network));
    }

    #[test]
    fn a_filter_with_too_many_values_is_refused() {
        let names = |count: usize| filter(|f| f.names = (0..count).map(|n| n.to_string()).collect());
        assert!(check(Kind::Config, &names(MAX_VALUES)).is_ok());
        let refused = check(Kind::Config, &names(MAX_VALUES + 1));
        assert!(matches!(&refused, Err(status) if status.code == Code::InvalidArgument && !status.hint.is_empty()));
    }

    #[test]
    fn only_resources_have_kinds() {
        let by_kind = filter(|f| f.kinds = vec!["dish".to_owned()]);
        assert!(check(Kind::Resource, &by_kind).is_ok());
        assert!(check(Kind::Config, &by_kind).is_err());
        assert!(check(Kind::Config, &Filter::default()).is_ok());
    }
}
