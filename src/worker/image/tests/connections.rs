//! Certificates, proxies, and the order of addresses.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use serde_json::json;

use super::mock::Mock;
use super::{Node, assert_fails};
use skep_base::outbound::dial::alternate;
use skep_base::outbound::proxy::Proxies;
use skep_base::outbound::tls::provider;

/// A registry with a certificate like that of `openssl req -x509`, which is marked as a CA. Also returns its PEM.
fn self_signed(name: &str, last_year: i32) -> (Mock, String) {
    let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
    let key = KeyPair::generate().unwrap();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    let certificate = parameters.self_signed(&key).unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(provider().into()).with_safe_default_protocol_versions();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let tls = tls.unwrap().with_no_client_auth().with_single_cert(vec![certificate.der().clone()], key).unwrap();
    (Mock::with_tls(Some(tls), |_, reply| reply), certificate.pem())
}

#[test]
fn a_self_signed_certificate_in_certs_d_is_accepted_for_its_names_and_dates() {
    let check = |name, last_year, other: Option<String>| {
        let (registry, own) = self_signed(name, last_year);
        let node = Node::new();
        node.configure(&format!("certs.d/{}/ca.crt", registry.host), other.unwrap_or(own));
        node.pull(&registry.push("1", &[b"a"]))
    };
    check("127.0.0.1", 3000, None).unwrap();
    assert_fails(check("other.test", 3000, None), &["not valid for name"]);
    assert_fails(check("127.0.0.1", 2000, None), &["Expired"]);
    assert_fails(check("127.0.0.1", 3000, Some(self_signed("127.0.0.1", 3000).1)), &["if it is self-signed", "ca.crt"]);
}

#[test]
fn the_exceptions_from_a_proxy_follow_the_rules_of_go() {
    let is_direct = |exceptions: &str, host: &str| {
        let proxies = json!({ "https-proxy": "proxy.test:3128", "no-proxy": exceptions });
        serde_json::from_value::<Proxies>(proxies).unwrap().choose(host, false).unwrap().is_none()
    };
    for (exceptions, direct, proxied) in [
        ("a.test, Corp.test", "registry.corp.test:5000", "notcorp.test"),
        ("corp.test", "CORP.test", "corp.test.example"),
        (".corp.test", "a.corp.test", "corp.test"),
        ("*.corp.test", "a.corp.test", "corp.test"),
        ("r.test:443", "r.test", "r.test:5000"),
        ("10.0.0.0/8", "10.90.0.1:5000", "11.0.0.1"),
        ("10.0.0.1:5000", "10.0.0.1:5000", "10.0.0.1"),
        ("2001:db8::1", "[2001:db8:0::1]:5000", "[2001:db8::2]"),
        ("192.168.*", "192.168.1.1", "192.0.2.1"),
        (",", "localhost:5000", "r.test"),
    ] {
        assert!(is_direct(exceptions, direct) && !is_direct(exceptions, proxied), "{exceptions}");
    }
    assert!(is_direct("*", "r.test"));
}

#[test]
fn a_malformed_proxy_is_refused_and_not_quoted() {
    for url in ["ftp://me:hunter2@p.test", "http://me:hunter2/x@p.test", "http://me:hunter2@", "socks4://p.test"] {
        let proxies: Proxies = serde_json::from_value(json!({ "https-proxy": url })).unwrap();
        let error = proxies.choose("r.test", false).unwrap_err().to_string();
        assert!(error.contains("HTTPS_PROXY") && !error.contains("hunter2"), "{error}");
    }
}

/// Leads every connection to `target`. `script` is how many bytes it reads before each answer. Reports what it has read.
fn proxy(target: &str, script: Vec<(usize, &'static [u8])>) -> (String, Receiver<Vec<u8>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = target.to_owned();
    let (sender, heard) = channel();
    let address = listener.local_addr().unwrap().to_string();
    let serve = move |mut client: TcpStream| {
        let mut all = Vec::new();
        for (length, answer) in &script {
            let end = all.len() + length;
            while all.len() < end && !all.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                client.read_exact(&mut byte)?;
                all.extend(byte);
            }
            client.write_all(answer)?;
        }
        let server = TcpStream::connect(&target)?;
        for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
            thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(std::net::Shutdown::Write)));
        }
        sender.send(all).map_err(io::Error::other)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let _ = serve(client);
        }
    });
    (address, heard)
}

#[test]
fn a_pull_goes_through_the_proxy_of_daemon_json_and_an_error_names_it() {
    let (registry, certificate) = self_signed("registry.test", 3000);
    registry.push("1", &[b"a"]);
    let check = |scheme: &str, script| {
        let (address, heard) = proxy(&registry.host, script);
        let node = Node::new();
        node.configure("certs.d/registry.test/ca.crt", &certificate);
        node.configure(
            "daemon.json",
            json!({ "proxies": { "https-proxy": format!("{scheme}://me:p%40ss@{address}") } }),
        );
        node.pull("registry.test/app:1").map(|_| heard.recv().unwrap())
    };
    let heard = check("http", vec![(1000, b"HTTP/1.1 200 OK\r\n\r\n")]).unwrap();
    assert!(heard.starts_with(b"CONNECT registry.test:443 "));
    let heard = check("socks5", vec![(4, &[5, 2]), (9, &[1, 0]), (20, &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])]).unwrap();
    assert_eq!(heard, b"\x05\x02\0\x02\x01\x02me\x04p@ss\x05\x01\0\x03\x0dregistry.test\x01\xbb");
    let way = "registry.test through the proxy 127.0.0.1:";
    assert_fails(check("http", vec![(1000, b"HTTP/1.1 407 No\r\n\r\n")]), &[way, "407"]);
    assert_fails(check("socks5", vec![(4, &[5, 2]), (9, &[1, 1])]), &[way, "refuses the login"]);
}

#[test]
fn the_families_of_addresses_take_turns() {
    let addresses = ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"].map(|it| it.parse().unwrap());
    assert_eq!(alternate(addresses.into()).map(|it| it.port()).collect::<Vec<_>>(), [1, 4, 2, 3]);
}
