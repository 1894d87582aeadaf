//! A swarm with a login, a preview and an open finding is upgraded.
//!
//! The judges are outside the swarm: a visitor, a CI job with a deployer's key, and the receiver of alerts.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use super::{FLAGS, NEW_LEVEL, level, old_binary, running_tasks, upgrade};
use crate::command::Ended;
use crate::frame::{Host, Image, Lan, Receiver, binary, quote};

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_login_stays_closed_a_preview_keeps_its_owner_and_a_finding_is_reported_once() {
    let lan = Lan::start_with(&["haproxy", "python3"]).expect("the machine can run system tests with HAProxy");
    let old = old_binary();
    let new = binary();
    let swarm = Swarm::start(&lan);
    let [m1, m2, m3] = &swarm.hosts;
    let old_level = level(m1);
    m1.until_eq(["open"], || swarm.messages());
    let finding = finding_of_attic(&old, m1).unwrap();
    assert!(finding[0] == "login-down" && !finding.contains(&Value::Null), "{finding:?}");
    swarm.start_visitor();

    // Old and new leaders each meet old and new entry nodes.
    for (version, (host, leader, client)) in (2..).zip([(m1, m3, &old), (m2, m1, &old), (m3, m2, &new)]) {
        println!("the upgrade of {}", host.name);
        let tasks = running_tasks(m1, SERVICES);
        upgrade(host);
        leader.until(&format!("skep raft transfer {}", leader.name));
        m1.until_eq(if host.name == "m3" { NEW_LEVEL } else { old_level }, || level(m1));
        swarm.deploy(client, "ci", PREVIEW, version - 1).ok();
        swarm.deploy(client, "other", PREVIEW, version).refused(3, &["is in use"]);
        swarm.deploy(client, "ci", "shop.lan", version).refused(3, &["not among the user's hosts"]);
        for client in [&old, &new] {
            for manager in &swarm.hosts {
                manager.until_eq(Some(finding.clone()), || finding_of_attic(client, manager));
            }
        }
        assert_eq!(running_tasks(m1, SERVICES), tasks, "after the upgrade and unchanged deploys");

        swarm.deploy(client, "ci", PREVIEW, version).ok();
        swarm.await_page(PREVIEW, &format!("{version} none"));
        swarm.check_visitor();
        assert_eq!(swarm.messages(), ["open"]);
    }
    lan.outside.kill("visitor", "TERM");

    // The new version ends the alert that the release has opened, and removes its preview.
    create(m1, "spare", "spare.lan:80");
    swarm.await_page("attic.lan", "remote-user: ann");
    m1.until_eq(["open", "ended"], || swarm.messages());
    m1.until_eq(None, || finding_of_attic(&new, m1));
    swarm.run(&new, "ci", "stack rm --volumes --yes shop-pr-1").ok();
    for list in ["service ls", "network ls", "route ls", "image ls", "user ls"] {
        m1.until(&format!("skep --json {list} >list && ! grep pr-1 list"));
    }
}

/// Three managers. `wiki.lan` has a login, and `attic.lan` is down because its login service does not exist.
struct Swarm<'a> {
    hosts: [Host; 3],
    /// It has the key of each user in a file of that name.
    runner: Host,
    outside: &'a Host,
    receiver: Receiver<'a>,
}

impl<'a> Swarm<'a> {
    /// The release sets up everything.
    fn start(lan: &'a Lan) -> Self {
        let mut swarm = Self {
            hosts: ["m1", "m2", "m3"].map(|name| lan.host(name)),
            runner: lan.host("runner"),
            outside: &lan.outside,
            receiver: Receiver::start(lan).unwrap(),
        };
        swarm.runner.patience = PATIENCE;
        for host in &mut swarm.hosts {
            host.patience = PATIENCE;
            host.install(&old_binary());
        }
        let [m1, m2, m3] = &swarm.hosts;
        m1.start_node(FLAGS);
        for host in [m2, m3] {
            host.join(m1, "manager", FLAGS);
        }
        m1.skep("https enable").ok();
        create(m1, "sso", "sso.lan:80");
        for (name, login) in [("wiki", "sso"), ("attic", "spare")] {
            let login = format!("forward-auth=http://{login}/verify,forward-auth-header=Remote-User");
            create(m1, name, &format!("host={name}.lan,port=80,{login}"));
        }

        for (user, stacks) in [("ci", "shop-pr-*"), ("other", "shop-*")] {
            let add = format!("user add {user} --role deployer --stack '{stacks}' --host '*.preview.lan'");
            swarm.runner.write(user, m1.skep(&add).ok());
        }
        let image = Image::webapp().unwrap();
        let push = format!("image push -q {}", image.archive("skep.alt/shop-pr-1/web:latest"));
        swarm.run(&old_binary(), "ci", &push).ok();
        swarm.runner.write("compose.yaml", PROJECT);
        swarm.deploy(&old_binary(), "ci", PREVIEW, 1).ok();
        swarm.outside.write("root.pem", m1.until("skep cert root"));
        swarm.await_page(PREVIEW, "1 none");
        swarm.await_page("wiki.lan", "remote-user: ann");
        m1.skep(&format!("alert add pager {}; skep alert update --after 5s", Receiver::url("pager"))).ok();
        swarm
    }

    #[track_caller]
    fn deploy(&self, client: &Path, user: &str, site: &str, version: u32) -> Ended {
        self.runner.write(".env", format!("SITE={site}\nVERSION={version}\n"));
        self.run(client, user, "up shop-pr-1")
    }

    #[track_caller]
    fn run(&self, client: &Path, user: &str, line: &str) -> Ended {
        let client = quote(client.to_str().unwrap());
        self.runner.sh(&format!("unset SKEP_DATA_DIR; SKEP_CONTEXT=$(cat {user}) {client} {line}"))
    }

    /// Waits until every entry node shows `text` to a user who has logged in.
    #[track_caller]
    fn await_page(&self, site: &str, text: &str) {
        for host in &self.hosts {
            self.outside.until(&format!("{} -f -b session=ann https://{site} | grep '{text}'", curl(host)));
        }
    }

    /// Repeats [`VISITS`] at every entry node, and logs the status of each.
    fn start_visitor(&self) {
        let mut round = String::new();
        for host in &self.hosts {
            for (request, _) in VISITS {
                round +=
                    &format!("{} -o /dev/null -w '{request} %{{http_code}}\\n' {request}; sleep 0.1\n", curl(host));
            }
        }
        self.outside.write("visit", format!("while :; do {round} done"));
        self.outside.spawn("visitor", "sh visit");
        self.check_visitor();
    }

    /// Waits for another round, and checks every answer since the visitor's start.
    #[track_caller]
    fn check_visitor(&self) {
        let count = || self.outside.log("visitor").lines().count();
        let goal = count() + self.hosts.len() * VISITS.len();
        self.outside.until_eq(true, || count() > goal);
        let seen: BTreeSet<_> = self.outside.log("visitor").lines().map(str::to_owned).collect();
        assert_eq!(seen, VISITS.map(|(request, status)| format!("{request} {status}")).into());
    }

    /// Returns the status of each alert that the receiver has got about a service. Only `attic` may have one.
    fn messages(&self) -> Vec<String> {
        let mut statuses = Vec::new();
        for body in self.receiver.bodies("pager") {
            let body: Value = body.parse().unwrap();
            for alert in body["alerts"].as_array().unwrap().iter().filter(|alert| alert["service"].is_string()) {
                assert_eq!(alert["service"], "attic", "{alert}");
                statuses.push(alert["status"].as_str().unwrap().to_owned());
            }
        }
        statuses
    }
}

/// Creates a service that is both a site and a login service.
#[track_caller]
fn create(manager: &Host, name: &str, route: &str) {
    let command = format!("host /usr/bin/python3 -c {}", quote(include_str!("../https/login.py")));
    manager.skep(&format!("service create -d --name {name} --route {route} {command}")).ok();
}

/// Returns the fields of the finding that must not change, beginning with its cause.
#[track_caller]
fn finding_of_attic(client: &Path, manager: &Host) -> Option<[Value; 6]> {
    let status = manager.sh(&format!("{} --json status", quote(client.to_str().unwrap()))).json();
    let findings = status["findings"].as_array().unwrap();
    let finding = findings.iter().find(|finding| finding["sites"].to_string().contains("attic.lan"))?;
    Some(["cause", "impact", "key", "sites", "alert", "since"].map(|field| finding[field].clone()))
}

/// An entry node holds a request for up to 30 s.
fn curl(entry: &Host) -> String {
    format!("curl -sS -m 45 --cacert root.pem --connect-to ::{}:", entry.address)
}

/// The arguments of curl, and the status that they must always get.
const VISITS: [(&str, u16); 5] = [
    ("-b session=ann https://wiki.lan", 200),
    ("https://wiki.lan", 302),
    ("-H Remote-User:ann https://wiki.lan", 302),
    ("-b session=ann https://attic.lan", 503),
    ("https://pr-1.preview.lan", 200),
];
const PREVIEW: &str = "pr-1.preview.lan";
const SERVICES: &str = "sso wiki attic shop-pr-1_web";
const PROJECT: &str = r#"
name: shop
services:
  web:
    image: skep.alt/shop-pr-1/web
    environment: [VERSION]
    labels: {skep.route: "${SITE}:80"}
    healthcheck: {test: webapp check, interval: 5s, start_period: 1m, start_interval: 200ms}
"#;
const PATIENCE: Duration = Duration::from_secs(180);
