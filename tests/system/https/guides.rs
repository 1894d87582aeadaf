//! The guides to proxies and to logins, run from their own text. nginx is real, and `guides.py` stands in for the images.

use super::requests::Curl;
use crate::frame::{Host, Lan};
use crate::page::follow_on;

#[test]
#[ignore = "slow"]
fn the_guide_to_proxies_leads_to_a_site_with_uploads_streams_and_large_cookies() {
    let Some(lan) = Lan::start_with(&["haproxy", "nginx", "openssl", "python3"]) else { return };
    let m = start_node(&lan);
    let front = lan.host("front");
    m.write("ips-v4", "198.51.100.0/24\n203.0.113.0/24");
    m.write("ips-v6", "2001:db8::/32");
    m.sh(MAKE_ORIGIN_CERTIFICATE).ok();
    let address = front.address.to_string();
    let directory = format!("{}/", m.path().display());
    let certificate = format!("{directory}origin");
    let stand_ins = [
        ("tls=front nginx", "tls=front host /run/stand-in"),
        ("example.com", "example.lan"),
        ("10.90.0.100", address.as_str()),
        ("https://www.cloudflare.com", "file://$PWD"),
        ("/etc/ssl/shop", certificate.as_str()),
    ];
    let (set_up, diagnosis) = PROXIES.split_once("## Too many redirects").unwrap();
    follow_on(&m, set_up, &stand_ins);
    front.write("nginx.conf", format!("{NGINX} http {{ access_log off; include {directory}skep.conf; }}"));
    front.spawn("nginx", "nginx -e stderr -p $PWD -c nginx.conf");

    let visitor = &lan.outside;
    let curl = format!("curl -fsS --cacert {directory}cdn.pem --connect-to ::{address}: https://shop.example.lan");
    let page = visitor.until(&format!("{curl} -H 'X-Forwarded-Host: forged' -H 'Forwarded: for=forged'"));
    assert!(page.contains(&format!("x-forwarded-for: {}", visitor.address)) && !page.contains("forged"), "{page}");
    assert_eq!(visitor.sh(&format!("head -c 2000000 /dev/zero | {curl} --data-binary @-")).ok(), "2000000");
    assert_eq!(visitor.sh(&format!("{curl}/large-head -H 'Cookie: a={}'", "c".repeat(20_000))).ok(), "signed in");
    visitor.until_eq("first event", || visitor.sh(&format!("{curl}/unfinished -N -m 2")).stdout);

    // The proxy gets the origin certificate, and a later site without a proxy does not.
    let direct = format!("curl -sS --cacert {directory}cdn.pem --connect-to ::{}:", m.address);
    front.until(&format!("{direct} -f https://shop.example.lan"));
    m.skep("service update -q --route-add files.example.lan:80 shop").ok();
    visitor.until(&format!("{} -f https://files.example.lan", Curl::new(&lan, &m).command));

    m.skep("service update -q --route-rm shop.example.lan --route-add shop.example.lan:80 shop").ok();
    m.skep("https enable --unset trusted-proxy").ok();
    visitor.until(&format!("{curl} -L 2>&1 | grep 'redirects followed'"));
    follow_on(&m, diagnosis, &stand_ins);
}

#[test]
#[ignore = "slow"]
fn each_route_of_the_guide_to_logins_admits_only_a_user() {
    let Some(lan) = Lan::start_with(&["haproxy", "python3"]) else { return };
    let m = start_node(&lan);
    m.until("skep https enable");
    m.write("oauth2.env", "");
    let page = LOGINS.replace("example.com", "example.lan");
    let image = "host\n    entrypoint: /run/stand-in";
    let stand_ins = [
        ("quay.io/oauth2-proxy/oauth2-proxy:v7.15.1", image),
        ("registry.example.lan/wiki", image),
        ("curl ", "skep cert root >root.pem; curl -sS --cacert root.pem --connect-to ::127.0.0.1: "),
    ];
    let (set_up, outage) = page.split_once("## When the login service is down").unwrap();
    follow_on(&m, set_up, &stand_ins);
    let curl = Curl::new(&lan, &m);
    let check_login = |header: &str| {
        lan.outside.until(&format!("{} -b session=ann https://wiki.example.lan | grep '{header}: ann'", curl.command));
        assert_eq!(curl.status("https://wiki.example.lan"), "401");
    };
    check_login("x-auth-request-user");
    m.skep("service scale -q wiki_login=0").ok();
    follow_on(&m, outage, &stand_ins);

    // The other sections show only the labels of a service.
    let parts: Vec<&str> = page.split("```yaml\n").filter_map(|rest| rest.split("```").next()).skip(2).collect();
    let [authelia, behind_authelia, authentik, behind_authentik, hooks] = parts[..] else { panic!("{parts:?}") };
    let deploy = |stack: &str, service: &str, labels: &str| {
        m.write("compose.yaml", format!("name: {stack}\nservices:\n  {service}:\n    image: {image}\n{labels}"));
        m.skep("up -q --yes").ok();
    };
    for (service, own_labels, site_labels, header) in [
        ("authelia", authelia, behind_authelia, "remote-user"),
        ("server", authentik, behind_authentik, "x-authentik-username"),
    ] {
        m.skep("stack rm wiki").ok();
        deploy("sso", service, own_labels);
        deploy("wiki", "web", &format!("{site_labels}{hooks}"));
        check_login(header);
        let open = curl.get(&format!("-H '{header}: forged' https://wiki.example.lan/hooks"));
        assert!(open.starts_with("the page") && !open.contains("forged"), "{open}");
        m.skep("stack rm sso").ok();
    }
}

fn start_node(lan: &Lan) -> Host {
    let m = lan.host("m");
    m.write("stand-in", format!("#!/usr/bin/python3\n{}", include_str!("guides.py")));
    m.sh("install stand-in /run/stand-in").ok();
    m.start_node("");
    m
}

const PROXIES: &str = include_str!("../../../docs/guides/behind-a-proxy.md");
const LOGINS: &str = include_str!("../../../docs/guides/login.md");
const NGINX: &str = "daemon off; master_process off; pid front.pid; events {}";
const MAKE_ORIGIN_CERTIFICATE: &str = "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    $new -subj /CN=cdn -keyout cdn.key -out cdn.pem
    $new -subj /CN=origin -keyout origin.key -out origin.pem -CA cdn.pem -CAkey cdn.key \
        -addext 'subjectAltName=DNS:*.example.lan' -addext basicConstraints=CA:FALSE";
