//! Decides which redirects a visit follows, and keeps its cookies. It does no I/O.
//!
//! A *target* is a path with its query, as a visitor's browser has it: before `strip` is applied.

use std::collections::BTreeMap;

use ureq::http::Uri;

use skep_base::outbound::{self, head};

/// The paths of a host that HAProxy sends to one route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutePaths {
    own: String,
    /// The paths below `own` that belong to other routes.
    others: Vec<String>,
}

impl RoutePaths {
    /// `of_host` has the paths of all routes of the route's host.
    pub fn new(own: &str, of_host: &[&str]) -> Self {
        let others = of_host.iter().filter(|path| **path != own && is_below(path, own));
        Self { own: own.to_owned(), others: others.map(|path| (*path).to_owned()).collect() }
    }

    /// Returns the target to which `location` leads from the target `from`, unless that leaves the route.
    pub fn follow(&self, host: &str, from: &str, location: &str) -> Option<String> {
        let base: Uri = format!("https://{host}{from}").parse().ok()?;
        let same_path = if location.starts_with('?') { base.path() } else { "" };
        let url = outbound::join(&base, &format!("{same_path}{location}"))?;
        // Plain HTTP stays within the route, because HAProxy redirects it to HTTPS.
        let is_same_site = url.host()?.eq_ignore_ascii_case(host) && matches!(url.port_u16(), None | Some(80 | 443));
        let path = without_dot_segments(url.path());
        if !is_same_site || !is_below(&path, &self.own) || self.others.iter().any(|other| is_below(&path, other)) {
            return None;
        }
        let target = match url.query() {
            Some(query) => format!("{path}?{query}"),
            None => path,
        };
        target.bytes().all(|byte| byte.is_ascii_graphic()).then_some(target)
    }
}

/// The cookies of one visit. Their attributes are ignored, because a visit is short and stays within one route.
#[derive(Default)]
pub struct Cookies(BTreeMap<String, String>);

impl Cookies {
    /// Takes the cookies that a response sets. An empty value removes its cookie.
    pub fn store(&mut self, response: &[u8]) {
        for header in head::values(response, "set-cookie") {
            let pair = header.split(';').next().unwrap_or_default();
            if let Some((name, value)) = pair.split_once('=') {
                self.0.insert(name.trim().to_owned(), value.trim().to_owned());
            }
        }
        self.0.retain(|_, value| !value.is_empty());
    }

    /// Returns the value of the header `Cookie`, which is empty without cookies.
    pub fn header(&self) -> String {
        let pairs: Vec<String> = self.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
        pairs.join("; ")
    }
}

/// Returns a target without its query.
pub fn path_of(target: &str) -> &str {
    target.split_once('?').map_or(target, |(path, _)| path)
}

/// Whether `path` begins with the whole segments of `prefix`.
fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Resolves `.` and `..` as a browser does (RFC 3986, section 5.2.4).
fn without_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        if segment == ".." {
            segments.pop();
        } else if segment != "." {
            segments.push(segment);
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_redirect_that_stays_within_the_route_is_followed() {
        let paths = RoutePaths::new("/app", &["", "/app", "/app/api"]);
        let follow = |location| paths.follow("a.test", "/app/x/y?old", location);
        for (location, target) in [
            ("/app", "/app"),
            ("/app/apis?next=/#top", "/app/apis?next=/"),
            ("./login", "/app/x/login"),
            ("..", "/app/"),
            ("?new", "/app/x/y?new"),
            ("http://A.test/app/", "/app/"),
            ("//a.test:443/app/", "/app/"),
        ] {
            assert_eq!(follow(location).as_deref(), Some(target), "{location}");
        }
        for location in ["/", "/apps", "/app/api/v1", "../..", "//b.test/app", "//a.test:81/app", "/app/a b"] {
            assert_eq!(follow(location), None, "{location}");
        }
    }
}
