//! `--route`, `--route-add` and `--route-rm`, which edit the labels of routes.

use std::collections::BTreeMap;

use crate::base::types::workload::https::route::{self, HttpRoute, syntax};

type Labels = BTreeMap<String, String>;

/// Checks the value of `--route`.
pub fn parse(text: &str) -> Result<String, String> {
    syntax::parse(text.trim()).map(|_| text.trim().to_owned())
}

/// Adds routes in place of the stored ones with their hosts and paths. Clashes among the new ones stay, for the leader to refuse.
pub fn add(labels: &mut Labels, texts: &[String]) {
    let replaced = Vec::from_iter(texts.iter().map(|text| remove_addresses(labels, &addresses(text))));
    for (text, replaced) in texts.iter().zip(&replaced) {
        let numbered =
            (1..).map(|number: u32| route::key(&if number == 1 { String::new() } else { number.to_string() }));
        let mut keys = replaced.iter().cloned().chain(numbered);
        let key = keys.find(|key| !labels.contains_key(key)).expect("there are more numbers than labels");
        labels.insert(key, text.clone());
    }
}

/// Removes a route by `HOST[/PATH]`, by its URL, by the text that added it, or by the name of its label. False if there is none.
pub fn remove(labels: &mut Labels, text: &str) -> bool {
    let address = text.strip_prefix("https://").unwrap_or(text);
    let (host, path) = address.split_at(address.find('/').unwrap_or(address.len()));
    let mut named = addresses(text);
    named.extend(syntax::host(host).map(|host| format!("{host}{}", path.trim_end_matches('/'))));
    !remove_addresses(labels, &named).is_empty() || !text.is_empty() && labels.remove(&route::key(text)).is_some()
}

fn addresses(text: &str) -> Vec<String> {
    syntax::parse(text).unwrap_or_default().iter().map(HttpRoute::address).collect()
}

/// A label with further hosts keeps those. Returns the keys of the labels that had one of the routes.
fn remove_addresses(labels: &mut Labels, addresses: &[String]) -> Vec<String> {
    let mut keys = Vec::new();
    for old in route::of(labels).iter().filter(|old| addresses.contains(&old.address())) {
        let key = route::key(&old.name);
        let rest = labels.remove(&key).and_then(|text| syntax::without_host(&text, &old.host));
        labels.extend(rest.map(|text| (key.clone(), text)));
        keys.push(key);
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_named_by_its_host_and_path() {
        let mut labels = Labels::from([(route::key("api"), "host=a.test,path=/api,port=90".to_owned())]);
        let shown = |labels: &Labels| Vec::from_iter(labels.iter().map(|(key, text)| format!("{key}: {text}")));
        add(&mut labels, &["host=a.test,host=B.test,port=80,\"header=Vary: a, b\"", "c.test:80"].map(String::from));
        add(&mut labels, &["host=a.test,path=/api/,port=91", "b.test:81"].map(String::from));
        assert_eq!(
            shown(&labels),
            [
                "skep.route: host=a.test,port=80,\"header=Vary: a, b\"",
                "skep.route.2: c.test:80",
                "skep.route.3: b.test:81",
                "skep.route.api: host=a.test,path=/api/,port=91",
            ]
        );
        assert!(!remove(&mut labels, "a.test/ap") && !remove(&mut labels, ""));
        for text in ["https://A.test/", "c.test:80", "3", "a.test/api"] {
            assert!(remove(&mut labels, text), "{text}");
        }
        assert_eq!(shown(&labels), [""; 0]);
    }
}
