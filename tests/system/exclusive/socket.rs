//! The socket of a task with `skep.maps`.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Boxes, FLAGS, signal_shim};
use crate::boxes::history::{self, Call, Outcome};
use crate::frame::{Host, Lan, binary, quote};
use crate::processes::push_curl;

const IDLE: &str = "--stop-signal KILL";

/// Runs a script in the task of a service.
fn inside(host: &Host, service: &str, script: &str) -> String {
    host.skep(&format!("exec {service} sh -c {}", quote(script))).ok()
}

/// Returns the status of a request that a task makes with curl.
fn status(host: &Host, service: &str, arguments: &str) -> String {
    inside(
        host,
        service,
        &format!("/usr/bin/curl -s -o /dev/null -w '%{{http_code}}' --unix-socket $SKEP_MAPS {arguments}"),
    )
}

#[test]
fn a_task_on_a_worker_reaches_only_its_own_maps_and_its_socket_outlives_the_daemon() {
    let Some(lan) = Lan::start_with(&["python3"]) else { return };
    let Some(image) = push_curl(&lan) else { return };
    let [manager, worker] = ["m", "w"].map(|name| lan.host(name));
    manager.start_node(FLAGS);
    worker.join(&manager, "worker", FLAGS);
    manager.skep("map put badges 4711 ann; skep map put vault pin 1234").ok();
    let create = format!("service create -q {IDLE} --constraint node.hostname==w --user 65534");
    for (name, image) in [("process", "host"), ("container", &image)] {
        manager.skep(&format!("{create} --name {name} --label skep.maps=doors,badges:ro {image} sleep 1000")).ok();
    }
    let check = || {
        for service in ["process", "container"] {
            manager.until_eq("200", || status(&manager, service, "http://skep/badges/4711"));
            for (arguments, expected) in [
                ("-X PUT -d on http://skep/doors/front", "204"),
                ("-X PUT -H 'If-None-Match: *' -d on http://skep/doors/front", "412"),
                ("-X PUT -d eve http://skep/badges/4711", "403"),
                ("http://skep/vault/pin", "403"),
                ("'http://skep/vault?watch'", "403"),
                ("'http://skep/badges/4711?local'", "503"),
            ] {
                assert_eq!(status(&manager, service, arguments), expected, "{service}: {arguments}");
            }
        }
    };
    check();

    // A task of the same user, and root itself, are strangers.
    manager.skep(&format!("{create} --name stranger host sleep 1000")).ok();
    let socket = inside(&manager, "process", "echo $SKEP_MAPS");
    let request = format!("curl -s --unix-socket {socket} http://skep/badges/4711");
    assert_eq!(inside(&manager, "stranger", &request), "this socket is another task's");
    assert_eq!(worker.sh(&request).ok(), "this socket is another task's");
    let task_dir = format!("$PWD/data/shim/tasks/{}", inside(&manager, "process", "echo $SKEP_TASK_ID"));
    let in_namesake = format!("unshare --mount sh -ec \"mount -t tmpfs tmpfs {task_dir}; cd {task_dir}; {request}\"");
    assert_eq!(worker.sh(&in_namesake).ok(), "this socket is another task's");

    let tasks = manager.skep("service ps -q process container").ok();
    worker.install(&binary());
    worker.kill("node", "TERM");
    worker.start_node(FLAGS);
    signal_shim(&worker, "KILL");
    manager.until("skep exec process true && skep exec container true");
    check();
    for (change, local) in [("promote", "200"), ("demote", "503")] {
        manager.skep(&format!("node {change} w")).ok();
        for (path, expected) in [("4711", "200"), ("4711?local", local)] {
            let curl =
                format!("curl -s -o /dev/null -w %{{http_code}} --unix-socket $SKEP_MAPS http://skep/badges/{path}");
            manager.until_eq(expected, || manager.skep(&format!("exec process sh -c {}", quote(&curl))).stdout);
        }
    }
    assert_eq!(manager.skep("service ps -q process container").ok(), tasks);
}

/// Tries each limit, and prints the statuses. It leaves its connections open, among them one that never reads its watch.
const GREEDY: &str = r#"
import os, socket, time
def send(request):
    client = socket.socket(socket.AF_UNIX)
    client.connect(os.environ["SKEP_MAPS"])
    client.sendall(request)
    return client
def status(client):
    return client.recv(12)[9:].decode()
def put(length):
    return b"PUT /m/big HTTP/1.1\r\nHost: skep\r\nContent-Length: %d\r\n\r\n" % length
found = [status(send(request)) for request in [
    put(256 << 10) + b"x" * (256 << 10), put(1 << 40), b"GET /m/" + b"k" * 70000, b"hello\r\n\r\n"]]
time.sleep(2)
watches = []
for _ in range(65):
    watches.append(send(b"GET /m?watch HTTP/1.1\r\nHost: skep\r\n\r\n"))
    found.append(status(watches[-1]))
unfinished = [send(b"GET /m") for _ in range(200)]
found.append(status(unfinished[-1]))
print(*found[:5], *found[-3:], flush=True)
time.sleep(1000)
"#;

#[test]
fn a_task_at_all_its_limits_is_refused_and_stalls_no_other() {
    let Some(lan) = Lan::start_with(&["python3"]) else { return };
    let host = lan.host("m");
    host.start_node(FLAGS);
    host.write(
        "lab/compose.yaml",
        "services: {a: {image: host, command: sleep 9, deploy: {labels: {skep.exclusive: 5s}}}}",
    );
    host.sh("cd lab; skep up --dry-run").refused_with_hint(3, &["an election can kill"]);
    let create = format!("service create -q {IDLE} --label skep.maps=m:rw,");
    host.skep(&format!("{create} --name modest host sleep 1000")).ok();
    host.skep(&format!("{create} --name greedy host python3 -c {}", quote(GREEDY))).ok();
    assert_eq!(host.until("skep service logs --raw greedy | grep ."), "204 413 431 400 200 200 429 429");
    assert_eq!(status(&host, "modest", "-X PUT -d 1 http://skep/m/k"), "204");
    // A listing of this size does not fit into one answer of the manager.
    let curl = "curl -fs --unix-socket $SKEP_MAPS";
    inside(&host, "modest", &format!("{curl} -o big http://skep/m/big && {curl} -T big 'http://skep/m/big[1-15]'"));
    for (prefix, entries) in [("big2", 1), ("big1", 7), ("big", 16)] {
        let listing = inside(&host, "modest", &format!("{curl} http://skep/m?prefix={prefix}"));
        let listing: Vec<Value> = serde_json::from_str(&listing).unwrap();
        assert_eq!((listing.len(), listing[0]["value"].as_str().unwrap().len()), (entries, 256 << 10));
    }
    let watch = "curl -sN --unix-socket $SKEP_MAPS -m 2 'http://skep/m?prefix=k&watch' | head -n 1";
    assert_eq!(serde_json::from_str::<Value>(&inside(&host, "modest", watch)).unwrap()["value"], "1");
}

/// The guard is stopped, as on a frozen machine, so the task outlives its permit.
#[test]
#[ignore = "slow"]
fn the_write_of_a_revoked_task_is_refused() {
    let Some(boxes) = Boxes::start() else { return };
    let statuses = boxes.lan.outside.path().join("statuses");
    let put =
        "curl -s -o /dev/null -w \"$SKEP_NODE_NAME %{http_code}\\n\" --unix-socket $SKEP_MAPS -X PUT http://skep/m/k";
    let script = format!("trap '' TERM; while sleep 0.2; do {put} -d $SKEP_NODE_NAME >>{}; done", statuses.display());
    let labels = "--label skep.exclusive=10s --label skep.maps=m --user 0 --stop-grace-period 10m";
    boxes.hosts[0].skep(&format!("service create -q --name a {labels} host sh -c {}", quote(&script))).ok();
    let first = boxes.hosts[0].until("skep map get m k");
    let index = first[1..].parse::<usize>().unwrap() - 1;
    let (old, other) = (&boxes.hosts[index], &boxes.hosts[(index + 1) % 3]);
    old.sh("pkill -STOP -x task-guard").ok();
    boxes.lan.set_link(old, "down");
    let second = other.until(&format!("skep map get m k | grep -v {first}"));
    boxes.lan.set_link(old, "up");
    boxes.lan.outside.until(&format!("grep -x '{first} 409' statuses"));
    assert_eq!(other.skep("map get m k").ok(), second);
    old.sh("pkill -CONT -x task-guard").ok();
    old.until("! pgrep -x task-guard");
}

/// Reads, puts and swaps one key at random, and logs each call as `[began, ended, value, expected, status, version]`.
const CLIENT: &str = r#"
import http.client, json, os, random, socket, sys, time
class Maps(http.client.HTTPConnection):
    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(os.environ["SKEP_MAPS"])
log = open(f"{sys.argv[1]}/calls", "a", buffering=1)
maps, seen = Maps("skep"), None
while not os.path.exists(f"{sys.argv[1]}/stop"):
    value, expected = random.choice([(None, None), (random.getrandbits(60), None), (random.getrandbits(60), seen)])
    began, status, version = time.monotonic_ns(), 504, 0
    try:
        headers = {"If-Match": f'"{expected}"'} if expected else {}
        maps.request("PUT" if value else "GET", "/m/k", value and str(value), headers)
        answer = maps.getresponse()
        body, status = answer.read(), answer.status
        if status < 300:
            seen = version = int(answer.getheader("ETag").strip('"'))
            value = value or int(body)
    except (OSError, http.client.HTTPException):
        maps.close()
    log.write(json.dumps([began, time.monotonic_ns(), value, expected, status, version]) + "\n")
    time.sleep(0.005)
os._exit(0)
"#;

#[test]
#[ignore = "slow"]
fn calls_through_the_sockets_of_managers_and_a_worker_are_linearizable_under_faults() {
    let Some(boxes) = Boxes::start() else { return };
    let worker = boxes.lan.host("w");
    worker.join(&boxes.hosts[0], "worker", FLAGS);
    let dir = boxes.lan.outside.path();
    let flags = "--mode global --user 0 --restart-condition none --label skep.maps=m";
    let command = format!("host python3 -c {} {}", quote(CLIENT), dir.display());
    boxes.hosts[0].skep(&format!("service create -q --name client {flags} {command}")).ok();
    let pause = || std::thread::sleep(Duration::from_secs(4));
    for (index, host) in boxes.hosts.iter().enumerate() {
        boxes.lead_at(index);
        boxes.lan.set_link(host, "down");
        pause();
        boxes.lan.set_link(host, "up");
        boxes.until_whole();
        boxes.lead_at(index);
        host.freeze("node", pause);
        host.kill("node", "KILL");
        host.start_node(FLAGS);
        boxes.until_whole();
    }
    pause();
    boxes.lan.outside.write("stop", "");
    for host in boxes.hosts.iter().chain([&worker]) {
        host.until("! pgrep -x python3");
    }

    let origin = Instant::now();
    let log = std::fs::read_to_string(dir.join("calls")).unwrap();
    let calls: Vec<Call> = log.lines().filter_map(|line| read_call(origin, line)).collect();
    let mut versions = history::versions(&calls, &[]);
    versions.extend(boxes.hosts[0].rows("map ls m")[0]["version"].as_u64());
    assert_eq!(history::check_linearizable(&calls, &versions), Ok(()));
    let count = |is_kind: fn(&Outcome) -> bool| calls.iter().filter(|call| is_kind(&call.outcome)).count();
    let counts = [
        count(|outcome| matches!(outcome, Outcome::Read { .. })),
        count(|outcome| matches!(outcome, Outcome::Written { expected: Some(_), .. })),
        count(|outcome| matches!(outcome, Outcome::Overtaken { .. })),
        count(|outcome| matches!(outcome, Outcome::Refused { .. } | Outcome::Unknown { .. })),
    ];
    println!("of {} calls, these are reads, swaps, lost swaps and failures: {counts:?}", calls.len());
    assert!(!counts.contains(&0));
}

/// Returns nothing for a read that has failed.
fn read_call(origin: Instant, line: &str) -> Option<Call> {
    let (began, ended, value, expected, status, version): (u64, u64, Option<u64>, Option<u64>, u16, u64) =
        serde_json::from_str(line).unwrap();
    let outcome = match (status, value) {
        (404, None) => Outcome::Read { version: 0, value: 0 },
        (503 | 504, None) => return None,
        (200, Some(value)) => Outcome::Read { version, value },
        (204, Some(value)) => Outcome::Written { value, expected, version },
        (412, Some(value)) => Outcome::Overtaken { value, expected: expected.unwrap() },
        (503, Some(value)) => Outcome::Refused { value },
        (504, Some(value)) => Outcome::Unknown { value },
        _ => panic!("this answer is not expected: {line}"),
    };
    let [began, ended] = [began, ended].map(|nanos| origin + Duration::from_nanos(nanos));
    Some(Call { began, ended, outcome })
}
