//! What a service manager sees.

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::swarm::Swarm;
use super::workloads::Cluster;

fn receive(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 4096];
    let count = socket.recv(&mut bytes).expect("the service manager is told in time");
    String::from_utf8(bytes[..count].to_vec()).unwrap()
}

#[test]
fn the_service_manager_is_told_ready_without_a_majority_and_all_is_well_while_it_is() {
    let mut swarm = Swarm::of(2);
    for manager in &mut swarm.managers {
        manager.kill();
    }
    let path = swarm.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    swarm.managers[0].environment = vec![
        ("NOTIFY_SOCKET".to_owned(), path.display().to_string()),
        ("WATCHDOG_USEC".to_owned(), "400000".to_owned()),
    ];
    swarm.managers[0].spawn();
    let ready = receive(&socket);
    assert!(ready.contains("READY=1\n") && ready.contains(&swarm.managers[0].addr), "{ready}");
    // It listens when it says so.
    std::net::TcpStream::connect(&swarm.managers[0].addr).unwrap();
    assert_eq!(swarm.managers[0].skep(&["status"]).code, Some(4));

    let begin = Instant::now();
    for _ in 0..3 {
        assert_eq!(receive(&socket), "WATCHDOG=1\n");
    }
    // Twice per interval.
    assert!(begin.elapsed() < Duration::from_secs(5), "{:?}", begin.elapsed());

    swarm.managers[0].signal(Signal::TERM);
    let stopping = std::iter::repeat_with(|| receive(&socket)).find(|said| said != "WATCHDOG=1\n").unwrap();
    assert!(stopping.contains("STOPPING=1\n"), "{stopping}");
    assert_eq!(swarm.managers[0].ended(), Some(0));
}

#[test]
fn a_socket_that_is_bound_anew_gets_messages_but_none_for_the_watchdog_of_another_process() {
    let mut swarm = Swarm::empty();
    let path = swarm.path().join("notify");
    let first = UnixDatagram::bind(&path).unwrap();
    first.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    swarm.join(|manager| {
        manager.environment = vec![
            ("NOTIFY_SOCKET".to_owned(), path.display().to_string()),
            ("WATCHDOG_USEC".to_owned(), "3".to_owned()),
            ("WATCHDOG_PID".to_owned(), "1".to_owned()),
        ];
    });
    assert!(receive(&first).starts_with("READY=1\n"));
    std::fs::remove_file(&path).unwrap();
    let second = UnixDatagram::bind(&path).unwrap();
    second.set_read_timeout(Some(Duration::from_secs(30))).unwrap();

    swarm.managers[0].stop();
    assert_eq!(receive(&second), "STOPPING=1\nSTATUS=stopping\n");
    first.set_nonblocking(true).unwrap();
    assert!(first.recv(&mut [0; 64]).is_err());
}

#[test]
fn a_manager_runs_without_the_socket_and_its_tasks_do_not_inherit_the_variables() {
    let mut cluster = Cluster::start(1, 0);
    let path = cluster.swarm.path().join("missing");
    let manager = &mut cluster.swarm.managers[0];
    manager.stop();
    manager.stop_tasks();
    manager.environment.push(("NOTIFY_SOCKET".to_owned(), path.display().to_string()));
    manager.environment.push(("WATCHDOG_USEC".to_owned(), "30000000".to_owned()));
    manager.start();
    cluster.await_nodes();

    cluster
        .run("service create --name web host sh -c 'echo inherited:$NOTIFY_SOCKET$WATCHDOG_USEC:; exec sleep 1000'")
        .ok();
    cluster.await_logs("web", "| inherited::", 1);
    assert!(cluster.manager().log_since(0).contains("cannot send \"READY=1"));
}

/// A manager whose standard input is `device`, after a SIGHUP.
fn after_hangup(device: &str) -> Swarm {
    let mut swarm = Swarm::empty();
    let script = format!("exec \"$@\" <>{device}");
    swarm.join(|manager| manager.wrapper = ["sh", "-c", &script, "sh"].map(str::to_owned).to_vec());
    swarm.managers[0].signal(Signal::HUP);
    swarm
}

#[test]
fn a_hangup_does_not_end_a_manager_without_a_terminal() {
    let mut swarm = after_hangup("/dev/null");
    swarm.managers[0].create_config("still-here", b"x");
    assert!(!swarm.managers[0].log_since(0).contains("asked to stop"));
    // After a first order to stop, this would be the second one, which exits 1.
    swarm.managers[0].signal(Signal::TERM);
    assert_eq!(swarm.managers[0].ended(), Some(0));
}

#[test]
fn a_closed_terminal_ends_a_manager_as_any_order_to_stop() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
    let mut swarm = after_hangup("/dev/ptmx");
    if u64::from_str_radix(ignored.trim(), 16).unwrap() & 1 == 1 {
        // These tests run under `nohup`, and so does the manager.
        swarm.managers[0].create_config("still-here", b"x");
        swarm.managers[0].signal(Signal::TERM);
    }
    assert_eq!(swarm.managers[0].ended(), Some(0));
}
