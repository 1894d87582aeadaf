//! The table, the choice of certificates, the log and the health of servers, and runs of the real HAProxy.

mod options;

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use super::admin::Requests;
use super::config;
use super::generation::{Binding, DialFrom, FixedConfig, Generation, MAX_REMOVALS, Start};
use super::health::Health;
use super::keys::Keys;
use super::log::{self, Log, Observations};
use super::probe::{Probe, ProbeFailure};
use super::program::{Program, ProgramFile};
use super::protocol::{Server, Site};
use super::sites::{Map, routes};
use super::table::Table;
use super::visit::Visit;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::https::certificate::{Certificate, Source};
use skep_base::types::workload::https::entry::{BackendFault, EntryConfig};
use skep_base::types::workload::https::route::{BasicUser, HttpRoute, ProbePath, Scheme, Target};
use skep_base::types::workload::https::visit::VisitOutcome;
use skep_base::types::{ObjectId, Timestamp};

fn server(port: u16) -> Server {
    Server { task: ObjectId(port.into()), address: ([127, 0, 0, 1], port).into() }
}

pub(super) fn site(address: &str, ports: &[u16]) -> Site {
    let (host, path) = address.split_at(address.find('/').unwrap_or(address.len()));
    let route = HttpRoute { host: host.to_owned(), path: path.to_owned(), ..HttpRoute::default() };
    Site { route, servers: ports.iter().copied().map(server).collect(), ..Site::default() }
}

fn with(mut site: Site, change: impl FnOnce(&mut HttpRoute)) -> Site {
    change(&mut site.route);
    site
}

fn table(sites: &[Site]) -> Table {
    Table::new(&routes(sites), &EntryConfig::default())
}

#[test]
fn a_new_task_comes_in_before_the_old_one_goes_and_that_keeps_its_slot() {
    let mut table = table(&[site("a.test", &[1])]);
    let commands = table.follow(&routes(&[site("a.test", &[2])]));
    assert_eq!(
        commands,
        ["set server b0/s1 addr 127.0.0.1 port 2", "set server b0/s1 state ready", "set server b0/s0 state maint"]
    );
    assert_eq!(table.draining().collect::<Vec<_>>(), [((0, 0), server(1))]);
    let three = routes(&[site("a.test", &[2, 3, 4])]);
    assert!(!table.fits(&three));
    table.release((0, 0));
    assert!(table.fits(&three));
}

#[test]
fn a_route_without_options_takes_a_spare_backend_and_gives_it_back() {
    let mut table = table(&[]);
    for round in 0..100 {
        let added = routes(&[site(&format!("h{round}.test"), &[1])]);
        assert!(table.fits(&added));
        assert!(
            table.follow(&added).last().unwrap().starts_with(&format!("add map {} ", config::map_path(Map::Hosts)))
        );
        table.follow(&routes(&[]));
        let (position, _) = table.draining().next().unwrap();
        table.release(position);
    }
    assert_eq!(table.render_map(Map::Routes), "");
}

#[test]
fn no_route_appears_without_the_protected_one_below_it_or_outlasts_it() {
    let sites = routes(&[
        site("a.test", &[1]),
        with(site("a.test/admin", &[1]), |it| it.auth_secret = Some("users".to_owned())),
    ]);
    let mut empty = table(&[]);
    assert!(!empty.fits(&sites) && empty.follow(&sites).is_empty());
    let commands = Table::new(&sites, &EntryConfig::default()).follow(&routes(&[]));
    let prefix = format!("del map {} ", config::map_path(Map::Routes));
    assert_eq!(
        commands.iter().filter_map(|it| it.strip_prefix(&prefix)).collect::<Vec<_>>(),
        ["a.test/", "a.test/admin/"]
    );
}

#[test]
fn a_former_generation_keeps_only_the_routes_that_are_unchanged() {
    let before = ["a.test", "b.test", "c.test", "d.test"].map(|host| site(host, &[1]));
    let mut former = table(&before);
    assert!(former.turn_away(&routes(&before)).is_empty() && former.draining().count() == 0);
    let now = routes(&[site("a.test", &[1, 2]), site("b.test", &[2]), site("c.test", &[1]), site("c.test/x", &[1])]);
    assert_eq!(former.turn_away(&now).len(), 3);
    assert_eq!(former.draining().map(|((backend, _), _)| backend).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(former.turn_away(&now).is_empty());
}

#[test]
fn a_wildcard_excludes_the_hosts_that_have_a_certificate_of_the_users_own() {
    let mut keys = Keys::default();
    let own = Certificate { source: Source::Own, ..certificate("own", "a.x.test", 0..9) };
    keys.replace(vec![own, certificate("any", "*.x.test", 0..9)]);
    let listings = keys.listings(["*.x.test", "a.x.test", "b.x.test"].into_iter(), &BTreeSet::new(), Timestamp(1));
    let lines: BTreeSet<_> = listings.iter().map(|listing| listing.hosts.as_str()).collect();
    assert_eq!(lines, ["*.x.test !a.x.test", "a.x.test", "b.x.test"].into());
}

#[test]
fn a_certificate_for_a_proxy_serves_only_the_hosts_behind_it() {
    let mut keys = Keys::default();
    keys.replace(vec![Certificate { is_for_front: true, ..certificate("origin", "*.x.test", 0..9) }]);
    let listings = keys.listings(["a.x.test", "b.x.test"].into_iter(), &["b.x.test".to_owned()].into(), Timestamp(1));
    let lines: Vec<_> = listings.iter().map(|listing| listing.hosts.as_str()).collect();
    assert_eq!(lines, ["b.x.test"]);
}

pub(super) fn certificate(name: &str, host: &str, valid: std::ops::Range<u64>) -> Certificate {
    let key = rcgen::KeyPair::generate().unwrap();
    let chain = rcgen::CertificateParams::new([host.to_owned()]).unwrap().self_signed(&key).unwrap().pem();
    Certificate {
        name: name.to_owned(),
        hosts: vec![host.to_owned()],
        chain,
        private_key: Sensitive(key.serialize_pem().into_bytes()),
        not_before: Timestamp(valid.start),
        not_after: Timestamp(valid.end),
        ..Certificate::default()
    }
}

#[test]
fn a_host_gets_the_best_certificate_of_the_moment_that_is_not_refused() {
    let mut keys = Keys::default();
    keys.replace(vec![certificate("wide", "*.a.test", 0..100), certificate("later", "x.a.test", 50..200)]);
    let listings = |keys: &Keys, now| {
        keys.listings(["x.a.test", "y.a.test", "b.test"].into_iter(), &BTreeSet::new(), Timestamp(now))
            .into_iter()
            .collect::<Vec<_>>()
    };
    let hosts = |keys: &Keys, now| listings(keys, now).into_iter().map(|it| it.hosts).collect::<BTreeSet<_>>();
    assert_eq!(hosts(&keys, 10), ["x.a.test y.a.test".to_owned()].into());
    assert_eq!(hosts(&keys, 60), ["x.a.test".to_owned(), "y.a.test".to_owned()].into());
    assert!(
        keys.has_validity_changed(Timestamp(10), Timestamp(60))
            && !keys.has_validity_changed(Timestamp(60), Timestamp(70))
    );
    let later = listings(&keys, 60).into_iter().find(|it| it.hosts == "x.a.test").unwrap();
    keys.refuse(&later.digest, "bad".to_owned());
    assert_eq!(hosts(&keys, 60), hosts(&keys, 10));
    assert_eq!(keys.refusals(), [("later".to_owned(), "bad".to_owned())].into());
}

#[test]
fn the_log_counts_requests_keeps_text_printable_and_says_what_was_missed() {
    let mut log = Log::default();
    log.set_sites(&[site("a.test", &[1])]);
    log.note_servers([(server(1).address, server(1).task)].into_iter(), 0);
    for junk in ["", "= ", "= 200 1", "127.0.0.1:5 [date] entry/2: SSL handshake failure"] {
        assert_eq!(log.record(junk.as_bytes(), 0), None);
    }
    for _ in 0..2010 {
        log.record(b"= 204 9 12 1 6 -- 0 127.0.0.1 1 ::1 b0|a.test 474554 612E74657374 2F1B0AFF\n", 7).unwrap();
    }
    log.record(b"= 404 9 0 -1 -1 LR 0 - - ::1 - 474554 - -\n", 7).unwrap();
    let traffic = &log.traffic["a.test"];
    assert_eq!((traffic.responses, traffic.latency[2]), ([0, 2010, 0, 0, 0], 2010));
    let page = log.page(Some(0), 1, &[]);
    assert_eq!(
        (page.missed, page.next, page.lines[0].path.as_str(), page.lines[0].task),
        (11, 12, "/%1B%0A%FF", Some(server(1).task))
    );
    assert_eq!(log.page(None, 1, &[]).lines[0].error.as_deref(), Some("no route"));
    assert_eq!(log.page(None, 1, &["a.test".to_owned()]).lines[0].status, 204);
}

/// Answers the probes of these seconds. Returns how many there were.
fn probe(
    health: &mut Health,
    seconds: std::ops::Range<u64>,
    result: impl Fn(u16) -> Result<(), ProbeFailure>,
) -> usize {
    let mut count = 0;
    for now_ms in (seconds.start * 1000..seconds.end * 1000).step_by(250) {
        for (key, probe) in health.due(now_ms) {
            health.on_probed(key, &probe, result(probe.address.port()), now_ms);
            count += 1;
        }
        health.judge(now_ms);
    }
    count
}

#[test]
fn a_fault_begins_late_outlasts_new_tasks_and_ends_when_one_answers() {
    let mut health = Health::default();
    let faults = |health: &Health| health.faults.iter().map(|it| it.2).collect::<Vec<_>>();
    health.follow(&[site("a.test", &[1])], 0);
    probe(&mut health, 0..2, |_| Err(ProbeFailure::Closed));
    assert_eq!(faults(&health), []);
    probe(&mut health, 2..6, |_| Err(ProbeFailure::Closed));
    assert_eq!(faults(&health), [BackendFault::Refused]);
    health.follow(&[site("a.test", &[2])], 6000);
    probe(&mut health, 6..7, |_| Err(ProbeFailure::Refused));
    assert_eq!(faults(&health), [BackendFault::Refused]);
    assert_eq!(probe(&mut health, 7..600, |_| Ok(())), 1);
    assert_eq!(faults(&health), []);
}

#[test]
fn the_working_scheme_of_a_port_is_reported_beside_the_fault_of_another() {
    let with_tls = |route: &mut HttpRoute| {
        route.target = Target::Port { port: 80, scheme: Scheme::Https, strips_path: false };
    };
    let mut health = Health::default();
    health.follow(&[site("a.test", &[1]), with(site("b.test", &[1]), with_tls)], 0);
    for now_ms in (0..6000).step_by(250) {
        for (key, probe) in health.due(now_ms) {
            let result = if key.1 == Scheme::Http { Ok(()) } else { Err(ProbeFailure::WrongScheme) };
            health.on_probed(key, &probe, result, now_ms);
        }
        health.judge(now_ms);
    }
    let service = Site::default().service;
    assert_eq!(health.faults, [(service, 80, BackendFault::BadResponse)]);
    assert_eq!(health.working_schemes(), [(service, 80, Scheme::Http)]);

    health.follow(&[site("a.test", &[1])], 6000);
    assert!(health.faults.is_empty() && health.working_schemes().is_empty());
}

#[test]
fn a_new_server_counts_only_once_it_has_answered_and_then_outlasts_a_lost_probe() {
    use skep_base::types::workload::https::entry::ProbeResult;

    let result = |health: &Health| *health.results().unwrap()[&server(2).task].values().next().unwrap();
    for (failure, expected) in [
        (ProbeFailure::Closed, ProbeResult::Refused),
        (ProbeFailure::Silent, ProbeResult::Silent),
        (ProbeFailure::WrongScheme, ProbeResult::BadResponse),
    ] {
        let mut health = Health::default();
        health.follow(&[site("a.test", &[1, 2])], 0);
        let routes = [("a.test".to_owned(), false)].into();
        health.on_observations(
            &Observations { answered: [server(2).address].into(), routes, ..Observations::default() },
            0,
        );
        assert_eq!(result(&health), ProbeResult::Pending);
        probe(&mut health, 0..5, |port| if port == 1 { Ok(()) } else { Err(failure) });
        assert_eq!((result(&health), health.answering()), (expected, [server(1)].into()));
        probe(&mut health, 5..20, |_| Ok(()));
        assert_eq!(health.answering().len(), 2);
        health.on_observations(
            &Observations { routes: [("a.test".to_owned(), true)].into(), ..Observations::default() },
            20_000,
        );
        probe(&mut health, 20..21, |_| Err(ProbeFailure::Unreachable));
        assert_eq!(result(&health), ProbeResult::Answered);
        probe(&mut health, 21..30, |_| Err(ProbeFailure::Unreachable));
        assert_eq!(result(&health), ProbeResult::Unreachable);
    }
}

#[test]
fn a_server_whose_requests_hang_is_probed_left_out_and_comes_back() {
    let mut health = Health::default();
    health.follow(&[site("a.test", &[1, 2])], 0);
    probe(&mut health, 0..10, |_| Ok(()));
    let observations = Observations {
        answered: [server(1).address].into(),
        routes: [("a.test".to_owned(), false)].into(),
        ..Observations::default()
    };
    health.on_observations(&observations, 10_000);
    health.on_requests(&[1, 2].map(|port| (server(port), Requests { open: 1, total: 5 })).into(), 10_000);
    probe(&mut health, 10..11, |_| Err(ProbeFailure::Unreachable));
    assert_eq!((health.down(), health.lost()), ([server(2)].into(), [].into()));
    probe(&mut health, 11..20, |_| Err(ProbeFailure::Unreachable));
    assert_eq!((health.lost(), health.faults.len()), ([server(2)].into(), 0));
    probe(&mut health, 20..22, |_| Ok(()));
    assert_eq!(health.down(), [].into());
}

/// Answers each connection with what `answer` makes of its first bytes.
fn serve(answer: fn(&[u8]) -> Vec<u8>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let length = stream.read(&mut request).unwrap_or(0);
            let _ = stream.write_all(&answer(&request[..length]));
        }
    });
    address
}

fn echo(request: &[u8]) -> Vec<u8> {
    [format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", request.len()).as_bytes(), request]
        .concat()
}

#[test]
fn a_visit_has_the_headers_of_the_proxy_and_takes_only_a_server_error_for_one() {
    let address = serve(|request| {
        let request = String::from_utf8_lossy(request);
        let is_forwarded = request.contains("\r\nx-forwarded-proto: https\r\n");
        let status = if is_forwarded { request.get(5..8).unwrap_or_default() } else { "301" };
        format!("HTTP/1.1 {status} \r\n\r\n").into_bytes()
    });
    let check = |label: &str| {
        let site = Site { probe: ProbePath::parse(label).unwrap(), ..site("a.test", &[]) };
        Visit::of(&site, &[]).unwrap().run(address)
    };
    assert!(["/200", "/401", "/404", "/501", "off"].map(check).into_iter().all(VisitOutcome::is_good));
    assert_eq!(["/500", "/503"].map(check), [500, 503].map(VisitOutcome::ServerError));
    assert_eq!(check("/junk"), VisitOutcome::Closed);
    for label in ["", "health", "/a b", "/a\r\nx:y", "/a#b"] {
        assert!(ProbePath::parse(label).is_err(), "{label:?}");
    }
}

#[test]
fn a_visit_follows_redirects_with_strip_cookies_and_the_headers_of_its_route() {
    let address = serve(|request| {
        let request = String::from_utf8_lossy(request);
        let answer = match request.split(' ').nth(1).unwrap() {
            "/" => "302 \r\nLocation: https://a.test/app/login".to_owned(),
            "/login" => "500 ".to_owned(),
            "/away" => "302 \r\nLocation: https://b.test/app/login".to_owned(),
            "/cookie" if request.contains("cookie: a=1\r\n") && request.contains("x-key: k\r\n") => "200 ".to_owned(),
            "/cookie" => "302 \r\nSet-Cookie: a=1; Secure\r\nLocation: cookie".to_owned(),
            other => format!("307 \r\nLocation: /app{other}x"),
        };
        format!("HTTP/1.1 {answer}\r\n\r\n").into_bytes()
    });
    let check = |label: &str| {
        let mut site = Site { probe: ProbePath::parse(label).unwrap(), ..site("a.test/app", &[]) };
        site.route.target = Target::Port { port: 80, scheme: Scheme::Http, strips_path: true };
        site.route.request_headers = vec![("x-key".to_owned(), "k".to_owned())];
        Visit::of(&site, &[]).unwrap().run(address)
    };
    assert_eq!(check("/"), VisitOutcome::ServerError(500));
    assert_eq!(check("/away"), VisitOutcome::Redirect(302));
    assert_eq!(check("/cookie"), VisitOutcome::Page(200));
    assert_eq!(check("/loop?next="), VisitOutcome::Loop(307));
    assert_eq!(check("/chain"), VisitOutcome::Redirect(307));
}

#[test]
fn a_closed_visit_changes_the_report_only_if_the_probe_fails_too() {
    let mut health = Health::default();
    health.follow(&[site("a.test", &[1])], 0);
    probe(&mut health, 0..10, |_| Ok(()));
    health.suspect((server(1), Scheme::Http), 10_000);
    assert!(health.unproven().is_empty() && health.due(10_000)[0].1.host.is_some());
    assert_eq!(probe(&mut health, 10..20, |_| Ok(())), 1);
    health.suspect((server(1), Scheme::Http), 20_000);
    probe(&mut health, 20..25, |_| Err(ProbeFailure::Closed));
    assert_eq!(health.faults.len(), 1);
    probe(&mut health, 25..28, |_| Ok(()));
    assert!(health.faults.is_empty());
}

#[test]
fn a_probe_tells_a_relay_that_closes_from_a_wrong_scheme() {
    let check = |address, scheme| {
        Probe { address, scheme, host: Some("a.test".to_owned()), path: "/api".to_owned(), has_long_timeout: false }
            .run()
    };
    let tls = serve(|request| {
        if request.starts_with(&[0x16]) { vec![0x16, 3, 3] } else { b"HTTP/1.0 400 Bad Request\r\n\r\n".to_vec() }
    });
    assert_eq!([check(serve(echo), Scheme::Http), check(tls, Scheme::Https)], [Ok(()); 2]);
    assert_eq!(
        [check(serve(echo), Scheme::Https), check(serve(echo), Scheme::H2c), check(tls, Scheme::Http)],
        [Err(ProbeFailure::WrongScheme); 3]
    );
    assert_eq!(check(serve(|_| Vec::new()), Scheme::Http), Err(ProbeFailure::Closed));
    let picky = serve(|request| if request.starts_with(b"GET /api/ ") { echo(request) } else { Vec::new() });
    assert_eq!(check(picky, Scheme::Http), Ok(()));
}

#[test]
fn haproxy_keeps_hostile_values_as_values() {
    let Ok(program) = Program::probe(ProgramFile::find()) else {
        return skep_base::sys::testing::skipped("haproxy");
    };
    let task = [serve(echo).port()];
    let hostile = r#"a  "$HOME" ${PATH} %[src] %ci # \x41 \ ' ; if"#;
    let mut admin = with(site("a.test/admin", &task), |it| it.auth_secret = Some("users".to_owned()));
    let user = |name: &str, hash: &str| BasicUser { name: name.to_owned(), hash: Sensitive(hash.into()) };
    // The hash is that of `pw`.
    admin.users = vec![
        user("a $b#", "$5$s$5q1vwNY3iR1Qgd9lUFfMdREJ4JkWtNyPttU1A0FAzQ1"),
        user("x\nbackend y", "z"),
        user("q", "$6$ \" #"),
    ];
    let sites = [
        with(site("a.test", &task), |it| it.headers = vec![("x#$'".to_owned(), hostile.to_owned())]),
        admin,
        with(site("a.test/api", &task), |it| {
            it.target = Target::Port { port: 80, scheme: Scheme::Http, strips_path: true }
        }),
        with(site("a.test/broken", &task), |it| it.headers = vec![("x".to_owned(), "1\n    bind :1".to_owned())]),
        with(site("a.test/far", &task), |it| it.allowed = vec!["192.0.2.0/24".parse().unwrap()]),
        with(site("a.test/nobody", &task), |it| it.auth_secret = Some("missing".to_owned())),
        with(site("*.a.test", &[]), |it| {
            it.target = Target::Redirect { url: "https://b.test/%[src]$X'\"".to_owned(), status: 302 }
        }),
        site("empty.a.test", &[]),
        site("b.test b0\nc.test", &task),
    ];
    let config = EntryConfig { trusted_proxies: vec!["127.0.0.1".parse().unwrap()], ..EntryConfig::default() };
    let routes = routes(&sites);
    let dir = tempfile::tempdir().unwrap();
    let sockets = log::sockets().unwrap();
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let mut keys = Keys::default();
    let start = Start {
        fixed: &FixedConfig {
            head: config::head(&config, &routes, &[80, 443], program.capacity, false),
            program: program.file,
        },
        binding: &Binding { dial_from: DialFrom::Host, listeners: Vec::new() },
        table: &Table::new(&routes, &config),
        listings: &BTreeSet::new(),
        keys: &keys,
        log: sockets.each_ref().map(OwnedFd::as_fd),
        listeners: &listeners.each_ref().map(TcpListener::as_fd),
        namespace: None,
    };
    let mut haproxy = Generation::start(dir.path(), 1, &start, 0).unwrap();
    let get = |host: &str, path: &str, more: &str| {
        let mut stream = TcpStream::connect(listeners[0].local_addr().unwrap()).unwrap();
        let mut answer = String::new();
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: {host}\r\nx-forwarded-proto: https\r\nconnection: close\r\n{more}\r\n"
        );
        stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut answer)).map(|_| answer).unwrap()
    };
    let status = |host, path, more| get(host, path, more)[9..12].to_owned();
    assert!(get("A.test.:80", "/", "").contains(&format!("x#$': {hostile}\r\n")));
    assert!(get("x.a.test", "/p?q", "").contains("Location: https://b.test/%[src]$X'\"/p?q\r\n"));
    let stripped = get("a.test", "/api/a%2Fb/c?q", "x-forwarded-for: 192.0.2.9, 192.0.2.1\r\n");
    assert!(
        ["GET /a%2Fb/c?q ", "x-forwarded-prefix: /api\r", "x-real-ip: 192.0.2.1\r"]
            .iter()
            .all(|it| stripped.contains(it)),
        "{stripped}"
    );
    assert_eq!(
        ["/admin", "/nobody", "/far", "/broken", "/admins"].map(|path| status("a.test", path, "")),
        ["401", "401", "403", "503", "200"]
    );
    assert_eq!(status("a.test", "/admin", "authorization: Basic YSAkYiM6cHc=\r\n"), "200");
    for path in [
        "//admin",
        "/x/../admin",
        "/%61dmin",
        "/admin%2f",
        "/ADMIN",
        "/./admin",
        "/admin;x",
        "/%5cadmin",
        "/x/..;/admin",
        "//x/admin",
        "/\\x/admin",
        "/api//x/admin",
    ] {
        assert_eq!(status("a.test", path, ""), "400", "{path}");
    }
    assert_eq!(
        ["empty.a.test", "b.test", "c.test", "x.y.a.test"].map(|host| status(host, "/", "")),
        ["503", "404", "404", "404"]
    );

    for host in ["a.test:1@b.test", "a.test:443\\admin?"] {
        assert_eq!(status(host, "/", ""), "400", "{host}");
    }
    for (chain, expected) in [("192.0.2.1", "200"), ("192.0.2.1, unknown", "403"), ("192.0.2.1, ?, 127.0.0.1", "403")] {
        assert_eq!(&get("a.test", "/far", &format!("x-forwarded-for: {chain}\r\n"))[9..12], expected, "{chain}");
    }
    for entry in ["[2001:db8::7]:4711", "[2001:db8::7]"] {
        let passed = get("a.test", "/", &format!("x-forwarded-for: 192.0.2.9, {entry}\r\n"));
        assert!(passed.contains("x-real-ip: 2001:db8::7\r"), "{passed}");
    }
    let disguised = "connection: upgrade\r\nupgrade: h2c\r\nx-real_ip: forged\r\nx_forwarded_for: forged\r\n";
    let passed = get("a.test", "/", disguised);
    assert!(passed.contains("GET / ") && !passed.contains("h2c") && !passed.contains("forged"), "{passed}");
    for name in ["Proxy", "HTTP2-Settings", "X.Forwarded.For", "X-Forwarded_Host", "X_Real.IP"] {
        let passed = get("a.test", "/", &format!("{name}: forged\r\nproxy-note: kept\r\n"));
        assert!(passed.contains("proxy-note: kept") && !passed.contains("forged"), "{passed}");
    }

    // If the plan names no hosts, all challenges are skep's.
    for (ordered, expected) in [(None, [true, true]), (Some("c.test"), [false, true]), (Some("a.test"), [true, false])]
    {
        let ordered_hosts = ordered.map(|host: &str| BTreeSet::from([host.to_owned()]));
        let config = EntryConfig { acme_thumbprint: Some("print".to_owned()), ordered_hosts, ..config.clone() };
        haproxy.change(|table| table.set_flags(&config));
        let answers = ["a.test", "c.test"].map(|host| get(host, "/.well-known/acme-challenge/token", ""));
        assert_eq!(answers.map(|answer| answer.ends_with("token.print")), expected, "{ordered:?}");
    }
    haproxy.change(|table| table.turn_away(&super::sites::routes(&sites[..1])));
    assert_eq!(["/", "/api"].map(|path| status("a.test", path, "")), ["200", "307"]);

    let mismatched = Certificate {
        private_key: certificate("", "a.test", 0..9).private_key,
        ..certificate("mismatched", "a.test", 0..9)
    };
    let commands =
        Certificate { chain: "\n\nshutdown frontend entry;\n".to_owned(), ..certificate("commands", "a.test", 0..9) };
    keys.replace(vec![mismatched, commands, certificate("good", "a.test", 0..5)]);
    haproxy.follow_keys(&mut keys, |keys| keys.listings(["a.test"].into_iter(), &BTreeSet::new(), Timestamp(1)));
    assert_eq!(keys.refusals().into_keys().collect::<Vec<_>>(), ["commands", "mismatched"]);
    let hello = Probe {
        path: String::new(),
        address: listeners[1].local_addr().unwrap(),
        scheme: Scheme::Https,
        host: Some("a.test".to_owned()),
        has_long_timeout: false,
    };
    assert!(haproxy.state.fixed.is_some() && hello.run().is_ok());
}

#[test]
fn a_renewal_keeps_its_store_and_only_many_removals_need_a_new_haproxy() {
    let Ok(program) = Program::probe(ProgramFile::find()) else {
        return skep_base::sys::testing::skipped("haproxy");
    };
    // HAProxy shows the name that is in the certificate.
    let version = |number: u64| Certificate {
        hosts: vec!["a.test".to_owned(), "b.test".to_owned()],
        ..certificate(&format!("v{number}"), &format!("v{number}.test"), 0..number + 1)
    };
    let listings = |keys: &Keys, host: &str| keys.listings([host].into_iter(), &BTreeSet::new(), Timestamp(1));
    let config = EntryConfig::default();
    let routes = routes(&[site("a.test", &[])]);
    let mut keys = Keys::default();
    let dir = tempfile::tempdir().unwrap();
    let sockets = log::sockets().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    keys.replace(vec![version(1)]);
    let start = Start {
        fixed: &FixedConfig {
            head: config::head(&config, &routes, &[443], program.capacity, false),
            program: program.file,
        },
        binding: &Binding { dial_from: DialFrom::Host, listeners: Vec::new() },
        table: &Table::new(&routes, &config),
        listings: &listings(&keys, "a.test"),
        keys: &keys,
        log: sockets.each_ref().map(OwnedFd::as_fd),
        listeners: &[listener.as_fd()],
        namespace: None,
    };
    let mut haproxy = Generation::start(dir.path(), 1, &start, 0).unwrap();
    let ask = |haproxy: &Generation, command: &str| haproxy.admin.as_ref().unwrap().ask(command).unwrap();
    let stores = ask(&haproxy, "show ssl cert");
    let mismatched = Certificate { private_key: version(9).private_key, ..version(3) };
    for (certificates, served) in [
        (vec![version(2)], "DNS:v2.test"),
        (vec![version(2), mismatched], "DNS:v2.test"),
        (vec![version(4)], "DNS:v4.test"),
    ] {
        let refusals = certificates.len() - 1;
        keys.replace(certificates);
        haproxy.follow_keys(&mut keys, |keys| listings(keys, "a.test"));
        assert_eq!((ask(&haproxy, "show ssl cert"), keys.refusals().len()), (stores.clone(), refusals));
        let mut names = stores.lines().filter(|line| line.starts_with('/'));
        assert!(names.any(|store| ask(&haproxy, &format!("show ssl cert {store}")).contains(served)), "{served}");
    }
    let hello = Probe {
        path: String::new(),
        address: listener.local_addr().unwrap(),
        scheme: Scheme::Https,
        host: Some("a.test".to_owned()),
        has_long_timeout: false,
    };
    assert!(hello.run().is_ok());

    for host in ["b.test", "a.test"].into_iter().cycle().take(MAX_REMOVALS + 1) {
        assert!(!haproxy.has_leaked());
        haproxy.follow_keys(&mut keys, |keys| listings(keys, host));
    }
    assert!(haproxy.has_leaked() && haproxy.state.fixed.is_some());
}

#[test]
fn haproxy_holds_a_post_until_its_route_has_a_server_or_the_hold_ends() {
    let Ok(program) = Program::probe(ProgramFile::find()) else {
        return skep_base::sys::testing::skipped("haproxy");
    };
    let sites = |ports: &[u16]| {
        let strips = Target::Port { port: 80, scheme: Scheme::Http, strips_path: true };
        routes(&[with(site("a.test/api", ports), |it| it.target = strips), site("b.test", &[])])
    };
    let mut held = sites(&[]);
    held.get_mut("a.test/api").unwrap().is_held = true;
    let config = EntryConfig { trusted_proxies: vec!["127.0.0.1".parse().unwrap()], ..EntryConfig::default() };
    let dir = tempfile::tempdir().unwrap();
    let sockets = log::sockets().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let start = Start {
        fixed: &FixedConfig {
            head: config::head(&config, &held, &[80], program.capacity, false),
            program: program.file,
        },
        binding: &Binding { dial_from: DialFrom::Host, listeners: Vec::new() },
        table: &Table::new(&held, &config),
        listings: &BTreeSet::new(),
        keys: &Keys::default(),
        log: sockets.each_ref().map(OwnedFd::as_fd),
        listeners: &[listener.as_fd()],
        namespace: None,
    };
    let mut haproxy = Generation::start(dir.path(), 1, &start, 0).unwrap();
    held.get_mut("b.test").unwrap().is_held = true;
    haproxy.change(|table| table.follow(&held));
    let clients = ["a.test", "b.test"].map(|host| {
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let headers = "x-forwarded-proto: https\r\nconnection: close\r\ncontent-length: 5";
        stream.write_all(format!("POST /api/x HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n\r\norder").as_bytes()).unwrap();
        stream.set_read_timeout(Some(Duration::from_millis(400))).unwrap();
        assert!(stream.read(&mut [0]).is_err(), "{host} has answered");
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream
    });

    // A generation that has a successor must still pass its requests on.
    haproxy.stop_accepting();
    haproxy.change(|table| table.follow(&sites(&[serve(echo).port()])));
    assert!(haproxy.admin.is_some() && !haproxy.is_holding());
    haproxy.retire(0);
    let [passed, refused] = clients.map(|stream| std::io::read_to_string(stream).unwrap());
    assert!(passed.contains("POST /x ") && passed.ends_with("order"), "{passed}");
    assert!(refused.starts_with("HTTP/1.1 503"), "{refused}");
}

#[test]
fn a_task_is_busy_until_the_requests_that_have_waited_for_it_are_answered() {
    let mut table = table(&[site("a.test", &[1])]);
    let mut held = routes(&[site("a.test", &[])]);
    held.get_mut("a.test").unwrap().is_held = true;
    table.follow(&held);
    assert!(table.is_beginning_hold());
    assert_eq!(table.follow(&held), ["set server b0/s0 state maint"]);
    table.follow(&routes(&[site("a.test", &[2])]));
    table.follow(&routes(&[site("a.test", &[])]));
    let draining: Vec<_> = table.draining().collect();
    assert_eq!(draining, [((0, 0), server(1)), ((0, 1), server(2)), ((9, 0), server(2))]);
    for (position, _) in draining {
        table.release(position);
    }
    assert_eq!(table.servers().count(), 0);
}
