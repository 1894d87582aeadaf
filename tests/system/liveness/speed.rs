//! Prints how soon each kind of failure is noticed. Run it with `--nocapture`. `successors::speed` has the early successors.

use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::PATIENCE;
use crate::frame::{Host, IMAGE, Lan, run_alone};

#[test]
#[ignore = "a measurement"]
fn of_noticing_a_lost_node() {
    run_alone();
    let Some(lan) = Lan::start() else { return };
    let [m1, _m2, _m3, w] = &start_swarm(&lan);
    let places = "--mode global --constraint node.hostname!=m2 --constraint node.hostname!=m3";
    let flags = "--publish 8080:80 --stop-signal KILL --hostname '{{.Node.Hostname}}'";
    m1.skep(&format!("service create -q --name web {places} {flags} {IMAGE} httpd -f -h /etc")).ok();
    let address = format!("{}:8080", m1.address);
    let visit = || lan.outside.network().get(&format!("{address}/hostname"), PATIENCE).unwrap();
    let await_both_tasks = || {
        m1.until_eq("w", visit);
        std::thread::sleep(Duration::from_secs(7));
    };
    let is_left_out = || m1.sh("grep -q 'in the tunnel' data/shim/unreachable").code == Some(0);

    await_both_tasks();
    lan.set_link(w, "down");
    let lost_at = Instant::now();
    let mut longest_visit = Duration::ZERO;
    while !is_left_out() {
        let began = Instant::now();
        assert_eq!(visit(), "m1");
        longest_visit = longest_visit.max(began.elapsed());
        assert!(lost_at.elapsed() < PATIENCE);
    }
    report("a lost node is reported as left out, up to 1 s after it is", lost_at.elapsed());
    report("the slowest visit meanwhile", longest_visit);
    lan.set_link(w, "up");

    await_both_tasks();
    // The tasks take turns, so one of these leads to the worker.
    let open = [(); 2].map(|()| lan.outside.inside(|| TcpStream::connect(&address)).unwrap());
    std::thread::sleep(Duration::from_secs(2));
    lan.set_link(w, "down");
    let lost_at = Instant::now();
    m1.until_eq(true, || open.iter().any(is_reset));
    report("an idle connection to a lost node is reset", lost_at.elapsed());
    await_down(m1, w);
    report("a lost node is down", lost_at.elapsed());
}

#[test]
#[ignore = "a measurement"]
fn of_noticing_a_stopped_program() {
    run_alone();
    let Some(lan) = Lan::start() else { return };
    let [m1, m2, m3, w] = &start_swarm(&lan);
    m1.skep("service create -q --name idle --constraint node.hostname==w host sleep 1000").ok();

    w.sh("kill -STOP $(pgrep -of '[s]kep shim')").ok();
    let frozen_at = Instant::now();
    w.until_eq(true, || w.log("node").contains("the shim does not answer"));
    report("a frozen shim is reported", frozen_at.elapsed());
    w.sh("kill -CONT $(pgrep -of '[s]kep shim')").ok();

    let has_new_leader = || [m2, m3].iter().any(|host| host.log("node").contains("this manager leads in term"));
    m1.freeze("node", || {
        let frozen_at = Instant::now();
        m2.until_eq(true, has_new_leader);
        report("a frozen leader is replaced", frozen_at.elapsed());
        w.until_eq(true, || w.log("node").contains("no session with a manager"));
        report("its worker leaves it", frozen_at.elapsed());
    });

    w.until("skep status --timeout 1s");
    std::thread::sleep(Duration::from_secs(10));
    w.kill("node", "KILL");
    let stopped_at = Instant::now();
    await_down(m2, w);
    report("a node whose daemon has stopped is down", stopped_at.elapsed());
}

/// Returns three managers and a worker. The first manager leads, and has the worker's session.
fn start_swarm(lan: &Lan) -> [Host; 4] {
    let mut hosts = ["m1", "m2", "m3", "w"].map(|name| lan.host(name));
    for host in &mut hosts {
        host.patience = PATIENCE;
    }
    let [m1, m2, m3, w] = &hosts;
    m1.start_node(FLAGS);
    w.join(m1, "worker", FLAGS);
    m2.join(m1, "manager", FLAGS);
    m3.join(m1, "manager", FLAGS);
    m1.until_eq(3, || m1.rows("members").iter().filter(|member| member["role"] == "voter").count());
    hosts
}

fn is_reset(mut stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}

fn await_down(manager: &Host, node: &Host) {
    let inspect = format!("--json node inspect {}", node.name);
    manager.until_eq("down", || manager.skep(&inspect).json()["status"]["state"].clone());
}

fn report(what: &str, time: Duration) {
    println!("{what}: {:.1} s", time.as_secs_f64());
}

const FLAGS: &str = "--containers builtin";
