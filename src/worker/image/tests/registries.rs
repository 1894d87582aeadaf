//! Logins, TLS, redirects, mirrors and look-ups.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use serde_json::json;

use super::mock::{Mock, Reply, Request};
use super::{Node, assert_fails};
use skep_base::image::credentials::stored_registry_auth;
use skep_base::image::digest::Digest;
use skep_base::image::login::Login;
use skep_base::image::platform::Platform;
use skep_base::image::settings::PullSettings;
use skep_base::image::source::Source;
use skep_base::outbound::tls::provider;
use skep_base::types::base64;
use skep_base::types::object::Sensitive;

fn basic() -> String {
    format!("Basic {}", base64::encode(b"me:hunter2"))
}

/// Each token is good for two requests.
fn with_tokens() -> impl Fn(&Request, Reply) -> Reply {
    let served = AtomicUsize::new(0);
    move |request, reply| {
        let token = format!("t{}", served.load(SeqCst) / 2);
        let sent = request.header("authorization");
        match request.path.starts_with("/token") {
            true if sent == basic() => Reply::new(200, json!({ "token": token })),
            true if request.body.contains("refresh_token=mine") => Reply::new(200, json!({ "access_token": token })),
            true => Reply::new(401, json!({ "details": format!("wrong: {sent} sesame") })),
            false if sent == format!("Bearer {token}") => {
                served.fetch_add(1, SeqCst);
                reply
            }
            false => Reply::new(401, "").with("WWW-Authenticate", r#"Bearer realm="/token",service="s""#),
        }
    }
}

#[test]
fn a_token_is_fetched_with_a_password_or_an_identity_token_and_renewed() {
    for login in [json!({ "username": "me", "password": "hunter2" }), json!({ "identitytoken": "mine" })] {
        let registry = Mock::new(with_tokens());
        Node::new().pull_as(&registry.push("1", &[b"a"]), login).unwrap();
        let asked = registry.requests("/token");
        assert_eq!(asked.len(), 2);
        assert!(format!("{}{}", asked[0].path, asked[0].body).contains("service=s&scope=repository%3Aapp%3Apull"));
    }
}

#[test]
fn a_refusal_says_what_to_do_and_quotes_no_secret() {
    let registry = Mock::new(with_tokens());
    let node = Node::new();
    let name = registry.push("1", &[]);
    assert_fails(node.pull(&name), &["Unauthorized", "--with-registry-auth"]);
    let wrong = json!({ "username": "me", "password": "sesame" });
    assert_fails(node.pull_as(&name, wrong), &["Unauthorized", "(wrong: Basic *** ***)"]);
    node.configure("config.json", json!({ "credsStore": "skep-test-missing" }));
    assert_fails(node.pull(&name), &["Unauthorized", "docker-credential-skep-test-missing cannot start"]);
}

#[test]
fn without_a_login_in_the_spec_that_of_the_node_is_used() {
    let registry = Mock::new(|request, reply| match request.header("authorization") == basic() {
        true => reply,
        false => Reply::new(401, "").with("WWW-Authenticate", "Basic realm=r"),
    });
    let name = registry.push("1", &[b"a"]);
    let node = Node::new();
    let auths = json!({ format!("https://{}/v1/", registry.host): { "auth": base64::encode(b"me:hunter2") } });
    node.configure("config.json", json!({ "auths": auths }));
    node.pull_as(&name, json!({})).unwrap();
    let stored = |name| stored_registry_auth(&node.store.settings.dirs[0], name).unwrap();
    assert_eq!(Login::from_spec(&stored(&name).unwrap(), &registry.host).unwrap().unwrap().password, "hunter2");
    assert!(stored("other.test/app").is_none());
}

#[test]
fn after_a_refused_login_that_of_the_node_is_tried_and_then_none() {
    let expired = json!({ "username": "me", "password": "expired" });
    for (accepted, node_login) in [(basic(), "me:hunter2"), (String::new(), "me:stale")] {
        let registry = Mock::new(move |request, reply| {
            match (request.path.starts_with("/token"), request.header("authorization")) {
                (true, sent) if sent == accepted => Reply::new(200, json!({ "token": "good" })),
                (true, _) => Reply::new(403, ""),
                (false, "Bearer good") => reply,
                (false, _) => Reply::new(401, "").with("WWW-Authenticate", r#"Bearer realm="/token""#),
            }
        });
        let node = Node::new();
        let auths = json!({ registry.host.clone(): { "auth": base64::encode(node_login.as_bytes()) } });
        node.configure("config.json", json!({ "auths": auths }));
        node.pull_as(&registry.push("1", &[b"a", b"b"]), expired.clone()).unwrap();
        assert!(registry.requests("/token").len() <= 3, "no login is tried twice");
    }
}

#[test]
fn a_redirect_keeps_the_login_only_on_the_same_server() {
    let storage = Mock::plain();
    storage.push("1", &[b"a"]);
    let target = storage.host.clone();
    let registry = Mock::new(move |request, reply| match &request.path {
        _ if request.header("authorization") != basic() => Reply::new(401, "").with("WWW-Authenticate", "Basic"),
        path if path.contains("blobs") => Reply::new(307, "").with("Location", format!("http://{target}{path}")),
        path if path.ends_with("/loop") => Reply::new(302, "").with("Location", "loop"),
        path if !path.ends_with("?moved") => Reply::new(302, "").with("Location", format!("{path}?moved")),
        _ => reply,
    });
    let login = json!({ "username": "me", "password": "hunter2" });
    Node::new().pull_as(&registry.push("1", &[b"a"]), login.clone()).unwrap();
    assert_eq!(storage.requests("").iter().map(|it| it.header("authorization")).collect::<Vec<_>>(), ["", ""]);
    assert_fails(Node::new().pull_as(&registry.push("loop", &[]), login), &["redirects more than"]);
}

#[test]
fn a_registry_behind_a_redirect_gets_an_anonymous_token_and_no_login() {
    let other = Mock::new(|request, reply| match (&*request.path, request.header("authorization")) {
        (path, _) if path.starts_with("/token") => Reply::new(200, json!({ "token": "anyone" })),
        (path, "Bearer anyone") if !path.ends_with("/private") => reply,
        _ => Reply::new(401, "").with("WWW-Authenticate", r#"Bearer realm="/token", Basic"#),
    });
    other.push("1", &[b"a"]);
    let target = other.host.clone();
    let registry = Mock::new(move |request, _| match request.header("authorization") == basic() {
        true => {
            Reply::new(307, "").with("Location", format!("http://{target}{}", request.path.replace("alias", "app")))
        }
        false => Reply::new(401, "").with("WWW-Authenticate", "Basic"),
    });
    let login = json!({ "username": "me", "password": "hunter2" });
    let pull = |tag| Node::new().pull_as(&format!("{}/alias:{tag}", registry.host), login.clone());
    pull("1").unwrap();
    assert_eq!(
        other.requests("/token").into_iter().map(|it| it.path).collect::<Vec<_>>(),
        ["/token?scope=repository%3Aapp%3Apull"]
    );
    assert_fails(pull("private"), &["Unauthorized", &format!("redirects to {}", other.host)]);
    assert!(other.requests("").iter().all(|it| ["", "Bearer anyone"].contains(&it.header("authorization"))));
}

#[test]
fn a_login_goes_only_to_the_registry_that_it_is_for() {
    let registry = Mock::new(with_tokens());
    let login = |address: &str| json!({ "username": "me", "password": "hunter2", "serveraddress": address });
    let name = registry.push("1", &[]);
    assert_fails(Node::new().pull_as(&name, login("other.test")), &["Unauthorized", "--with-registry-auth"]);
    assert!(registry.requests("").iter().all(|it| it.header("authorization").is_empty()));
    Node::new().pull_as(&name, login(&format!("https://{}/v1/", registry.host))).unwrap();
}

#[test]
fn the_login_with_the_longest_matching_path_is_chosen() {
    let keys = ["https://r.test/v1/", "r.test/a", "r.test/b", "r.test/b/c", "other.test/d"];
    let logins = keys.map(|key| (key, json!({ "username": key, "password": "p" })));
    let auths: serde_json::Value = logins.into_iter().collect();
    let node = Node::new();
    node.configure("config.json", json!({ "auths": auths }));
    let user =
        |repository| Login::from_node(&node.store.settings, "r.test", repository, None).unwrap().unwrap().username;
    assert_eq!(["b/app", "b/c", "b/cd", "ab", "d"].map(user), [2, 3, 2, 0, 0].map(|index| keys[index]));
}

#[test]
fn a_private_ca_and_a_client_certificate_come_from_certs_d() {
    let authority = |name: &str| {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.distinguished_name.push(DnType::CommonName, name);
        CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
    };
    let ca = authority("ca");
    let key = KeyPair::generate().unwrap();
    let plain = Mock::plain();
    let leaf = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &ca).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(ca.der().clone()).unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider().into()).build().unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(provider())).with_safe_default_protocol_versions();
    let tls = tls.unwrap().with_client_cert_verifier(clients);
    let tls = tls.with_single_cert(vec![leaf.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into())).unwrap();
    let challenge = format!("Bearer realm=\"http://{}/token\"", plain.host);
    let registry = Mock::with_tls(Some(tls), move |request, reply| match request.path.ends_with("/plain") {
        true => Reply::new(401, "").with("WWW-Authenticate", &challenge),
        false => reply,
    });
    let name = registry.push("1", &[b"a"]);
    let node = Node::new();
    let install = |file: &str, pem: String| node.configure(&format!("certs.d/{}/{file}", registry.host), pem);
    install("ca.crt", authority("other").pem());
    assert_fails(node.pull(&name), &["Unreachable", "unknown CA", "ca.crt"]);
    install("ca.crt", ca.pem());
    assert_fails(node.pull(&name), &["Unreachable"]);
    install("client.cert", leaf.pem());
    install("client.key", KeyPair::generate().unwrap().serialize_pem());
    assert_fails(node.pull(&name), &["no usable key"]);
    install("client.key", key.serialize_pem());
    node.pull(&name).unwrap();
    assert_fails(node.pull_as(&registry.push("plain", &[]), json!({ "password": "p" })), &["plain HTTP"]);
    assert!(plain.requests("").is_empty());
    install("ca.crt", authority("other").pem());
    node.configure("daemon.json", json!({ "insecure-registries": [registry.host] }));
    node.pull(&name).unwrap();
}

#[test]
fn the_token_server_of_an_insecure_registry_must_have_a_good_certificate() {
    let key = KeyPair::generate().unwrap();
    let sign = |key: &KeyPair| CertificateParams::new(["localhost".to_owned()]).unwrap().self_signed(key).unwrap();
    let own = sign(&key);
    let other = sign(&KeyPair::generate().unwrap());
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(provider())).with_safe_default_protocol_versions();
    let tls = tls.unwrap().with_no_client_auth();
    let tls = tls.with_single_cert(vec![own.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into())).unwrap();
    let tokens = Mock::with_tls(Some(tls), |_, _| Reply::new(200, json!({ "token": "t" })));
    let host = tokens.host.replace("127.0.0.1", "localhost");
    let challenge = format!("Bearer realm=\"https://{host}/token\"");
    let registry = Mock::new(move |request, reply| match request.header("authorization") {
        "Bearer t" => reply,
        _ => Reply::new(401, "").with("WWW-Authenticate", &challenge),
    });
    let name = registry.push("1", &[]);
    let node = Node::new();
    let pull = || node.pull_as(&name, json!({ "username": "me", "password": "hunter2" }));
    // With a CA, a host on the loopback is no longer insecure.
    node.configure(&format!("certs.d/{host}/ca.crt"), other.pem());
    assert_fails(pull(), &[&format!("cannot reach {host}"), "certificate"]);
    assert!(tokens.requests("").is_empty());
    node.configure(&format!("certs.d/{host}/ca.crt"), own.pem());
    pull().unwrap();
    node.configure(&format!("certs.d/{host}/ca.crt"), other.pem());
    node.configure("daemon.json", json!({ "insecure-registries": [host] }));
    pull().unwrap();
}

#[test]
fn the_settings_of_docker_are_read() {
    let node = Node::new();
    let file = json!({ "registry-mirrors": ["https://m.test/hub/"], "insecure-registries": ["192.0.2.0/24"] });
    node.configure("daemon.json", file);
    let settings = PullSettings::read(&node.store.settings).unwrap();
    let bases = |registry| settings.endpoints(registry).into_iter().map(|it| it.base).collect::<Vec<_>>().join(" ");
    assert_eq!([bases("docker.io"), bases("r.test")], ["m.test/hub registry-1.docker.io", "r.test"]);
    assert_eq!(["192.0.2.7:5000", "[::1]:1", "198.51.100.1"].map(|it| settings.is_insecure(it)), [true, true, false]);
    node.configure("registries.json", "{,");
    assert_fails(PullSettings::read(&node.store.settings), &["registries.json is malformed at line 1"]);
}

#[test]
fn a_mirror_is_asked_first_and_gets_no_password() {
    let registry = Mock::plain();
    let mirror = Mock::plain();
    let locked = Mock::new(with_tokens());
    let node = Node::new();
    let urls = [&locked, &mirror].map(|it| format!("http://{}", it.host));
    node.configure("registries.json", json!({ "mirrors": { &registry.host: urls } }));
    mirror.push("1", &[b"a"]);
    node.pull_as(&registry.push("1", &[b"a"]), json!({ "username": "me", "password": "hunter2" })).unwrap();
    assert!(registry.requests("").is_empty());
    assert_eq!(locked.requests("/token")[0].header("authorization"), "");
    node.pull(&registry.push("2", &[b"b"])).unwrap();
}

#[test]
fn a_busy_registry_is_asked_again_unless_it_wants_a_long_pause() {
    let count = AtomicUsize::new(0);
    let registry = Mock::new(move |request, reply| match count.fetch_add(1, SeqCst) {
        _ if request.path.ends_with("/limited") => Reply::new(429, "").with("Retry-After", 3600),
        0 => Reply::new(429, "").with("Retry-After", 0),
        1 => Reply::new(503, ""),
        _ => reply,
    });
    Node::new().pull(&registry.push("1", &[b"a"])).unwrap();
    assert_fails(Node::new().pull(&registry.push("limited", &[])), &["Unreachable", "limits the rate"]);
    assert_eq!(registry.requests("/limited").len(), 1);
}

#[test]
fn every_request_is_repeated_after_a_cut_connection_or_a_busy_answer() {
    let failures: [fn(Reply) -> Reply; 3] =
        [|it| Reply { is_dropped: true, ..it }, |it| Reply { cut: Some(1), ..it }, |_| Reply::new(503, "")];
    for fail in failures {
        let seen = std::sync::Mutex::new(std::collections::BTreeSet::new());
        let registry = Mock::new(move |request, reply| {
            let reply = match (request.path.starts_with("/token"), request.header("authorization")) {
                (true, _) => Reply::new(200, json!({ "token": "t" })),
                (_, "") => return Reply::new(401, "").with("WWW-Authenticate", r#"Bearer realm="/token""#),
                _ => reply,
            };
            if seen.lock().unwrap().insert(request.path.clone()) { fail(reply) } else { reply }
        });
        Node::new().pull(&registry.push("1", &[b"layer"])).unwrap();
    }
    let dead = Mock::new(|_, reply| Reply { is_dropped: true, ..reply });
    assert_fails(Node::new().pull(&dead.push("1", &[])), &["Unreachable", "the connection was cut"]);
}

#[test]
fn a_pull_that_fails_again_and_again_fetches_its_manifest_once() {
    let registry = Mock::plain();
    let node = Node::new();
    let mut foreign = registry.put("", b"{}");
    foreign["platform"] = json!({ "os": "linux", "architecture": "other" });
    let mut broken = registry.image(&[b"a"]);
    broken["layers"] = json!([]);
    let name = format!("{}/app:1", registry.host);
    let gets = || registry.requests("manifests").iter().filter(|it| it.method == "GET").count();
    for (count, manifest, why) in [
        (1, json!({ "schemaVersion": 2, "manifests": [foreign] }), "not built for"),
        (2, json!({ "schemaVersion": 1 }), "schema 1"),
        (3, broken, "0 layers"),
    ] {
        registry.put("manifests/1", manifest.to_string().as_bytes());
        for _ in 0..3 {
            assert_fails(node.pull(&name), &[why]);
        }
        assert_eq!(gets(), count);
    }
    node.pull(&registry.push("1", &[b"a"])).unwrap();
}

#[test]
fn an_error_names_the_mirror_that_has_failed() {
    let registry = Mock::plain();
    let mirror = Mock::new(|_, _| Reply::new(502, ""));
    let node = Node::new();
    node.configure("registries.json", json!({ "mirrors": { &registry.host: [format!("http://{}", mirror.host)] } }));
    let words = [&format!("the mirror {} has failed", mirror.host), "502", &format!("{} has no", registry.host)];
    assert_fails(node.pull(&format!("{}/app", registry.host)), &words);
}

#[test]
fn an_image_that_was_pulled_with_a_digest_can_stand_in_for_its_tag() {
    let registry = Mock::plain();
    let node = Node::new();
    let name = registry.push("1", &[b"a"]);
    let pinned = node.pull(&format!("{name}@{}", Digest::of(registry.image(&[b"a"]).to_string().as_bytes()))).unwrap();
    let node = node.restart();
    assert_eq!((node.store.find_substitute(&name).unwrap().id.clone(), pinned.names.len()), (pinned.id.clone(), 1));
    assert!(node.store.find(&name).is_none() && node.store.find_substitute(&format!("{name}0")).is_none());
    let newer = node.pull(&registry.push("1", &[b"b"])).unwrap();
    assert_eq!(node.store.find_substitute(&name).unwrap().id, newer.id);
}

#[test]
fn a_tag_is_resolved_by_head_and_a_silent_registry_is_given_up() {
    let registry = Mock::plain();
    let node = Node::new();
    let source = |name: &str, ms| {
        Source::within(&node.store.settings, name, &Sensitive::default(), Duration::from_millis(ms)).unwrap()
    };
    let name = registry.push("1", &[]);
    let digest = Digest::of(registry.image(&[]).to_string().as_bytes());
    assert_eq!(source(&name, 60_000).resolve_digest().unwrap(), digest);
    assert_eq!(registry.requests("").into_iter().map(|it| it.method).collect::<Vec<_>>(), ["HEAD"]);
    let resolved = source(&name, 60_000).resolve().unwrap();
    assert_eq!((resolved.digest, resolved.platforms), (digest, vec![Platform::own()]));
    assert_fails(source(&format!("{name}0"), 60_000).resolve_digest(), &["NotFound"]);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let name = format!("{}/app", silent.local_addr().unwrap());
    assert_fails(source(&name, 100).resolve_digest(), &["Unreachable", "in time"]);
}
