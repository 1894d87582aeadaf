//! Guarantee 22: a lasting failure is reported once, and so is its end.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::frame::{Bucket, Containers, Host, IMAGE, Image, Lan, Pebble, Receiver, Runtime, Swarm, WebApp, quote};
use crate::needs;

#[test]
#[ignore = "slow"]
fn failing_services_are_reported_once_and_good_deploys_never_beside_a_receiver_that_hangs() {
    let Some(swarm) = three_managers() else { return };
    let h2 = &swarm.hosts[1];
    h2.skep(&format!("alert add hang {}", Receiver::url("hang"))).ok();
    let Some(pager) = Pager::add(&swarm) else { return };
    assert_eq!(h2.skep("alert test hang").code, Some(1));
    pager.expect(&["open receiver hang"]);

    for version in 0..=10 {
        h2.write("shop/compose.yaml", shop(version));
        h2.sh("cd shop; skep up").ok();
    }
    h2.skep("service scale shop_web=5; skep stack stop shop; skep stack start shop").ok();
    pager.expect(&[]);

    h2.skep(&format!("service create -qd --name picky --constraint node.labels.gpu==yes {SLEEPS}")).ok();
    let [alert] = pager.expect(&["open replicas-missing picky"]).try_into().unwrap();
    assert!(alert["hint"].as_str().unwrap().contains("`skep service why picky`"), "{alert}");
    assert!(swarm.hosts[2].skep("status").ok().contains(alert["summary"].as_str().unwrap()));
    h2.skep("node update --label-add gpu=yes h3").ok();
    pager.expect(&["ended replicas-missing picky"]);

    let script = "'[ -n \"$MENDED\" ] || exit 3; exec sleep 1000'";
    h2.skep(&format!("service create -qd --name flaky --restart-delay 1s {QUICK} {IMAGE} sh -c {script}")).ok();
    pager.expect(&["open crash-loop flaky"]);
    h2.skep("service update -q --env-add MENDED=1 flaky").ok();
    pager.expect(&["ended crash-loop flaky"]);

    let breaks = "service update -q --update-order start-first --update-failure-action rollback --env-rm MENDED flaky";
    assert_eq!(h2.skep(breaks).code, Some(7));
    pager.expect(&["open update-failed flaky"]);
    h2.skep("service update -q --env-add MENDED=2 flaky").ok();
    pager.expect(&["ended update-failed flaky"]);

    let job = "--mode replicated-job --restart-condition none";
    h2.skep(&format!("service create -qd --name report {job} {IMAGE} sh -c '[ -n \"$MENDED\" ]'")).ok();
    pager.expect(&["open job-failed report"]);
    h2.skep("service update -q --env-add MENDED=1 report").ok();
    pager.expect(&["ended job-failed report"]);

    assert!(!pager.receiver.bodies("hang").is_empty());
    let listed = h2.skep("alert ls; skep --json alert ls; skep --json events; cat node.log").ok();
    assert!(!listed.contains(&Receiver::url("")), "{listed}");
}

#[test]
#[ignore = "slow"]
fn the_loss_of_the_leader_is_one_message_and_so_is_the_loss_of_the_majority() {
    let Some(swarm) = three_managers() else { return };
    let Some(pager) = Pager::add(&swarm) else { return };
    let [h1, h2, h3] = &swarm.hosts;
    h1.skep(&format!("alert add pulse --type heartbeat {}", Receiver::url("pulse"))).ok();
    h1.skep("volume claim data h1").ok();
    h1.skep(&format!("service create -q --name db -l skep.volumes=pin --mount src=data,dst=/data {SLEEPS}")).ok();
    h1.skep(&format!("service create -q --name agent --mode global {SLEEPS}")).ok();
    h1.skep(&format!("service create -q --name web --replicas 3 {SLEEPS}")).ok();
    h1.skep(&format!("service create -qd --name picky --constraint node.labels.gpu==yes {SLEEPS}")).ok();
    pager.expect(&["open replicas-missing picky"]);
    assert!(!pager.receiver.bodies("pulse").is_empty());

    assert_eq!(h1.skep("node ls --format '{{.ManagerStatus}}' --filter name=h1").ok(), "Leader");
    swarm.lan.set_link(h1, "down");
    let [alert] = pager.expect(&["open node-down h1"]).try_into().unwrap();
    assert!(alert.to_string().contains("db"), "{alert}");
    // The new leader ends what the former has opened.
    h2.skep("service rm picky").ok();
    pager.expect(&["ended replicas-missing picky"]);
    assert!(h3.skep("events --service db").ok().contains("root@h1"), "the history of h1 outlives it");

    // Else `h1` would tell of its own time without a leader.
    h1.kill("node", "KILL");
    h3.kill("node", "KILL");
    pager.expect(&["open majority-lost"]);
    h3.start_node(h3.container_flags());
    pager.expect(&["ended majority-lost"]);

    swarm.lan.set_link(h1, "up");
    h1.start_node(h1.container_flags());
    pager.expect(&["ended node-down h1"]);
}

#[test]
#[ignore = "slow"]
fn a_full_disk_a_failing_backup_and_a_certificate_that_does_not_renew_are_reported_once() {
    let Some(swarm) = needs::tool("haproxy").then(|| Swarm::prepare([CRUN; 3])).flatten() else { return };
    let [h1, h2, _] = &swarm.hosts;
    h1.sh("mkdir data; mount -t tmpfs -o size=2g,mode=700 tmpfs data").ok();
    swarm.form("manager");
    let Some(pebble) = Pebble::start(&swarm.lan, Duration::from_secs(90)) else { return };
    let (Some(bucket), Some(webapp)) = (Bucket::start(&swarm.lan), Image::webapp()) else { return };
    let Some(pager) = Pager::add(&swarm) else { return };

    h1.sh("fallocate -l $(($(df -B1 --output=avail data | tail -1) - 400 * 1024 * 1024)) data/filler").ok();
    pager.expect(&["open disk-full h1"]);
    h1.sh("rm data/filler").ok();
    pager.expect(&["ended disk-full h1"]);

    let dump = "-l skep.backup=dump -l 'skep.backup.dump=cat /data/rows' -l 'skep.backup.load=cat >/data/rows'";
    h2.skep(&format!("service create -q --name db -l skep.volumes=pin --mount src=data,dst=/data {dump} {SLEEPS}"))
        .ok();
    h2.skep("exec db.1 sh -c 'echo row >/data/rows'").ok();
    h2.skep(&format!("backup enable {} {}; skep backup now", Bucket::ADDRESS, bucket.flags())).ok();
    h2.skep("exec db.1 mv /data/rows /data/gone").ok();
    assert_eq!(h2.skep("backup now data").code, Some(4));
    pager.expect(&["open backup data"]);
    h2.skep("exec db.1 mv /data/gone /data/rows; skep backup now data").ok();
    pager.expect(&["ended backup data"]);
    h2.skep("backup disable --yes").ok();

    let addresses = swarm.hosts.each_ref().map(|host| host.address);
    pebble.point("shop.test", &addresses);
    h2.skep(&format!("https enable --email op@shop.test {}", pebble.flags())).ok();
    let image = WebApp::container(&webapp.push(&swarm.lan, "webapp:latest"));
    h2.skep(&format!("service create -q --name shop --route shop.test:80 {image}")).ok();
    h2.until_eq(true, || pebble.certificates() > 0);
    swarm.lan.outside.sh("nft 'add table acme; add chain acme in { type filter hook input priority 0; }'").ok();
    swarm.lan.outside.sh("nft add rule acme in tcp dport 14000 reject with tcp reset").ok();
    pager.expect(&["open certificate shop.test"]);
    swarm.lan.outside.sh("nft delete table acme").ok();
    h2.skep("cert retry shop.test").ok();
    pager.expect(&["ended certificate shop.test"]);
}

#[test]
#[ignore = "slow"]
fn a_real_ntfy_server_and_a_real_mail_server_each_get_an_alert_and_its_end() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    if !start_ntfy(&m) || !start_mail_server(&m) {
        return;
    }
    m.start_node("--containers builtin");

    let server = "skep@shop.test:pass%2Fword@127.0.0.1";
    m.skep(&format!("alert add untrusted 'smtp://{server}?to=a@shop.test'")).ok();
    m.skep("alert add wrong 'smtp://skep@shop.test:wrong@127.0.0.1?to=a@shop.test' --ca mail.pem").ok();
    let refusals = m.sh("! skep alert test").ok();
    assert!(refusals.contains("is not trusted") && refusals.contains("535 5.7.8 to the login"), "{refusals}");
    m.skep("alert rm untrusted wrong").ok();

    m.skep(&format!("alert add phone http://{NTFY}/ops --type ntfy --impact down --swarm-name prod")).ok();
    for scheme in ["smtp", "smtps"] {
        let url = format!("{scheme}://{server}?to={scheme}@shop.test");
        let added = m.skep(&format!("alert add {scheme} '{url}' --ca mail.pem --swarm-name prod")).ok();
        assert!(added.contains("of type email (assumed from the URL)"), "{added}");
    }
    assert!(m.skep("alert test").ok().contains("smtps: delivered (as type email)"));
    m.skep("alert update --repeat 1h").ok();
    let settings: Value = m.skep("--json alert update --after 2s").ok().parse().unwrap();
    assert_eq!(settings["repeat_ms"], 3_600_000);

    let pushes = || json_lines(&m.sh(&format!("curl -fsS 'http://{NTFY}/ops/json?poll=1'")).ok());
    let mails = || json_lines(&m.log("mail"));
    m.skep(&format!("service create -qd --name picky --constraint node.labels.gpu==yes {SLEEPS}")).ok();
    m.until_eq((2, 4), || (pushes().len(), mails().len()));
    m.skep("node update --label-add gpu=yes m").ok();
    m.until_eq((3, 6), || (pushes().len(), mails().len()));

    let titles =
        ["Test of the alerts [prod]", "service picky is down [prod]", "service picky has all its tasks again [prod]"];
    for ((push, title), priority) in pushes().iter().zip(titles).zip([3, 5, 3]) {
        assert_eq!(push["title"], title);
        assert_eq!(push["priority"], priority);
    }
    for recipient in ["smtp@shop.test", "smtps@shop.test"] {
        let inbox: Vec<Value> = mails().into_iter().filter(|mail| mail["To"] == recipient).collect();
        let subjects: Vec<&str> = inbox.iter().map(|mail| mail["Subject"].as_str().unwrap()).collect();
        assert_eq!(subjects, titles);
        assert!(inbox[1]["text"].as_str().unwrap().contains("`skep service why picky`"), "{inbox:?}");
        assert!(inbox[1]["Date"].is_string() && inbox[1]["Message-ID"] != inbox[2]["Message-ID"], "{inbox:?}");
    }
}

/// Returns false if the machine lacks ntfy.
fn start_ntfy(host: &Host) -> bool {
    if !needs::unpackaged(needs::is_in_path("ntfy"), "ntfy") {
        return false;
    }
    let path = quote(&std::env::var("PATH").unwrap());
    host.write("ntfy.yml", format!("listen-http: {NTFY}\nvisitor-request-limit-exempt-hosts: 127.0.0.1\n"));
    host.spawn("ntfy", &format!("env PATH={path} ntfy serve --config ntfy.yml"));
    host.until(&format!("curl -fsS http://{NTFY}/v1/health"));
    true
}

/// Returns false if the machine lacks aiosmtpd. The server's certificate is in `mail.pem`.
fn start_mail_server(host: &Host) -> bool {
    let is_installed = Path::new("/usr/lib/python3/dist-packages/aiosmtpd").exists();
    if !needs::tool("openssl") || !needs::condition(is_installed, "python3-aiosmtpd") {
        return false;
    }
    let names = "-subj /CN=mail.test -addext subjectAltName=IP:127.0.0.1";
    host.sh(&format!("openssl req -x509 -newkey rsa:2048 -nodes -keyout mail.key -out mail.pem {names}")).ok();
    host.write("mail_server.py", include_str!("mail_server.py"));
    host.spawn("mail", "/usr/bin/python3 mail_server.py 587 465");
    host.until("grep -qx ready mail.log");
    true
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn three_managers() -> Option<Swarm> {
    let swarm = Swarm::prepare([CRUN; 3])?;
    swarm.form("manager");
    Some(swarm)
}

fn shop(version: u32) -> String {
    format!(
        "services:
  web:
    image: {IMAGE}
    command: [sleep, '100{version}']
    stop_signal: SIGKILL
    healthcheck: {{test: [CMD, 'true'], interval: 1s}}
    deploy: {{replicas: 2}}"
    )
}

/// A receiver of plain JSON.
struct Pager<'a> {
    receiver: Receiver<'a>,
    outside: &'a Host,
    /// Such as `open node-down h1`, in the order of arrival.
    expected: RefCell<Vec<String>>,
}

impl<'a> Pager<'a> {
    #[track_caller]
    fn add(swarm: &'a Swarm) -> Option<Self> {
        let receiver = Receiver::start(&swarm.lan)?;
        swarm.hosts[1].skep(&format!("alert add pager {}", Receiver::url("pager"))).ok();
        swarm.hosts[1].skep(&format!("alert update --after {AFTER_S}s; skep alert test pager")).ok();
        assert_eq!(receiver.bodies("pager").len(), 1);
        Some(Self { receiver, outside: &swarm.lan.outside, expected: RefCell::default() })
    }

    /// Waits for these alerts and returns them. No other may arrive before them, or for twice the alerts' wait after them.
    #[track_caller]
    fn expect(&self, next: &[&str]) -> Vec<Value> {
        let mut expected = self.expected.borrow_mut();
        expected.extend(next.iter().map(|&line| line.to_owned()));
        self.outside.until_eq(true, || self.alerts().len() >= expected.len());
        // Only time can show that nothing follows.
        std::thread::sleep(Duration::from_secs(2 * AFTER_S));
        let mut alerts = self.alerts();
        assert_eq!(alerts.iter().map(line).collect::<Vec<_>>(), *expected, "{alerts:#?}");
        let new = alerts.split_off(expected.len() - next.len());
        for alert in &new {
            println!("{}: {}; hint: {}", line(alert), alert["summary"], alert["hint"]);
            assert!(alert["status"] == "ended" || alert["hint"].as_str().unwrap().contains("`skep "), "{alert}");
        }
        new
    }

    fn alerts(&self) -> Vec<Value> {
        let bodies = self.receiver.bodies("pager").into_iter().map(|body| body.parse::<Value>().unwrap());
        let alerts = bodies.flat_map(|body| body["alerts"].as_array().unwrap().clone());
        // Whether a failure gets worse before the test mends it depends on the machine's speed.
        alerts.filter(|alert| alert["again"] != "worse").collect()
    }
}

fn line(alert: &Value) -> String {
    let subject = ["receiver", "host", "volume", "service", "node"].into_iter().find_map(|field| alert[field].as_str());
    let subject = subject.filter(|_| alert["kind"] != "majority-lost");
    [alert["status"].as_str(), alert["kind"].as_str(), subject].into_iter().flatten().collect::<Vec<_>>().join(" ")
}

const NTFY: &str = "127.0.0.1:2586";
const AFTER_S: u64 = 5;
const CRUN: Containers = Containers::Builtin(Runtime::Crun);
const QUICK: &str = "--stop-signal KILL";
const SLEEPS: &str = "--stop-signal KILL registry.test:5000/box sleep 1000";
