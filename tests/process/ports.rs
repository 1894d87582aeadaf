//! Published ports, served by the shims of a swarm.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::shim::upgrade;
use super::swarm::{eventually, skipped};
use super::workloads::Cluster;

/// Answers each line with its task id and `$V`. Dies at once on `SIGTERM`.
const SERVER: &str = r#"perl -MIO::Socket::INET -e '
    $SIG{PIPE} = "IGNORE";
    $s = IO::Socket::INET->new(LocalAddr => "$ENV{SKEP_HOST}:$ENV{PORT}", Listen => 128, ReuseAddr => 1) or die $!;
    while ($c = $s->accept) { <$c>; print $c "$ENV{SKEP_TASK_ID} $ENV{V}"; close $c }'"#;

/// `None` if the server cannot run here.
fn start(workers: usize) -> Option<Cluster> {
    let has_perl = std::process::Command::new("perl").args(["-MIO::Socket::INET", "-e1"]).output();
    if !has_perl.is_ok_and(|output| output.status.success()) {
        skipped("perl");
        return None;
    }
    Some(Cluster::start(1, workers))
}

/// Keeps two test runs apart, and is outside the range of task ports.
fn port() -> u16 {
    10_000 + (std::process::id() % 5000) as u16
}

fn create(cluster: &Cluster, flags: &str) {
    cluster.run(&format!("service create --name web -e V=1 -p {}:80 {flags} host {SERVER}", port())).ok();
}

fn request(host: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect((host, port()))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(b"hello\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    if answer.is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(answer) }
}

/// Waits until successive requests to a host reach exactly so many tasks, and returns the answers.
#[track_caller]
fn await_tasks(host: &str, count: usize) -> BTreeSet<String> {
    eventually(&format!("{host} reaches {count} tasks"), || {
        let answers: io::Result<BTreeSet<String>> = (0..count * 4).map(|_| request(host)).collect();
        answers.ok().filter(|answers| answers.len() == count)
    })
}

/// Asserts that no request to any node fails during `change`.
fn without_failed_requests(cluster: &mut Cluster, change: impl FnOnce(&mut Cluster)) {
    struct SetOnDrop<'a>(&'a AtomicBool);
    impl Drop for SetOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let hosts: Vec<String> = cluster.nodes().map(|node| cluster.host(&node.name).to_owned()).collect();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _done = SetOnDrop(&is_done);
        scope.spawn(|| {
            for host in hosts.iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                request(host).unwrap_or_else(|error| panic!("a request to {host} failed: {error}"));
            }
        });
        change(cluster);
    });
}

#[test]
fn every_node_reaches_every_task_and_no_request_fails_during_an_update_or_a_drain() {
    let Some(mut cluster) = start(2) else { return };
    create(&cluster, "--replicas 3");
    for node in ["m1", "w1", "w2"] {
        await_tasks(cluster.host(node), 3);
    }
    without_failed_requests(&mut cluster, |cluster| {
        cluster.run("service update --env-add V=2 --update-monitor 100ms web").ok();
        cluster.run("node update --availability drain --wait w1").ok();
    });
    assert!(await_tasks(cluster.host("w1"), 3).iter().all(|answer| answer.ends_with(" 2")));
    cluster.run("service rm web").ok();
    eventually("the port is closed", || TcpStream::connect((cluster.host("w2"), port())).err());
}

#[test]
fn a_port_is_served_while_the_daemon_is_down_and_during_an_upgrade() {
    let Some(mut cluster) = start(0) else { return };
    upgrade(&mut cluster);
    create(&cluster, "--replicas 2");
    let before = await_tasks(cluster.host("m1"), 2);
    without_failed_requests(&mut cluster, |cluster| {
        cluster.node_mut("m1").kill();
        assert_eq!(await_tasks(cluster.host("m1"), 2), before);
        cluster.node_mut("m1").start();
        upgrade(cluster);
    });
    assert_eq!(await_tasks(cluster.host("m1"), 2), before);
}

#[test]
fn without_a_daemon_an_unhealthy_task_gets_no_requests_until_it_recovers() {
    let Some(mut cluster) = start(0) else { return };
    let dir = cluster.shared_dir();
    let check = format!("--health-cmd 'test ! -e {}/sick$SKEP_TASK_SLOT' --health-interval 20ms", dir.display());
    create(&cluster, &format!("--replicas 2 {check}"));
    let both = await_tasks(cluster.host("m1"), 2);
    cluster.node_mut("m1").kill();
    std::fs::write(dir.join("sick1"), "").unwrap();
    await_tasks(cluster.host("m1"), 1);
    std::fs::remove_file(dir.join("sick1")).unwrap();
    assert_eq!(await_tasks(cluster.host("m1"), 2), both);
}

#[test]
fn a_task_answers_its_open_connection_before_it_is_signalled() {
    let Some(cluster) = start(1) else { return };
    create(&cluster, "--constraint node.hostname==w1");
    await_tasks(cluster.host("m1"), 1);
    let mut open = TcpStream::connect((cluster.host("m1"), port())).unwrap();
    cluster.run("service scale -d web=0").ok();
    let tasks = cluster.node("w1").dir.join("shim/tasks");
    eventually("the shim is told to stop the task", || {
        let mut records =
            std::fs::read_dir(&tasks).ok()?.flatten().map(|task| std::fs::read_to_string(task.path().join("record")));
        let is_draining = |record: &str| record.contains("published_port") && record.contains("requested");
        records.any(|record| record.is_ok_and(|record| is_draining(&record))).then_some(())
    });
    open.write_all(b"hello\n").unwrap();
    assert!(io::read_to_string(open).unwrap().ends_with(" 1"));
}

#[test]
fn a_port_that_a_node_cannot_bind_is_explained_and_retried() {
    let Some(cluster) = start(0) else { return };
    let other = TcpListener::bind((cluster.host("m1"), port())).unwrap();
    create(&cluster, "-d");
    eventually("the port is explained", || {
        cluster.run("service why web").stdout.contains("already in use").then_some(())
    });
    drop(other);
    await_tasks(cluster.host("m1"), 1);
}

#[test]
fn in_host_mode_the_task_binds_the_published_port() {
    let Some(cluster) = start(1) else { return };
    let publish = format!("-p mode=host,published={},target=80 --constraint node.hostname==w1", port());
    cluster.run(&format!("service create --name web {publish} host {SERVER}")).ok();
    await_tasks(cluster.host("w1"), 1);
    assert_eq!(request(cluster.host("m1")).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
}

#[test]
fn a_removed_port_is_listed_as_long_as_an_old_task_holds_it() {
    let Some(cluster) = start(0) else { return };
    let flags = format!("-p mode=host,published={},target=80 --update-order start-first", port());
    cluster.run(&format!("service create --name web {flags} --update-monitor 1ms host {SERVER}")).ok();
    let held = format!("{}->80/tcp", port());

    let failed =
        cluster.run("service update --publish-rm 80 --health-cmd false --health-interval 100ms --health-retries 1 web");
    assert_eq!(failed.code, Some(7), "{failed:?}");
    assert!(request(cluster.host("m1")).is_ok());
    assert_eq!(cluster.rows("service ls")[0]["ports"], held);

    // The server would crash without its port.
    cluster.run("service update --no-healthcheck --args 'sleep 600' web").ok();
    eventually("the port is gone", || (cluster.rows("service ls")[0]["ports"] == "").then_some(()));
    assert!(request(cluster.host("m1")).is_err());
}

#[test]
fn a_daemon_gets_its_ports_whatever_is_published() {
    let Some(mut cluster) = start(0) else { return };
    let own_port = cluster.node("m1").addr.rsplit_once(':').unwrap().1.to_owned();
    let refused = cluster.run(&format!("service create -d --name own -p {own_port}:80 host sleep 600"));
    assert!(refused.stderr.contains("as --listen of node m1"), "{}", refused.stderr);
    create(&cluster, "");
    await_tasks(cluster.host("m1"), 1);
    let http = format!("{}:{}", cluster.host("m1"), port());
    let node = cluster.node_mut("m1");
    node.kill();
    node.arguments.extend(["--http".to_owned(), http.clone()]);
    node.start();
    eventually("the port is explained", || {
        cluster.run("service why web").stdout.contains("it is the port of the node's --http").then_some(())
    });
    let node = cluster.node_mut("m1");
    node.kill();
    node.arguments.truncate(node.arguments.len() - 2);
    node.arguments.extend(["--publish-addr".to_owned(), "127.0.31.1,127.0.31.2".to_owned()]);
    node.start();
    assert_eq!(await_tasks("127.0.31.1", 1), await_tasks("127.0.31.2", 1));
    assert_eq!(TcpStream::connect(http).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
}
