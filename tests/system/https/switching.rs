//! Open connections to a task on another node, while skep is upgraded and while encryption is turned on or off.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::frame::{Host, Https, Lan, Load, WebApp, binary};

#[test]
#[ignore = "slow"]
fn downloads_and_requests_survive_both_switches_of_the_encryption() {
    let Some(lan) = Lan::start_with(&TOOLS) else { return };
    let site = Site::start(&lan);
    let load = Load::posts(&site.client, "shop.lan");
    for is_on in [true, false] {
        let mut idle = site.idle_connection();
        let mut unfinished = site.idle_connection();
        unfinished.write_all(b"HEAD / HTTP/1.1\r\n").unwrap();
        let downloads = Downloads::start(&site, 200);
        let switch = format!("switch-{is_on}");
        site.entry.spawn(&switch, &format!("sh -c 'skep cluster update --encrypt-traffic={is_on}; echo exit $?'"));
        site.entry.until(&format!("grep 'waiting for .* from before the switch, on entry' {switch}.log"));
        assert_eq!(idle.read(&mut [0]).unwrap(), 0);
        assert!(!site.entry.log(&switch).contains("exit"), "the command has not waited for a request");
        unfinished.write_all(b"\r\n").unwrap();
        read_answer(&mut unfinished);
        drop(unfinished);
        assert_eq!(site.entry.until(&format!("grep ^exit {switch}.log")), "exit 0");
        assert_eq!(downloads.lines(), [200; 2], "the command has not waited for the downloads");
        downloads.check();
        load.check(&format!("--encrypt-traffic={is_on}"));
    }
}

#[test]
#[ignore = "slow"]
fn encrypted_connections_survive_an_upgrade_and_one_that_fails() {
    let Some(lan) = Lan::start_with(&TOOLS) else { return };
    let site = Site::start(&lan);
    site.entry.skep("cluster update --encrypt-traffic").ok();
    let load = Load::posts(&site.client, "shop.lan");
    let mut websocket = site.client.websocket("shop.lan");
    let mut kept = site.idle_connection();
    let downloads = Downloads::start(&site, 200);

    let newer = lan.outside.path().join("newer");
    std::fs::write(&newer, [std::fs::read(binary()).unwrap(), b"other".to_vec()].concat()).unwrap();
    for host in [&site.worker, &site.entry] {
        // The shim tries the file at its path for each new connection, and cannot execute this one.
        host.sh("echo broken >broken; mv broken bin/skep").ok();
        host.sh(r#"python3 -c 'import socket; socket.socket(socket.AF_UNIX).connect("data/shim/socket")'"#).ok();
        host.until("grep 'cannot execute the new' data/shim/log");
        let ignored = host.sh("awk '/^SigIgn/ { print $2 }' /proc/$(pgrep -of '[s]kep shim')/status").ok();
        assert_ne!(
            u64::from_str_radix(&ignored, 16).unwrap() & SIGPIPE_BIT,
            0,
            "a client that leaves would end the shim"
        );

        host.install(&newer);
        host.kill("node", "TERM");
        host.start_node("");
        host.until("[ /proc/$(pgrep -of '[s]kep shim')/exe -ef bin/skep ]");
    }
    websocket.check("the upgrades");
    ask(&mut kept);
    downloads.check();
    load.check("the upgrades");
}

/// A task on `worker`, which `entry` serves as `shop.lan` and at the port 8080.
struct Site<'a> {
    outside: &'a Host,
    entry: Host,
    worker: Host,
    client: Https,
}

impl<'a> Site<'a> {
    fn start(lan: &'a Lan) -> Self {
        let [mut entry, worker] = ["entry", "worker"].map(|name| lan.host(name));
        entry.patience = Duration::from_secs(120);
        for host in [&entry, &worker] {
            // The shim executes its own path in an upgrade, so that must be no link.
            host.install(&binary());
            host.install_webapp();
        }
        entry.start_node("");
        entry.skep("cluster update --encrypt-traffic=false").ok();
        worker.join(&entry, "worker", "");
        entry.skep("https enable").ok();
        let flags = "--name shop --constraint node.hostname==worker --route shop.lan:80 -p 8080:80";
        entry.skep(&format!("service create -q {flags} {}", WebApp::process())).ok();
        entry.until("skep cert root >root.pem");
        let client = Https::new(&lan.outside, entry.address, entry.path().join("root.pem").to_str().unwrap());
        entry.until_eq(true, || client.post("shop.lan").is_ok());
        Self { outside: &lan.outside, entry, worker, client }
    }

    /// Returns a connection through the published port that has had one answer.
    fn idle_connection(&self) -> TcpStream {
        let address = (self.entry.address, 8080);
        let mut stream = self.outside.inside(|| TcpStream::connect(address)).unwrap();
        stream.set_read_timeout(Some(self.entry.patience)).unwrap();
        ask(&mut stream);
        stream
    }
}

/// One download through the route, and one through the published port. Each gets ten lines in a second.
struct Downloads<'a> {
    outside: &'a Host,
    length: usize,
}

impl<'a> Downloads<'a> {
    fn start(site: &Site<'a>, length: usize) -> Self {
        let outside = site.outside;
        let address = site.entry.address;
        outside.sh("rm -f route.log port.log").ok();
        outside
            .spawn("route", &format!("curl -sSNk --resolve shop.lan:443:{address} https://shop.lan/stream?{length}"));
        outside.spawn("port", &format!("curl -sSN http://{address}:8080/stream?{length}"));
        outside.until("[ -s route.log ] && [ -s port.log ]");
        Self { outside, length }
    }

    fn lines(&self) -> [usize; 2] {
        ["route", "port"].map(|name| self.outside.log(name).lines().count())
    }

    /// Waits for both, and asserts that they are whole.
    #[track_caller]
    fn check(self) {
        let whole: Vec<_> = (1..=self.length).map(|number| number.to_string()).collect();
        for name in ["route", "port"] {
            self.outside.until(&format!("[ ! -e /proc/$(cat {name}.pid) ]"));
            assert_eq!(self.outside.log(name).lines().collect::<Vec<_>>(), whole, "through the {name}");
        }
    }
}

/// Sends a request, and reads its answer.
#[track_caller]
fn ask(stream: &mut TcpStream) {
    stream.write_all(b"HEAD / HTTP/1.1\r\n\r\n").unwrap();
    read_answer(stream);
}

#[track_caller]
fn read_answer(stream: &mut TcpStream) {
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        answer.extend(byte);
    }
    assert!(answer.starts_with(b"HTTP/1.1 200"));
}

const SIGPIPE_BIT: u64 = 1 << 12;
const TOOLS: [&str; 5] = ["curl", "haproxy", "python3", "wg", "wireguard-go"];
