//! A login in front of a site, and compression, on one host with the private root.

use super::requests::Curl;
use crate::command::Ended;
use crate::frame::{Host, Lan, quote};

const SITE: &str = "host=wiki.lan,port=80,forward-auth-header=Remote-User,forward-auth=http://sso";
const LOGGED_IN: &str = "-b session=ann https://wiki.lan";

fn create(host: &Host, name: &str, routes: &[&str]) {
    try_to_create(host, name, routes).ok();
}

fn try_to_create(host: &Host, name: &str, routes: &[&str]) -> Ended {
    let flags: Vec<String> = routes.iter().map(|route| format!("--route {}", quote(route))).collect();
    let command = format!("host /usr/bin/python3 -c {}", quote(include_str!("login.py")));
    host.skep(&format!("service create -q --name {name} {} {command}", flags.join(" ")))
}

/// Waits until `skep status` reports the site as down because of its login, for this reason.
#[track_caller]
fn await_finding(host: &Host, why: &str) {
    host.until_eq(true, || {
        let status: serde_json::Value = serde_json::from_str(&host.skep("status --json").ok()).unwrap();
        let findings = status["findings"].as_array().unwrap();
        findings.iter().any(|finding| {
            let has_reason = finding["summary"].as_str().unwrap().contains(why);
            finding["cause"] == "login-down" && finding["impact"] == "down" && has_reason
        })
    });
}

#[test]
#[ignore = "slow"]
fn nobody_gets_in_without_a_login_with_a_forged_header_or_while_the_login_service_is_down() {
    let Some(lan) = Lan::start_with(&["haproxy", "python3"]) else { return };
    let m = lan.host("m");
    m.start_node("");
    m.until("skep https enable");
    try_to_create(&m, "wiki", &[&format!("{SITE}/verify"), "host=wiki.lan,path=/public,port=80"])
        .refused_with_hint(7, &["nobody can get into wiki.lan: the login service sso does not exist"]);
    let curl = Curl::new(&lan, &m);
    lan.outside.until(&format!("{} https://wiki.lan", curl.command));
    assert_eq!(curl.status(LOGGED_IN), "503");
    await_finding(&m, "the login service sso does not exist");

    create(&m, "sso", &["sso.lan:80"]);
    m.until_eq("200", || curl.status(LOGGED_IN));
    m.until("! skep status --json | grep login-down");
    let forged = "-H 'Remote-User: eve' -H 'remote_user: eve' -H 'Connection: Remote-User'";
    assert_eq!(curl.status(&format!("{forged} https://wiki.lan/a?b")), "302 https://sso.lan/?rd=https://wiki.lan/a?b");
    let page = curl.get(&format!("--http1.1 {forged} {LOGGED_IN}"));
    assert!(page.contains("remote-user: ann") && !page.contains("eve"), "{page}");
    let page = curl.get(&format!("{forged} https://wiki.lan/public"));
    assert!(page.contains("the page") && !page.contains("eve"), "{page}");
    assert_eq!(curl.status("--path-as-is https://wiki.lan/public/../secret"), "400");
    m.until("skep route logs wiki.lan | grep 'the login service has not admitted'");

    // The only task of the login service stops before its successor starts, and requests wait for that.
    m.spawn("update", "sh -c 'skep service update -q --force --update-order stop-first sso && touch updated'");
    m.until_eq(true, || {
        assert_eq!(curl.status(LOGGED_IN), "200");
        m.path().join("updated").exists()
    });

    m.skep("service scale -q sso=0").ok();
    m.until_eq("503", || curl.status(LOGGED_IN));
    await_finding(&m, "sso has no ready task");

    // At a wrong path, the login service answers with a page of its own.
    m.skep("service scale -q sso=1").ok();
    m.until_eq("200", || curl.status(LOGGED_IN));
    let update = m.skep(&format!("service update --route-add {SITE}/ wiki"));
    assert!(update.stderr.trim_end().ends_with("is served, and its login admits everybody"), "{update:?}");
    m.until("skep route ls | grep login_admits_all");
    m.until("skep status --json | grep login-open");
    m.until("skep status | grep 'wiki.lan admits visitors without a login'");

    // At another wrong path, it refuses everybody. The deploy warns, and the first user's request proves the fault.
    let update = m.skep(&format!("service update --route-add {SITE}/oauth2/auht,forward-auth-sign-in=/in wiki"));
    assert!(update.stderr.contains("may not work: the login service sso does not answer 401"), "{update:?}");
    m.until_eq("404", || curl.status(LOGGED_IN));
    await_finding(&m, "does not know the site, or the path");
}

#[test]
#[ignore = "slow"]
fn a_deploy_whose_login_admits_nobody_is_rolled_back_unless_the_login_was_down_before() {
    let Some(lan) = Lan::start_with(&["haproxy", "python3"]) else { return };
    let m = lan.host("m");
    m.start_node("");
    m.until("skep https enable");
    create(&m, "sso", &["sso.lan:80"]);
    let up = |path: &str, version: u32| {
        let service = serde_json::json!({
            "image": "host",
            "command": ["/usr/bin/python3", "-c", include_str!("login.py")],
            "environment": { "VERSION": version },
            "labels": { "skep.route": format!("{SITE}{path}") },
            "deploy": { "update_config": { "monitor": "1s" } },
        });
        m.write("compose.yaml", serde_json::json!({ "name": "wiki", "services": { "web": service } }).to_string());
        m.skep("up")
    };
    let curl = Curl::new(&lan, &m);
    let closed = "nobody can get into wiki.lan: the login service sso does not know the site, or the path";

    // A first deploy has nothing to return to, and does not succeed by being repeated.
    up("/missing", 1).refused_with_hint(7, &[closed, "nothing was rolled back"]);
    up("/missing", 1).refused_with_hint(7, &[closed]);
    up("/verify", 1).ok();
    up("/missing", 1).refused_with_hint(7, &[closed, "the stack was rolled back"]);
    m.until_eq("200", || curl.status(LOGGED_IN));

    m.skep("service scale -q sso=0").ok();
    await_finding(&m, "sso has no ready task");
    let deployed = up("/verify", 2);
    assert!(deployed.code == Some(0) && deployed.stderr.contains("does not work"), "{deployed:?}");
}

#[test]
#[ignore = "slow"]
fn no_script_and_no_failed_update_drops_a_login_unasked() {
    let Some(lan) = Lan::start_with(&["haproxy", "python3"]) else { return };
    let m = lan.host("m");
    m.start_node("");
    m.until("skep https enable");
    create(&m, "wiki", &["wiki.lan:80"]);
    let lost = "wiki.lan loses its login (forward-auth=) and is open to everybody";

    let failing = "--entrypoint /bin/false --update-failure-action rollback";
    m.skep(&format!("service update -q --detach {failing} --route-add {SITE}/verify wiki")).ok();
    m.until("skep service inspect wiki | grep 'no rollback: with the previous spec'");
    for command in ["service rollback wiki", "service update --label-add skep.route=wiki.lan:80 wiki"] {
        let refused = m.skep(command);
        assert!(refused.code != Some(0) && refused.stderr.contains(lost), "{refused:?}");
    }
    m.until("skep service inspect wiki | grep 'update paused'");

    m.skep("service update --detach --yes --route-rm wiki.lan --route-add wiki.lan:80 wiki").refused(3, &[lost]);
    m.skep("service update --detach --route-add host=wiki.lan,port=80,public=true wiki").ok();
    m.until(&format!("skep events | grep -F '{lost}'"));
}

#[test]
#[ignore = "slow"]
fn a_deploy_that_adds_a_password_and_then_crashes_never_opens_the_site() {
    let Some(lan) = Lan::start_with(&["haproxy", "python3"]) else { return };
    let m = lan.host("m");
    m.start_node("");
    m.until("skep https enable");
    m.sh("echo \"ann:$(openssl passwd -6 right)\" >staff").ok();
    let up = |program: &str, option: &str| {
        let service = serde_json::json!({
            "image": "host",
            "restart": "always",
            "command": [program, "-c", include_str!("login.py").replace('$', "$$")],
            "labels": { "skep.route": format!("host=wiki.lan,port=80,{option}") },
            "deploy": { "update_config": { "monitor": "1s", "order": "start-first" } },
        });
        let secrets = serde_json::json!({ "staff": { "file": "staff" } });
        let file = serde_json::json!({ "name": "wiki", "services": { "web": service }, "secrets": secrets });
        m.write("compose.yaml", file.to_string());
        m.skep("up --yes")
    };

    // The earlier revision says that it is public, which its author no longer means.
    up("/usr/bin/python3", "public=true").ok();
    let curl = Curl::new(&lan, &m);
    m.until_eq("200", || curl.status("https://wiki.lan"));
    up("/bin/false", "auth=staff").refused(7, &["wiki.lan loses its password (auth=) and is open to everybody"]);
    assert_eq!(curl.status("https://wiki.lan"), "401");
    m.skep("rollback").refused(3, &["is open to everybody", "--yes"]);
    m.sh("! skep events | grep -v 'was not rolled back' | grep 'loses its password'").ok();

    // A failed deploy that leaves the protection as it is gets undone.
    up("/usr/bin/python3", "auth=staff").ok();
    up("/bin/false", "auth=staff").refused(7, &["the stack was rolled back"]);
    m.until_eq("200", || curl.status("-u ann:right https://wiki.lan"));

    m.skep("rollback --to 1 --yes").ok();
    m.until_eq("200", || curl.status("https://wiki.lan"));
}

#[test]
#[ignore = "slow"]
fn compression_delays_no_stream_and_hides_no_cut() {
    let Some(lan) = Lan::start_with(&["haproxy", "python3"]) else { return };
    let m = lan.host("m");
    m.start_node("");
    m.until("skep https enable");
    create(&m, "wiki", &["host=wiki.lan,port=80,compress=true"]);
    let curl = Curl::new(&lan, &m);
    lan.outside.until(&format!("{} -f https://wiki.lan", curl.command));

    let page = curl.get("-i --compressed https://wiki.lan").to_lowercase();
    assert!(page.contains("content-encoding: gzip") && page.contains("the page"), "{page}");
    assert!(curl.get("https://wiki.lan").starts_with("the page"));
    let request = |rest: &str| lan.outside.sh(&format!("{} --compressed {rest}", curl.command));
    assert_eq!(request("-N -m 2 https://wiki.lan/trickle").stdout, "first line\n");
    for path in ["cut", "short"] {
        assert_ne!(request(&format!("https://wiki.lan/{path}")).code, Some(0), "{path}");
    }

    // A host with an h2c route gets HTTP/2 from every version of HAProxy.
    m.skep("service update -q --detach --route-add host=wiki.lan,path=/grpc,port=80,scheme=h2c wiki").ok();
    m.until_eq("2", || request("-o /dev/null -w '%{http_version}' https://wiki.lan").stdout);
    assert_ne!(request("https://wiki.lan/short").code, Some(0));
    m.until("skep route ls | grep wrong_scheme");
    assert_eq!(m.skep("route ls").stdout.matches("wrong_scheme").count(), 1);
}
