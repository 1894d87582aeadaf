//! Sites behind a real nginx, which ends TLS and redirects port 80. It runs on the outside host, and the visitor on `h3`.

use serde_json::{Value, json};

use super::{A_DAY, START_FIRST, Site, three_managers};
use crate::frame::WebApp;
use crate::needs;

#[test]
#[ignore = "slow"]
fn behind_nginx_a_site_works_its_status_is_clean_and_tasks_see_the_client() {
    let Some(swarm) = needs::tool("nginx").then(three_managers).flatten() else { return };
    let Some(site) = Site::enable(&swarm, A_DAY) else { return };
    let m = site.manager();
    let visitor = &swarm.hosts[2];
    let front = site.outside().address;
    start_nginx(&site);
    let to_nginx = format!("--connect-to :80:{front}:8080 --connect-to :443:{front}:8443");
    let curl = |flags: &str| visitor.sh(&format!("curl -sSkm 20 {to_nginx} {flags}"));
    let status_of = |flags: &str| curl(&format!("-o /dev/null -w '%{{http_code}}' {flags}")).stdout;
    let findings = || m.skep("status --json").json()["findings"].clone();
    let causes = || -> Vec<Value> {
        let all = findings();
        all.as_array().unwrap().iter().map(|finding| json!([finding["cause"], finding["impact"]])).collect()
    };

    // Without any setting, the site loops, and skep says what to type.
    m.skep(&format!("service create -q --name shop --route shop.lan:80 {START_FIRST} {}", WebApp::process())).ok();
    m.until("skep https status");
    assert_eq!(curl("-L --max-redirs 20 https://shop.lan/").code, Some(TOO_MANY_REDIRECTS));
    m.until_eq(vec![json!(["proxy-stuck", "notice"])], causes);
    let advice = format!("https enable --trusted-proxy-add {front}");
    assert!(findings()[0]["hint"].as_str().unwrap().contains(&advice), "{}", findings());

    // With tls=front and no trusted proxy, it is down.
    let updated = m.skep("service update -q --route-rm shop.lan --route-add host=shop.test,port=80,tls=front shop");
    updated.refused(7, &["no proxy is trusted", "the change stays"]);
    m.until_eq(vec![json!(["no-trusted-proxy", "down"])], causes);
    visitor.until_eq("403", || status_of("https://shop.test/"));

    m.skep(&format!("{advice} --idle-timeout 65s --default-certificate self-signed")).ok();
    let echo = curl("-L -H 'X-Forwarded-For: 192.0.2.1' http://shop.test/echo").ok().to_lowercase();
    assert!(echo.contains(&format!("x-forwarded-for: {}", visitor.address)), "{echo}");
    assert!(echo.contains("x-forwarded-proto: https") && !echo.contains("192.0.2.1"), "{echo}");
    for path in ["without-scheme/echo", "encrypted/echo"] {
        assert!(curl(&format!("https://shop.test/{path}")).ok().contains("x-forwarded-proto: https"), "{path}");
    }
    assert_eq!(status_of("https://shop.test/plain/"), "308");

    let said = m.skep("service update --force shop 2>&1").ok();
    assert!(said.ends_with("https://shop.test is served") && !said.contains("warning"), "{said}");
    assert_eq!(m.skep("https status --json").json()["problems"], json!([]));
    m.until_eq(json!([]), findings);
    assert!(!m.skep("cert ls").ok().contains("shop.test"));

    // A client that bypasses nginx gets nothing, whatever it claims.
    for url in ["http://shop.test/", "https://shop.test/"] {
        let claims = format!("-H 'X-Forwarded-Proto: https' -H 'X-Forwarded-For: {front}'");
        let answer = visitor.sh(&format!("curl -sSkm 20 --connect-to ::{}: {claims} {url}", m.address)).ok();
        assert!(answer.starts_with("403 Forbidden"), "{url}: {answer}");
    }

    // The default certificate can be that of a site.
    m.skep("service update -q --route-add other.lan:80 shop").ok();
    m.skep("https enable --default-certificate other.lan").ok();
    visitor.until(&format!("openssl s_client -noservername -connect {}:443 </dev/null | grep other.lan", m.address));
}

fn start_nginx(site: &Site<'_>) {
    let outside = site.outside();
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout front.key";
    outside.sh(&format!("openssl req -x509 {key} -subj /CN=front -out front.pem")).ok();
    outside.write("nginx.conf", NGINX.replace("ENTRY", &site.manager().address.to_string()));
    outside.spawn("nginx", "nginx -e stderr -p $PWD -c nginx.conf");
    outside.until("curl -s http://127.0.0.1:8080/");
}

/// An exit code of curl.
const TOO_MANY_REDIRECTS: i32 = 47;

/// Port 80 of the outside host is taken, so nginx listens on other ports.
///
/// nginx sends no SNI to `https://ENTRY`, and a location that sets a header inherits none.
const NGINX: &str = "
daemon off;
master_process off;
pid front.pid;
events {}
http {
    access_log off;
    server {
        listen 8080;
        return 301 https://$host$request_uri;
    }
    server {
        listen 8443 ssl;
        ssl_certificate front.pem;
        ssl_certificate_key front.key;
        proxy_set_header Host $host;
        proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
        proxy_set_header X-Forwarded-Proto $scheme;
        location / { proxy_pass http://ENTRY; }
        location /encrypted/ { proxy_pass https://ENTRY; }
        location /without-scheme/ { proxy_pass http://ENTRY; proxy_set_header Host $host; }
        location /plain/ { proxy_pass http://ENTRY; proxy_set_header Host $host; proxy_set_header X-Forwarded-Proto http; }
    }
}
";
