//! Parses `forward-auth=`, and the options that belong to it.

use std::collections::BTreeSet;

use super::headers::FRAMING_HEADERS;
use super::{MAX_URL_BYTES, Options, consists_of, fields, joined, port};
use crate::types::workload::https::route::{Login, Scheme};

/// Returns the route's login, or `None` if it has no `forward-auth=`.
pub(super) fn parse(options: &Options) -> Result<Option<Login>, String> {
    let Some(url) = options.one("forward-auth") else {
        for key in ["forward-auth-header", "forward-auth-sign-in"] {
            if options.one(key).is_some() {
                return Err(format!("{key}= needs forward-auth="));
            }
        }
        return Ok(None);
    };
    let headers: BTreeSet<String> = options.all("forward-auth-header").map(header).collect::<Result<_, _>>()?;
    let sign_in = options.one("forward-auth-sign-in").map(sign_in).transpose()?;
    Ok(Some(Login { headers, sign_in, ..address(url)? }))
}

/// Rewrites the text of a valid label so that `forward-auth=` names another service.
pub fn with_login_service(text: &str, service: &str) -> String {
    let mut label_fields = fields(text).unwrap_or_default();
    for (key, value) in &mut label_fields {
        if *key == "forward-auth"
            && let Ok(login) = address(value)
        {
            let scheme = if login.scheme == Scheme::Https { "https" } else { "http" };
            *value = format!("{scheme}://{service}:{}{}", login.port, login.path);
        }
    }
    joined(label_fields)
}

/// Parses the value of `forward-auth=`, which is `http://SERVICE:PORT/PATH`.
fn address(url: &str) -> Result<Login, String> {
    // The message does not repeat the URL, because the URL may hold a password.
    let refuse = |why: &str| Err(format!("forward-auth= {why}, as in http://authelia:9091/api/authz/forward-auth"));
    let (scheme, default_port, rest) = match url.split_once("://") {
        Some(("http", rest)) => (Scheme::Http, "80", rest),
        Some(("https", rest)) => (Scheme::Https, "443", rest),
        _ => return refuse("must begin with http:// or https://"),
    };
    // Without a path, most login services answer with their start page, and its status 200 would admit everybody.
    let Some(path_start) = rest.find('/') else { return refuse("needs the path that checks a login") };
    let (authority, path) = rest.split_at(path_start);
    let (service, port_text) = authority.split_once(':').unwrap_or((authority, default_port));
    if !(1..=63).contains(&service.len()) || !consists_of(service, "-_") || authority.contains('@') {
        return refuse("must name a service of this swarm, and not a host or an address");
    }
    if path.len() > MAX_URL_BYTES || !consists_of(path, "/-._~@:+=%?&,") {
        return refuse(&format!("takes a path of at most {MAX_URL_BYTES} letters, digits and /-._~@:+=%?&,"));
    }
    let service = service.to_ascii_lowercase();
    Ok(Login { service, port: port(port_text)?, scheme, path: path.to_owned(), ..Login::default() })
}

/// Checks a value of `forward-auth-header=`, and returns it in lower case.
fn header(text: &str) -> Result<String, String> {
    let name = text.to_ascii_lowercase();
    let prefix = name.strip_suffix('*');
    let start = prefix.unwrap_or(&name);
    let is_whole_word = prefix.is_none_or(|prefix| prefix.ends_with('-'));
    if !(2..=64).contains(&start.len()) || !consists_of(start, "-") || !is_whole_word {
        return Err(format!("forward-auth-header {text:.80?} is not one name such as Remote-User or X-Authentik-*"));
    }
    for known in FRAMING_HEADERS.into_iter().chain(ESSENTIAL_HEADERS) {
        if known == name || prefix.is_some_and(|prefix| known.starts_with(prefix)) {
            return Err(format!("forward-auth-header {text} would remove {known} from all requests to the service"));
        }
    }
    Ok(name)
}

/// Checks the value of `forward-auth-sign-in=`.
fn sign_in(text: &str) -> Result<String, String> {
    let is_path = text.starts_with('/') && !text.starts_with("//");
    let is_url = text.strip_prefix("https://").is_some_and(|rest| rest.starts_with(char::is_alphanumeric));
    if (is_path || is_url) && text.len() <= MAX_URL_BYTES && consists_of(text, "/-._~:+%") {
        return Ok(text.to_owned());
    }
    Err("forward-auth-sign-in= must be a path or an https:// URL without a query, such as /oauth2/sign_in".into())
}

/// The headers that a task or the login service needs as the client or the entry node has set them.
const ESSENTIAL_HEADERS: [&str; 8] = [
    "host",
    "cookie",
    "content-type",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-real-ip",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::workload::https::route::{self, syntax};

    fn login(options: &str) -> Result<Login, String> {
        Ok(syntax::parse(&format!("host=a.test,port=80,{options}"))?.remove(0).login.unwrap())
    }

    #[test]
    fn the_address_is_written_as_for_traefik() {
        let options =
            "\"forward-auth=https://SSO/auth?groups=a,b\",forward-auth-header=X-Auth-*,forward-auth-sign-in=/in";
        let expected = Login {
            service: "sso".to_owned(),
            port: 443,
            scheme: Scheme::Https,
            path: "/auth?groups=a,b".to_owned(),
            headers: ["x-auth-*".to_owned()].into(),
            sign_in: Some("/in".to_owned()),
        };
        assert_eq!(login(options).unwrap(), expected);
        let renamed = login(&with_login_service(options, "shop_sso")).unwrap();
        assert_eq!(renamed, Login { service: "shop_sso".to_owned(), ..expected });
    }

    #[test]
    fn a_mistake_in_a_login_is_named() {
        for (options, why) in [
            ("forward-auth=sso:9091/verify", "must begin with"),
            ("forward-auth=http://sso:9091", "needs the path"),
            ("forward-auth=https://sso.example.com/verify", "a service of this swarm"),
            ("forward-auth=http://ann:hunter2@sso/verify", "a service of this swarm"),
            ("forward-auth=http://sso/a b", "letters, digits"),
            ("forward-auth-header=Remote-User", "needs forward-auth="),
            ("forward-auth=http://sso/,forward-auth-header=Remote-User,Remote-Name", "repeat forward-auth-header="),
            ("forward-auth=http://sso/,forward-auth-header=*", "not one name"),
            ("forward-auth=http://sso/,forward-auth-header=X-Forwarded-*", "would remove x-forwarded-for"),
            ("forward-auth=http://sso/,forward-auth-sign-in=//b.test", "a path or an https:// URL"),
        ] {
            let error = login(options).unwrap_err();
            assert!(error.contains(why) && !error.contains("hunter2"), "{options}: {error}");
        }
    }

    #[test]
    fn an_open_route_of_the_same_service_reserves_the_headers_and_needs_the_same_level() {
        let protected = "host=a.test,port=80,forward-auth=http://sso/,forward-auth-header=Remote-User";
        let labels = [("skep.route", protected), ("skep.route.open", "b.test:80")];
        let routes = route::of(&labels.map(|(key, text)| (key.to_owned(), text.to_owned())).into());
        assert_eq!([routes[0].is_protected(), routes[1].is_protected()], [true, false]);
        assert!(routes[1].reserved_headers.contains("remote-user"));
        assert_eq!(routes[1].level_to_serve(), 6);
    }
}
