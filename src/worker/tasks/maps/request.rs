//! What a request on a task's socket means. No I/O.

use skep_base::http::{Query, Request};
use skep_base::types::Revision;
use skep_base::types::map;

/// A request about one map.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub map: String,
    pub action: Action,
    /// It reads this manager's own copy, and needs no majority.
    pub is_local: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Get { key: String },
    Put { key: String, condition: Condition },
    Delete { key: String, condition: Condition },
    List { prefix: String },
    Watch { prefix: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    None,
    Absent,
    Version(Revision),
}

/// An answer other than a success, with its reason for a person.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub status: u16,
    pub why: String,
}

impl Refusal {
    pub fn new(status: u16, why: impl Into<String>) -> Self {
        Self { status, why: why.into() }
    }
}

impl Call {
    pub fn of(request: &Request) -> Result<Self, Refusal> {
        let path = request.path().strip_prefix('/').unwrap_or_default();
        let (map, key) = path.split_once('/').map_or((path, None), |(map, key)| (map, Some(key)));
        let map = decode(map)?;
        let key = key.map(decode).transpose()?;
        let checked = map::check_name(&map).and_then(|()| key.as_deref().map_or(Ok(()), map::check_key));
        checked
            .map_err(|status| Refusal::new(400, format!("the path must be /MAP or /MAP/KEY: {}", status.message)))?;

        let query = request.query();
        let is_local = flag(&query, "local")?;
        let (action, parameters): (_, &[&str]) = match (request.method.as_str(), key) {
            ("GET", Some(key)) => (Action::Get { key }, &["local"]),
            ("PUT", Some(key)) => (Action::Put { key, condition: condition(request)? }, &[]),
            ("DELETE", Some(key)) => (Action::Delete { key, condition: condition(request)? }, &[]),
            ("GET", None) => {
                let prefix = query.get("prefix").unwrap_or_default().to_owned();
                let action = if flag(&query, "watch")? { Action::Watch { prefix } } else { Action::List { prefix } };
                (action, &["local", "prefix", "watch"])
            }
            _ => return Err(Refusal::new(405, "use GET, PUT or DELETE for /MAP/KEY, and GET for /MAP")),
        };
        // An unknown parameter may be a part of the key, or a condition that the client relies on.
        if let Some(name) = query.names().find(|name| !parameters.contains(name)) {
            return Err(Refusal::new(
                400,
                format!("this request has no parameter {name:.80?}; write a ? in a key as %3F"),
            ));
        }
        Ok(Self { map, action, is_local })
    }
}

fn decode(text: &str) -> Result<String, Refusal> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| Refusal::new(400, "the names of maps and keys must be UTF-8"))
}

fn flag(query: &Query, name: &str) -> Result<bool, Refusal> {
    match query.get(name) {
        None | Some("false" | "0") => Ok(false),
        Some("" | "true" | "1") => Ok(true),
        Some(_) => Err(Refusal::new(400, format!("the parameter {name} takes no value"))),
    }
}

/// A condition that cannot be read is refused, because the write would otherwise take effect without it.
fn condition(request: &Request) -> Result<Condition, Refusal> {
    let refusal = || Refusal::new(400, "a condition is either `If-Match: \"VERSION\"` or `If-None-Match: *`");
    match (request.headers.get("If-Match"), request.headers.get("If-None-Match")) {
        (None, None) => Ok(Condition::None),
        (None, Some("*")) => Ok(Condition::Absent),
        (Some(tag), None) => tag.trim_matches('"').parse().map(Revision).map(Condition::Version).map_err(|_| refusal()),
        _ => Err(refusal()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, header: Option<(&str, &str)>) -> Result<(String, Action), u16> {
        let (method, target) = line.split_once(' ').unwrap();
        let mut request = Request::new(method, target);
        if let Some((name, value)) = header {
            request.headers.set(name, value);
        }
        Call::of(&request).map(|call| (call.map, call.action)).map_err(|refusal| refusal.status)
    }

    #[test]
    fn the_first_segment_is_the_map_and_all_the_rest_is_the_key() {
        let get = |map: &str, key: &str| Ok((map.to_owned(), Action::Get { key: key.to_owned() }));
        assert_eq!(check("GET /doors/a/../b%20c+?local", None), get("doors", "a/../b c+"));
        assert_eq!(check("GET /doors%2F..%2Fvault/pin", None), get("doors/../vault", "pin"));
        assert_eq!(
            check("GET /m?prefix=4&watch", None),
            Ok(("m".to_owned(), Action::Watch { prefix: "4".to_owned() }))
        );
        let put = Action::Put { key: "k".to_owned(), condition: Condition::Version(Revision(7)) };
        assert_eq!(check("PUT /m/k", Some(("If-Match", "\"7\""))), Ok(("m".to_owned(), put)));
    }

    #[test]
    fn a_request_that_could_be_misunderstood_is_refused() {
        for line in ["GET /", "GET /m/", "DELETE /m/", "GET /m/%ff", "PUT /m/k?version=7", "GET /m/k?watch"] {
            assert_eq!(check(line, None).err(), Some(400), "{line}");
        }
        assert_eq!(["DELETE /m", "PUT /m", "POST /m/k"].map(|line| check(line, None).err()), [Some(405); 3]);
        for header in [("If-Match", ""), ("If-Match", "*"), ("If-Match", "\"7\", \"8\""), ("If-None-Match", "\"7\"")] {
            assert_eq!(check("PUT /m/k", Some(header)).err(), Some(400), "{header:?}");
        }
    }
}
