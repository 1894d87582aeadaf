//! Finds the logins and address lists that a service has for another proxy, and that skep does not enforce.
//!
//! A site usually only names its guard, which another service or a file defines. So a name counts as a guard unless
//! the swarm has its definition, and that is harmless. The spellings are those of the Docker providers of Traefik 1.7,
//! 2 and 3, and of the manuals of caddy-docker-proxy and nginx-proxy.

use std::collections::{BTreeMap, BTreeSet};

use skep_base::sys::order::Order as _;
use skep_base::types::object::ServiceSpec;

/// What the services of the swarm define for other proxies.
#[derive(Default)]
pub struct Definitions {
    /// Traefik's middlewares by their name, and Caddy's snippets by their name in parentheses.
    by_name: BTreeMap<String, Definition>,
    /// The middlewares that a router, a chain or an entry point names.
    used: BTreeSet<String>,
    /// The middlewares that Traefik's entry points apply to all routers.
    of_entry_points: Vec<String>,
    /// The mounts of nginx-proxy's password files: the directory, or the file of one host.
    password_paths: Vec<String>,
}

/// A setting with which another proxy restricts access, or may do so.
pub(super) struct Guard {
    /// The setting, for people. It completes "skep does not act on ...".
    pub what: String,
    /// Whether skep has seen the definition. Otherwise the setting may be harmless.
    pub is_certain: bool,
    /// The rule of the Traefik router that has the guard, in lower case.
    pub rule: Option<String>,
}

impl Definitions {
    /// Whether the service has a setting for another proxy, whose meaning may depend on the definitions.
    pub(super) fn concerns(spec: &ServiceSpec) -> bool {
        let mut variables = spec.task.container().into_iter().flat_map(|container| &container.env);
        !labels_of(spec).is_empty() || variables.any(|entry| entry.starts_with("VIRTUAL_HOST"))
    }

    /// Reads what one service defines.
    pub fn add(&mut self, spec: &ServiceSpec) {
        let labels = labels_of(spec);
        for (key, value) in &labels {
            if let Some((name, kind)) = traefik_middleware(key) {
                let definition = self.by_name.entry(name.to_owned()).or_default();
                if kind == "chain" {
                    definition.members.extend(names(value));
                    self.used.extend(names(value));
                } else {
                    definition.risk = definition.risk.max(risk_of_kind(kind));
                }
            } else if let Some((_, "middlewares")) = traefik_router(key) {
                self.used.extend(names(value));
            } else if let Some(snippet) = caddy_snippet(key, &labels) {
                let definition = self.by_name.entry(snippet.clone()).or_default();
                definition.members.extend(caddy_import(key, value));
                if caddy_guard(key, value).is_some() {
                    definition.risk = Risk::Guard;
                }
            }
        }

        let Some(container) = spec.task.container() else { return };
        for setting in container.command.iter().chain(&container.args).chain(&container.env) {
            let Some((key, value)) = setting.split_once('=') else { continue };
            let key = key.to_ascii_lowercase().replace('_', ".");
            let is_of_entry_point = key.starts_with("--entrypoints.") || key.starts_with("traefik.entrypoints.");
            if is_of_entry_point && key.ends_with(".http.middlewares") {
                self.of_entry_points.extend(names(value));
                self.used.extend(names(value));
            }
        }
        for mount in &container.mounts {
            if mount.target.starts_with(PASSWORD_DIRECTORY) {
                self.password_paths.push(mount.target.trim_end_matches('/').to_owned());
            }
        }
    }

    /// Returns the guards of a service, the certain ones first.
    pub(super) fn guards(&self, spec: &ServiceSpec) -> Vec<Guard> {
        let labels = labels_of(spec);
        let mut guards = self.traefik_guards(&labels);
        guards.extend(self.caddy_guards(&labels));
        guards.extend(self.nginx_guards(spec, &labels));
        guards.extend(tinyauth_rule(spec));
        guards.order_by_key(|guard| !guard.is_certain);
        guards
    }

    fn traefik_guards(&self, labels: &Labels) -> Vec<Guard> {
        let mut guards = Vec::new();
        for (key, value) in labels {
            if let Some((router, option)) = traefik_router(key) {
                let mut found = Vec::new();
                match option {
                    "middlewares" => found.extend(self.named_guards("its Traefik middleware", names(value))),
                    "rule" if value.contains("clientip(") => found.push(label_guard(key)),
                    // Only a file can define these options, so their name is the only sign of client certificates.
                    "tls.options" if ["mtls", "client", "auth"].iter().any(|word| value.contains(word)) => {
                        found.push(Guard { is_certain: false, ..label_guard(key) });
                    }
                    _ => {}
                }
                let rule = labels.get(&format!("traefik.http.routers.{router}.rule"));
                guards.extend(found.into_iter().map(|guard| Guard { rule: rule.cloned(), ..guard }));
            } else if let Some((name, kind)) = traefik_middleware(key) {
                // A login service defines a middleware for the others, and is open itself. But if nothing is seen to
                // use the middleware, a file may apply it to this service.
                if risk_of_kind(kind) == Risk::Guard && !self.used.contains(name) {
                    guards.push(label_guard(key));
                }
            } else if is_traefik_1_guard(key) {
                guards.push(label_guard(key));
            }
        }
        if labels.keys().any(|key| traefik_router(key).is_some()) {
            guards.extend(self.named_guards("the middleware of Traefik's entry point,", self.of_entry_points.clone()));
        }
        guards
    }

    fn caddy_guards(&self, labels: &Labels) -> Vec<Guard> {
        let mut guards = Vec::new();
        for (key, value) in labels {
            // A snippet applies only where it is imported.
            if caddy_snippet(key, labels).is_some() {
                continue;
            }
            // The rest of the key is not shown, because it may be the name of a user.
            if let Some(directive) = caddy_guard(key, value) {
                guards.push(Guard { what: format!("its {directive} for Caddy"), is_certain: true, rule: None });
            }
            let imports = caddy_import(key, value).into_iter().collect();
            guards.extend(self.named_guards("its import of the Caddy snippet", imports));
        }
        guards
    }

    fn nginx_guards(&self, spec: &ServiceSpec, labels: &Labels) -> Vec<Guard> {
        let mut guards = Vec::new();
        if labels.get(VERIFY_CLIENT_LABEL).is_some_and(|value| value != "off") {
            guards.push(label_guard(VERIFY_CLIENT_LABEL));
        }
        let Some(container) = spec.task.container() else { return guards };
        let variable = |prefix: &str| container.env.iter().find_map(|entry| entry.strip_prefix(prefix));
        let Some(hosts) = variable("VIRTUAL_HOST=").or_else(|| variable("VIRTUAL_HOST_MULTIPORTS=")) else {
            return guards;
        };
        if variable("NETWORK_ACCESS=") == Some("internal") {
            guards.push(Guard { what: "its variable NETWORK_ACCESS".to_owned(), is_certain: true, rule: None });
        }
        // nginx-proxy asks for a password if its directory has a file with the name of the host.
        for path in &self.password_paths {
            let is_certain = hosts.split(',').any(|host| *path == format!("{PASSWORD_DIRECTORY}/{}", host.trim()));
            if is_certain || path == PASSWORD_DIRECTORY {
                guards.push(Guard { what: "the password files of nginx-proxy".to_owned(), is_certain, rule: None });
            }
        }
        guards
    }

    /// Returns a guard for each of these middlewares or snippets that is not known to be harmless.
    fn named_guards(&self, noun: &str, names: Vec<String>) -> Vec<Guard> {
        let mut guards = Vec::new();
        for name in names {
            let risk = self.risk(&name);
            if risk != Risk::Harmless {
                guards.push(Guard { what: format!("{noun} {name:.80}"), is_certain: risk == Risk::Guard, rule: None });
            }
        }
        guards
    }

    /// Returns the highest risk of a middleware or snippet, and of all that it includes.
    fn risk(&self, name: &str) -> Risk {
        let mut highest = Risk::Harmless;
        let mut seen = BTreeSet::new();
        let mut pending = vec![name];
        while let Some(name) = pending.pop() {
            // Traefik's own middlewares only redirect, and serve its dashboard.
            if !seen.insert(name) || name.ends_with("@internal") {
                continue;
            }
            match self.by_name.get(name) {
                Some(definition) => {
                    highest = highest.max(definition.risk);
                    pending.extend(definition.members.iter().map(String::as_str));
                }
                None => highest = highest.max(Risk::Unknown),
            }
        }
        highest
    }
}

/// Returns a label of the service with which tinyauth would admit only some users or addresses.
pub(super) fn tinyauth_rule(spec: &ServiceSpec) -> Option<Guard> {
    let is_rule = |key: &String| key.starts_with("tinyauth.") && TINYAUTH_RULES.iter().any(|end| key.ends_with(end));
    labels_of(spec).into_keys().find(is_rule).map(|key| label_guard(&key))
}

/// A middleware of Traefik, or a snippet of Caddy.
#[derive(Default)]
struct Definition {
    risk: Risk,
    /// The members of a chain, or the snippets that a snippet imports.
    members: Vec<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Risk {
    #[default]
    Harmless,
    Unknown,
    Guard,
}

/// The labels that are meant for another proxy, in lower case.
type Labels = BTreeMap<String, String>;

/// Collects the labels of the service and of its containers. Traefik ignores the case of keys.
fn labels_of(spec: &ServiceSpec) -> Labels {
    let container_labels = spec.task.container().into_iter().flat_map(|container| &container.labels);
    let mut labels = Labels::new();
    for (key, value) in container_labels.chain(&spec.annotations.labels) {
        let key = key.trim();
        let has_prefix = |prefix: &str| key.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
        if ["traefik.", "caddy", "tinyauth."].into_iter().any(has_prefix)
            || key.eq_ignore_ascii_case(VERIFY_CLIENT_LABEL)
        {
            labels.insert(key.to_ascii_lowercase(), value.trim().to_ascii_lowercase());
        }
    }
    labels
}

fn label_guard(key: &str) -> Guard {
    Guard { what: format!("its label {key:.120}"), is_certain: true, rule: None }
}

/// Splits a list of middlewares. Labels define those of `@docker` and `@swarm`, so these suffixes are dropped. Any other
/// suffix, such as `@file`, stays, and so matches no definition.
fn names(list: &str) -> Vec<String> {
    let mut names = Vec::new();
    for written in list.to_ascii_lowercase().split(',') {
        let name = written.trim().trim_matches(['"', '\'']).trim_end_matches("@docker").trim_end_matches("@swarm");
        if !name.is_empty() {
            names.push(name.to_owned());
        }
    }
    names
}

/// Returns the name and the kind in a key `traefik.http.middlewares.NAME.KIND[.OPTION]`.
fn traefik_middleware(key: &str) -> Option<(&str, &str)> {
    let mut parts = key.strip_prefix("traefik.http.middlewares.")?.split('.');
    Some((parts.next()?, parts.next()?))
}

/// Returns the name and the option in a key `traefik.http.routers.NAME.OPTION`, without an index such as `[0]`.
fn traefik_router(key: &str) -> Option<(&str, &str)> {
    let (name, option) = key.strip_prefix("traefik.http.routers.")?.split_once('.')?;
    Some((name, option.split('[').next()?))
}

/// Judges a kind of middleware. A plugin can do anything, so its risk is unknown.
fn risk_of_kind(kind: &str) -> Risk {
    match kind {
        "basicauth" | "digestauth" | "forwardauth" | "ipallowlist" | "ipwhitelist" => Risk::Guard,
        _ if HARMLESS_KINDS.split(' ').any(|harmless| harmless == kind) => Risk::Harmless,
        _ => Risk::Unknown,
    }
}

/// Whether the key is `traefik[.SEGMENT].frontend.OPTION`, for a login or a list of addresses.
fn is_traefik_1_guard(key: &str) -> bool {
    let Some((prefix, option)) = key.split_once(".frontend.") else { return false };
    prefix.starts_with("traefik") && (option.starts_with("auth.") || option.starts_with("whitelist"))
}

/// Splits a key of caddy-docker-proxy into its block, such as `caddy` or `caddy_1`, and its directives. The numbers
/// that order or separate directives, as in `1_import` and `import_2`, are dropped.
fn caddy_path(key: &str) -> Option<(&str, Vec<&str>)> {
    let is_numbering = |character: char| character.is_ascii_digit() || character == '_';
    let mut parts = key.split('.');
    let block = parts.next().filter(|block| block.trim_end_matches(is_numbering) == "caddy")?;
    Some((block, parts.map(|part| part.trim_matches(is_numbering)).collect()))
}

/// Returns the name of the snippet that the key belongs to, in its parentheses.
fn caddy_snippet<'a>(key: &str, labels: &'a Labels) -> Option<&'a String> {
    let (block, _) = caddy_path(key)?;
    labels.get(block).filter(|address| address.starts_with('('))
}

/// Returns the name of the snippet that the label imports, in parentheses.
fn caddy_import(key: &str, value: &str) -> Option<String> {
    let (_, directives) = caddy_path(key)?;
    let snippet = value.split_whitespace().next()?;
    if directives.last() == Some(&"import") { Some(format!("({snippet})")) } else { None }
}

/// Returns the directive or matcher with which the label restricts access. A matcher may stand in the value.
fn caddy_guard(key: &str, value: &str) -> Option<&'static str> {
    let (_, mut words) = caddy_path(key)?;
    if words.iter().any(|word| word.starts_with('@')) {
        words.extend(value.split(|character: char| !character.is_ascii_alphanumeric() && character != '_'));
    }
    CADDY_GUARDS.into_iter().find(|guard| words.contains(guard))
}

/// The kinds of Traefik's middlewares that admit every client.
const HARMLESS_KINDS: &str = "addprefix buffering circuitbreaker compress contenttype errors grpcweb headers inflightreq passtlsclientcert ratelimit redirectregex redirectscheme replacepath replacepathregex retry stripprefix stripprefixregex";
/// `authorize` is a directive of the plugin caddy-security.
const CADDY_GUARDS: [&str; 7] =
    ["authorize", "basic_auth", "basicauth", "client_auth", "client_ip", "forward_auth", "remote_ip"];
/// The endings of tinyauth's labels that restrict access, such as `tinyauth.apps.NAME.users.allow`.
const TINYAUTH_RULES: [&str; 6] = [".users", ".users.allow", ".ip.allow", ".block", ".whitelist", ".groups"];
const VERIFY_CLIENT_LABEL: &str = "com.github.nginx-proxy.nginx-proxy.ssl_verify_client";
const PASSWORD_DIRECTORY: &str = "/etc/nginx/htpasswd";
