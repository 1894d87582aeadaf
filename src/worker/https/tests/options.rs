//! Runs the real HAProxy with `forward-auth=`, `sticky=` and `request-header=`, and checks what a table does for them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd as _, OwnedFd};

use super::{echo, serve, server};
use crate::https::generation::{Binding, DialFrom, FixedConfig, Generation, Start};
use crate::https::keys::Keys;
use crate::https::options::{Abilities, Compression};
use crate::https::program::{Program, ProgramFile};
use crate::https::protocol::Site;
use crate::https::sites::routes;
use crate::https::table::Table;
use crate::https::visit::Visit;
use crate::https::{config, log};
use skep_base::types::workload::https::entry::EntryConfig;
use skep_base::types::workload::https::maintenance::{MAX_PAGE_BYTES, Pause};
use skep_base::types::workload::https::route;

const LOGIN: &str = "forward-auth=http://sso/verify,forward-auth-header=Remote-User,forward-auth-header=X-Auth-*";

/// Returns the sites of a service with these route labels, as the dispatcher sends them.
fn service(name: &str, labels: &[&str], ports: &[u16]) -> Vec<Site> {
    let numbered = labels.iter().enumerate();
    let labels: BTreeMap<_, _> = numbered.map(|(at, text)| (route::key(&at.to_string()), (*text).to_owned())).collect();
    let mut sites = Vec::new();
    for mut route in route::of(&labels) {
        route.seal();
        let servers = ports.iter().copied().map(server).collect();
        sites.push(Site { route, service_name: name.to_owned(), servers, ..Site::default() });
    }
    assert_eq!(sites.len(), labels.len());
    sites
}

/// A site with a login, an open route of the same service, and the login service.
fn protected_sites(task: u16, login_tasks: &[u16]) -> Vec<Site> {
    let protected = format!("host=a.test,port=80,{LOGIN},forward-auth-sign-in=/in");
    [service("web", &[&protected, "open.test:80"], &[task]), service("sso", &["sso.test:80"], login_tasks)].concat()
}

/// Answers as the cookie says. A refusal shows the question in its body.
fn login_service(request: &[u8]) -> Vec<u8> {
    let question = String::from_utf8_lossy(request).to_lowercase();
    let answer = if question.contains("cookie: valid") {
        "202 Accepted\r\nRemote-User: ann\r\nX-Auth-Group: ops\r\nX-Other: 1\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\n\r\n".into()
    } else if question.contains("cookie: cut") {
        "200 OK\r\nRemote-User: ann\r\n".into()
    } else if question.contains("cookie: expired") {
        "302 Found\r\nLocation: https://sso.test/\r\nSet-Cookie: state=1\r\n\r\n".into()
    } else {
        format!("401 Unauthorized\r\nWWW-Authenticate: Basic\r\ncontent-length: {}\r\n\r\n{question}", question.len())
    };
    format!("HTTP/1.1 {answer}").into_bytes()
}

struct Haproxy {
    generation: Generation,
    listener: TcpListener,
    _log: [OwnedFd; 2],
    _dir: tempfile::TempDir,
}

impl Haproxy {
    /// Returns `None` if no HAProxy with Lua is installed. Without `uses_lua`, HAProxy is treated as if it had none.
    fn start(sites: &[Site], uses_lua: bool) -> Option<Self> {
        Self::start_trusting(sites, uses_lua, None)
    }

    fn start_trusting(sites: &[Site], uses_lua: bool, trusted_headers: Option<BTreeSet<String>>) -> Option<Self> {
        let Some(program) = Program::probe(ProgramFile::find()).ok().filter(|program| program.abilities.has_lua) else {
            skep_base::sys::testing::skipped("haproxy");
            return None;
        };
        let trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
        let config = EntryConfig { trusted_proxies, trusted_headers, ..EntryConfig::default() };
        let routes = routes(sites);
        let dir = tempfile::tempdir().unwrap();
        let sockets = log::sockets().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let abilities = Abilities { has_lua: uses_lua, ..program.abilities };
        let start = Start {
            fixed: &FixedConfig {
                head: config::head(&config, &routes, &[80], program.capacity, false),
                program: program.file,
            },
            binding: &Binding { dial_from: DialFrom::Host, listeners: Vec::new() },
            table: &Table::new(&routes, &config).for_build(abilities),
            listings: &BTreeSet::new(),
            keys: &Keys::default(),
            log: sockets.each_ref().map(OwnedFd::as_fd),
            listeners: &[listener.as_fd()],
            namespace: None,
        };
        let generation = Generation::start(dir.path(), 1, &start, 0).unwrap();
        Some(Self { generation, listener, _log: sockets, _dir: dir })
    }

    /// Returns the whole response in lower case.
    fn get(&self, host: &str, path: &str, headers: &[&str]) -> String {
        self.get_without_tls(host, path, &[&["x-forwarded-proto: https"][..], headers].concat())
    }

    fn get_without_tls(&self, host: &str, path: &str, headers: &[&str]) -> String {
        let mut stream = TcpStream::connect(self.listener.local_addr().unwrap()).unwrap();
        let mut request = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n");
        for header in ["connection: close"].iter().chain(headers) {
            request += &format!("{header}\r\n");
        }
        stream.write_all(format!("{request}\r\n").as_bytes()).unwrap();
        std::io::read_to_string(stream).unwrap().to_lowercase()
    }

    fn follow(&mut self, sites: &[Site]) {
        self.generation.change(|table| table.follow(&routes(sites)));
        assert!(self.generation.state.fixed.is_some());
    }
}

#[track_caller]
fn check(response: &str, status: u16, parts: &[&str]) {
    assert!(response.starts_with(&format!("http/1.1 {status}")) && !response.contains("forged"), "{response}");
    for part in parts {
        assert!(response.contains(part), "{part:?} is not in {response}");
    }
}

#[test]
fn only_the_login_service_admits_a_request_and_names_its_user() {
    let sites = protected_sites(serve(echo).port(), &[serve(login_service).port()]);
    let Some(haproxy) = Haproxy::start(&sites, true) else { return };
    let forged = ["Remote-User: forged", "REMOTE_USER: forged", "remote.user: forged", "X_Auth-Role: forged"];

    let lies = ["x-forwarded-host: forged", "x-forwarded-uri: /forged", "x-original-url: https://forged/"];
    let refused = haproxy.get("A.test.:443", "/x?y", &[&forged[..], &lies[..]].concat());
    let described =
        ["get /verify ", "x-forwarded-host: a.test\r", "x-forwarded-uri: /x?y\r", "x-forwarded-method: get"];
    check(&refused, 401, &described);
    check(&refused, 401, &["www-authenticate: basic"]);
    check(&haproxy.get("a.test", "/", &["cookie: expired"]), 302, &["location: https://sso.test/", "state=1"]);
    check(&haproxy.get("a.test", "/x?y", &["accept: text/html"]), 302, &["/in?rd=%2fx%3fy\r"]);

    let admitted =
        haproxy.get("a.test", "/", &[&forged[..], &["cookie: valid", "connection: remote-user"][..]].concat());
    check(&admitted, 200, &["remote-user: ann", "x-auth-group: ops", "set-cookie: a=1", "set-cookie: b=2"]);
    assert!(!admitted.contains("x-other") && admitted.matches("remote-user").count() == 1, "{admitted}");
    check(&haproxy.get("open.test", "/", &forged), 200, &["get / "]);
    check(&haproxy.get("a.test", "/public/../admin", &["cookie: valid"]), 400, &["ambiguous"]);
}

#[test]
fn nobody_is_admitted_while_the_login_cannot_be_checked() {
    let task = serve(echo).port();
    let working = serve(login_service).port();
    let closing = serve(|_| Vec::new()).port();
    let Some(mut haproxy) = Haproxy::start(&protected_sites(task, &[closing, working]), true) else { return };
    for _ in 0..4 {
        check(&haproxy.get("a.test", "/", &["cookie: valid"]), 200, &[]);
    }
    check(&haproxy.get("a.test", "/", &["cookie: cut"]), 503, &["the login cannot be checked"]);

    let removed = protected_sites(task, &[])[..2].to_vec();
    for sites in [protected_sites(task, &[closing]), protected_sites(task, &[]), removed] {
        haproxy.follow(&sites);
        check(&haproxy.get("a.test", "/", &["cookie: valid"]), 503, &["the login cannot be checked"]);
    }
    haproxy.follow(&protected_sites(task, &[working]));
    check(&haproxy.get("a.test", "/", &["cookie: valid"]), 200, &[]);

    let without_lua = Haproxy::start(&protected_sites(task, &[working]), false).unwrap();
    check(&without_lua.get("a.test", "/", &["cookie: valid"]), 503, &[]);
    check(&without_lua.get("sso.test", "/", &[]), 401, &[]);
}

#[test]
fn the_path_of_challenges_asks_for_no_credentials_without_tls() {
    let task = serve(echo).port();
    let with_password = service("staff", &["host=staff.test,port=80,auth=staff"], &[task]);
    let sites = [protected_sites(task, &[serve(login_service).port()]), with_password].concat();
    let Some(haproxy) = Haproxy::start(&sites, true) else { return };
    let path = "/.well-known/acme-challenge/token";
    for host in ["a.test", "staff.test"] {
        check(&haproxy.get_without_tls(host, path, &["cookie: valid"]), 308, &["location: https://"]);
        check(&haproxy.get(host, path, &[]), 401, &["www-authenticate"]);
    }
    check(&haproxy.get_without_tls("open.test", path, &[]), 200, &[path]);
}

#[test]
fn a_login_is_tested_in_the_same_version_of_http_as_the_script_uses() {
    let only_http_1_1 = serve(|request| {
        let is_old = request.starts_with(b"GET /verify HTTP/1.0");
        format!("HTTP/1.1 {} \r\n\r\n", if is_old { 426 } else { 401 }).into_bytes()
    });
    let route = protected_sites(1, &[]).remove(0).route;
    let visit = Visit::of_login(&route, route.login.as_ref().unwrap()).unwrap();
    assert_eq!(visit.status(only_http_1_1), Some(426));
}

#[test]
fn a_process_that_lacks_a_new_login_stops_serving_its_host() {
    let before = routes(&service("web", &["a.test:80", "b.test:80"], &[1]));
    let admin = "host=a.test,path=/admin,port=80,forward-auth=http://sso/";
    let after = routes(&service("web", &["a.test:80", "b.test:80", admin], &[1]));
    let table = || Table::new(&before, &EntryConfig::default());
    assert_eq!(table().follow(&after), ["set server b0/s0 state maint"]);
    let commands = table().follow_logins(&after);
    assert!(commands.len() == 1 && commands[0].ends_with(" b0 1"), "{commands:?}");
    assert!(table().follow_logins(&before).is_empty());
}

#[test]
fn a_former_generation_asks_only_the_present_tasks_of_the_login_service() {
    let mut former = Table::new(&routes(&protected_sites(1, &[2])), &EntryConfig::default());
    let commands = former.follow_logins(&routes(&protected_sites(1, &[3])));
    assert!(commands.len() == 1 && commands[0].ends_with(" login:http:sso:80 127.0.0.1:3"), "{commands:?}");
}

#[test]
fn a_route_without_options_gets_no_rule_and_no_script() {
    let abilities = Abilities { has_lua: true, compression: Compression::OfKnownLength, resets_cut_streams: false };
    let routes = routes(&service("web", &["a.test:80"], &[1]));
    assert_eq!(routes["a.test"].shape.render(abilities), "");
    assert_eq!(Table::new(&routes, &EntryConfig::default()).for_build(abilities).script, "");
}

#[test]
fn a_sticky_cookie_names_its_task_in_any_slot_until_the_task_stops() {
    let one = serve(|_| b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\ntask one".to_vec()).port();
    let two = serve(|_| b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\ntask two".to_vec()).port();
    let sites = |ports: &[u16]| service("web", &["host=a.test,port=80,sticky=lb"], ports);
    let Some(first) = Haproxy::start(&sites(&[one]), false) else { return };
    let response = first.get("a.test", "/", &[]);
    check(&response, 200, &["; path=/; secure; httponly; samesite=lax", "cache-control: private"]);
    let cookie = format!("cookie: {}", response.split_once("set-cookie: ").unwrap().1.split_once(';').unwrap().0);

    let mut second = Haproxy::start(&sites(&[two]), false).unwrap();
    second.follow(&sites(&[one, two]));
    for _ in 0..4 {
        let response = second.get("a.test", "/", &[&cookie]);
        assert!(response.ends_with("task one") && !response.contains("set-cookie"), "{response}");
    }
    second.follow(&sites(&[two]));
    check(&second.get("a.test", "/", &[&cookie]), 200, &["task two", "set-cookie: lb="]);
}

#[test]
fn a_request_header_replaces_every_spelling_of_the_clients() {
    let label =
        "host=a.test,port=80,request-header=X-Role: %[src] $HOME #,request-header=X-Debug:,request-header=Host: b";
    let Some(haproxy) = Haproxy::start(&service("web", &[label], &[serve(echo).port()]), false) else { return };
    let response = haproxy.get("a.test", "/", &["X-Role: forged", "x_role: forged", "X-Debug: forged"]);
    check(&response, 200, &["x-role: %[src] $home #\r", "host: b\r"]);
}

#[test]
fn no_shared_cache_may_keep_the_answer_of_a_protected_route() {
    // The task answers with the request's headers whose names begin with `say-`.
    let task = serve(|request| {
        let mut answer = "HTTP/1.1 200 OK\r\nconnection: close\r\n".to_owned();
        for header in String::from_utf8_lossy(request).lines().filter_map(|line| line.strip_prefix("say-")) {
            answer += &format!("{header}\r\n");
        }
        (answer + "\r\n").into_bytes()
    });
    let chosen = "host=chosen.test,port=80,allow=127.0.0.1,header=Cache-Control: public";
    let careful = "host=careful.test,port=80,allow=127.0.0.1,header=Cache-Control: no-store";
    let labels = ["host=a.test,port=80,allow=127.0.0.1", chosen, careful, "open.test:80"];
    let Some(haproxy) = Haproxy::start(&service("web", &labels, &[task.port()]), false) else { return };
    for (host, said, expected) in [
        ("a.test", "Cloudflare-CDN-Cache-Control: max-age=9", "private"),
        ("a.test", "Surrogate-Control: max-age=9", "private"),
        ("a.test", "Cache-Control: Public, max-age=9", "private,max-age=9"),
        ("a.test", "Cache-Control: no-cache, s-maxage=9", "no-cache,private"),
        ("a.test", "Cache-Control: no-store", "private,no-store"),
        ("a.test", "Cache-Control: private=\"a, b\"", "private"),
        ("chosen.test", "Cache-Control: no-store", "public"),
        ("careful.test", "CDN-Cache-Control: max-age=9", "no-store"),
        ("open.test", "Cache-Control: public", "public"),
    ] {
        let response = haproxy.get(host, "/", &[&format!("say-{said}")]);
        let controls: String = response.lines().filter(|line| line.contains("-control:")).collect();
        assert_eq!(controls.replace(", ", ","), format!("cache-control: {expected}"), "{host} {said}");
    }
}

#[test]
fn the_largest_answer_of_a_login_fits_beside_a_large_page() {
    let login = serve(|_| {
        let cookies = format!("Set-Cookie: a={}\r\n", "c".repeat(5000)).repeat(6);
        format!("HTTP/1.1 200 OK\r\n{cookies}\r\n").into_bytes()
    });
    let task = serve(|_| format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}", "x".repeat(200_000)).into_bytes());
    let Some(haproxy) = Haproxy::start(&protected_sites(task.port(), &[login.port()]), true) else { return };
    for _ in 0..8 {
        let response = haproxy.get("a.test", "/", &[]);
        assert_eq!((&response[..12], response.matches("set-cookie").count()), ("http/1.1 200", 6));
    }
}

#[test]
fn a_proxy_vouches_only_for_the_listed_headers_and_no_header_names_a_protected_path() {
    let sites = service("web", &["a.test:80", "host=a.test,path=/admin,port=80,auth=staff"], &[serve(echo).port()]);
    let Some(haproxy) = Haproxy::start_trusting(&sites, false, Some(["x-forwarded-user".to_owned()].into())) else {
        return;
    };
    let forged = ["X-Forwarded-Host: forged", "Forwarded: forged", "X-Original-URL: /forged", "x_rewrite_url: /forged"];
    check(&haproxy.get("a.test", "/", &forged), 200, &["x-forwarded-host: a.test", "x-forwarded-proto: https"]);
    let vouched = ["x-forwarded-user: ann, bob", "x-forwarded-for: 192.0.2.1"];
    check(&haproxy.get("a.test", "/", &vouched), 200, &vouched);

    let upgraded = Haproxy::start(&sites, false).unwrap();
    check(&upgraded.get("a.test", "/", &["x-forwarded-host: b.test"]), 200, &["x-forwarded-host: b.test"]);
}

#[test]
fn the_largest_page_is_sent_unchanged_for_each_error_and_for_a_pause() {
    let mut page = "<p>zurück: 100% %[src] $x @flags@ # '\"\\\r\n".to_owned();
    page += &"x".repeat(MAX_PAGE_BYTES - page.len());
    let task = serve(echo).port();
    let mut sites = [
        service("a", &["host=paused.test,port=80,error-page=p"], &[task]),
        service("b", &["host=empty.test,port=80,error-page=p"], &[]),
        service("c", &["host=closing.test,port=80,error-page=p"], &[serve(|_| Vec::new()).port()]),
        service("d", &["host=login.test,port=80,error-page=p,forward-auth=http://gone/"], &[task]),
    ]
    .concat();
    for site in &mut sites {
        site.page = Some(page.clone());
    }
    sites[0].pause = Some(Pause { allowed: vec!["192.0.2.0/24".parse().unwrap()], ..Pause::default() });
    sites.extend(service("e", &["plain.test:80"], &[]));
    let Some(haproxy) = Haproxy::start(&sites, true) else { return };
    for (host, status) in [("paused.test", 503), ("empty.test", 503), ("closing.test", 502), ("login.test", 503)] {
        check(&haproxy.get(host, "/", &[]), status, &[&page, "text/html", "no-store"]);
    }
    check(&haproxy.get("paused.test", "/", &[]), 503, &["retry-after: 300"]);
    check(&haproxy.get("paused.test", "/", &["x-forwarded-for: 192.0.2.1"]), 200, &["cache-control: private"]);
    check(&haproxy.get("plain.test", "/", &[]), 503, &["<title>this site is not available", "no task"]);
}
