//! A first site with backups on two rented servers: each guest has its firewall on, and a public subnet of its own.

use crate::frame::{Bucket, Guest, Host, Lan, Mirror, Router, binary};
use crate::needs;

#[test]
#[ignore = "slow"]
fn the_readme_leads_to_a_site_across_two_firewalls_that_show_a_stranger_nothing_else() {
    let Some(mirror) = Mirror::start().filter(|_| needs::tool("nmap")) else { return };
    let Some(lan) = Lan::start() else { return };
    let Some(_bucket) = Bucket::start(&lan) else { return };
    let router = Router::start(&lan);
    let mut stranger = lan.host("stranger");
    stranger.patience *= 10;
    let [one, two] = std::thread::scope(|scope| {
        let first = scope.spawn(|| Guest::start_rented(1, &mirror, &router));
        let second = Guest::start_rented(2, &mirror, &router);
        [first.join().unwrap(), second]
    });
    prepare(&one, &two, &lan);

    let second = format!("op@{}", two.address);
    run(&one, "./skep install --https --backup --install-packages");
    let added = run(&one, &format!("skep node add --role manager {second} -- --https --backup --install-packages"));
    assert!(added.contains("two managers"), "{added}");
    run(&one, "skep https enable --email op@shop.test");
    run(
        &one,
        &format!("skep backup enable {} --env-file s3.env --key-file recovery.key --key-in-project", Bucket::ADDRESS),
    );
    let deployed = run(&one, "skep up");
    one.op("test -r recovery.key").ok();

    stranger.write("root.pem", one.root("skep cert root").ok());
    one.until("skep exec shop_db.1 psql -h 127.0.0.1 -c \"create table t as select 'kept' as word\"");
    await_site(&stranger, &[&one, &two]);
    for guest in [&one, &two] {
        assert_eq!(open_ports(&stranger, guest), [22, 80, 443, 4242], "on {}", guest.name);
    }

    // Each database has a port in host mode, which the host's firewall opens like any other.
    assert!(deployed.contains("5432/tcp") && deployed.contains("5433/tcp"), "{deployed}");
    two.op("sudo ufw allow 5432/tcp").ok();
    one.op("sudo firewall-cmd --add-port=5433/tcp").ok();
    stranger.until(&format!("pg_isready -h {} -p 5432", two.address));
    stranger.until(&format!("pg_isready -h {} -p 5433", one.address));

    let boot_id = || two.root("cat /proc/sys/kernel/random/boot_id").ok();
    let before = boot_id();
    run(&one, &format!("skep node demote --wait {}", two.name));
    run(&one, &format!("skep cluster reboot {second}"));
    assert_ne!(boot_id(), before);
    await_site(&stranger, &[&one]);
    assert_eq!(open_ports(&stranger, &two), [22, 5432], "after the reboot of a worker");
}

/// Gives the first guest what a new user has: the binary, a project, and the credentials of a bucket.
fn prepare(one: &Guest, two: &Guest, lan: &Lan) {
    for guest in [one, two] {
        guest.until("curl -fsm 10 mirror.local:5000/v2/");
    }
    one.put(&binary(), "/home/op/skep");
    one.put(&lan.outside.path().join("s3.env"), "/home/op/s3.env");
    one.write("/home/op/compose.yaml", COMPOSE);
    one.write("/home/op/answer", ANSWER);
    let mirrors = r#"{"registry-mirrors": ["http://mirror.local:5000"]}"#;
    one.root(&format!("mkdir -p /etc/skep; echo '{mirrors}' >/etc/skep/registries.json; apt-get update")).ok();
}

/// Runs a command with sudo, and returns all that it has printed.
#[track_caller]
fn run(guest: &Guest, line: &str) -> String {
    let ended = guest.op(&format!("sudo {line}"));
    let output = format!("{}{}", ended.stderr, ended.stdout);
    eprintln!("$ sudo {line}\n{output}");
    ended.ok();
    output
}

/// Waits until each of these entry nodes answers with the row of the database.
fn await_site(visitor: &Host, entries: &[&Guest]) {
    for entry in entries {
        let ask = format!("curl -fsSm 30 --cacert root.pem --connect-to ::{}: https://shop.internal", entry.address);
        visitor.until(&format!("[ \"$({ask})\" = kept ]"));
    }
}

/// Returns the TCP ports that accept a connection, of all 65,535.
fn open_ports(stranger: &Host, guest: &Guest) -> Vec<u16> {
    let scan = format!("nmap -n -Pn -sS -p- --min-rate 2000 --max-retries 1 --open -oG - {}", guest.address);
    let report = stranger.sh(&scan).ok();
    eprintln!("{report}");
    let mut ports = Vec::new();
    for word in report.split_whitespace() {
        if let Some((port, _)) = word.split_once("/open/") {
            ports.push(port.parse().unwrap());
        }
    }
    ports
}

/// The web server runs on the first guest, and its database on the second. Each guest has a database with a published port.
const COMPOSE: &str = "
name: shop
services:
  web:
    image: postgres
    command: nc -ll -p 8000 -e sh /answer
    stop_signal: SIGKILL
    restart: always
    labels: {skep.route: 'shop.internal:8000'}
    volumes: ['./answer:/answer:ro']
    depends_on: [db]
    deploy: {placement: {constraints: [node.hostname==vm1]}}
  db:
    image: postgres
    restart: always
    ports: ['5432:5432']
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.hostname==vm2]}}
  archive:
    image: postgres
    restart: always
    ports: ['5433:5432']
    volumes: ['archive:/data']
    deploy: {placement: {constraints: [node.hostname==vm1]}}
volumes: {data: {}, archive: {}}
";

/// Answers one HTTP request with the row of the database.
const ANSWER: &str = r#"while read -r line && [ ${#line} -gt 1 ]; do :; done
word=$(psql -h db -Atc 'select word from t' 2>&1)
printf 'HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s' ${#word} "$word"
"#;
