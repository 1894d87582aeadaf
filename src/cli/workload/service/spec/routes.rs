//! Applies `--route`, `--route-add` and `--route-rm`, which edit the labels that define a service's routes.

use std::collections::BTreeMap;

use skep_base::types::Code;
use skep_base::types::workload::https::route::{self, HttpRoute, syntax};
use skep_deploy::command::exit::Failure;

type Labels = BTreeMap<String, String>;

/// Checks the value of `--route`.
pub fn parse(text: &str) -> Result<String, String> {
    syntax::parse(text.trim()).map(|_| text.trim().to_owned())
}

/// Adds a label for each of `texts`, in place of the stored routes with the same host and path. New routes that clash
/// with each other are all kept, so that the leader refuses them.
pub fn add(labels: &mut Labels, texts: &[String]) {
    let mut replaced = Vec::new();
    for text in texts {
        replaced.push(remove_addresses(labels, &addresses(text)));
    }
    for (text, replaced_keys) in texts.iter().zip(replaced) {
        // The route takes the key of a label that it has replaced, or else the first free numbered key.
        let mut keys = replaced_keys.into_iter().chain((1..).map(numbered_key));
        let key = keys.find(|key| !labels.contains_key(key)).expect("there are more numbers than labels");
        labels.insert(key, text.clone());
    }
}

/// Returns `skep.route` for 1, `skep.route.2` for 2, and so on.
fn numbered_key(number: u32) -> String {
    if number == 1 { route::key("") } else { route::key(&number.to_string()) }
}

/// Refuses a route that would replace a stored one and leave out `tls=front`. The manager guards the other protections.
pub fn check_guards(labels: &Labels, texts: &[String]) -> Result<(), Failure> {
    let stored = route::of(labels);
    for new in texts.iter().flat_map(|text| syntax::parse(text).unwrap_or_default()) {
        let address = new.address();
        if !new.is_behind_front && stored.iter().any(|old| old.address() == address && old.is_behind_front) {
            return Err(Failure::refused(
                Code::InvalidArgument,
                format!("the route {address} would lose its tls=front"),
            )
            .with_hint(format!("repeat tls=front in --route-add, or add `--route-rm {address}` to drop it")));
        }
    }
    Ok(())
}

/// Removes a route. `text` is its `HOST[/PATH]`, its URL, the text that added it, or the name of its label. Returns
/// false if no route matches.
pub fn remove(labels: &mut Labels, text: &str) -> bool {
    let address = text.strip_prefix("https://").unwrap_or(text);
    let (host, path) = address.split_at(address.find('/').unwrap_or(address.len()));
    let mut named = addresses(text);
    named.extend(syntax::host(host).map(|host| format!("{host}{}", path.trim_end_matches('/'))));
    if !remove_addresses(labels, &named).is_empty() {
        return true;
    }
    !text.is_empty() && labels.remove(&route::key(text)).is_some()
}

/// Returns the `HOST[/PATH]` of each route that `text` defines. There are none if it is not valid.
fn addresses(text: &str) -> Vec<String> {
    syntax::parse(text).unwrap_or_default().iter().map(HttpRoute::address).collect()
}

/// Removes the routes with these addresses, and returns the keys of the labels that had them. A label that names
/// further hosts stays, with those hosts.
fn remove_addresses(labels: &mut Labels, addresses: &[String]) -> Vec<String> {
    let mut keys = Vec::new();
    for old in route::of(labels).iter().filter(|old| addresses.contains(&old.address())) {
        let key = route::key(&old.name);
        if let Some(text) = labels.remove(&key)
            && let Some(rest) = syntax::without_host(&text, &old.host)
        {
            labels.insert(key.clone(), rest);
        }
        keys.push(key);
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_does_not_lose_its_proxy_by_omission() {
        let labels = Labels::from([(route::key(""), "host=a.test,port=80,tls=front".to_owned())]);
        let check = |text: &str| check_guards(&labels, &[text.to_owned()]).map_err(|failure| failure.message);
        assert_eq!(check("a.test:81"), Err("the route a.test would lose its tls=front".to_owned()));
        assert_eq!([check("host=a.test,port=81,tls=front"), check("b.test:80")], [Ok(()), Ok(())]);
    }

    #[test]
    fn a_route_is_named_by_its_host_and_path() {
        let mut labels = Labels::from([(route::key("api"), "host=a.test,path=/api,port=90".to_owned())]);
        let shown = |labels: &Labels| labels.iter().map(|(key, text)| format!("{key}: {text}")).collect::<Vec<_>>();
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
