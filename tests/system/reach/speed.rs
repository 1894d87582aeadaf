//! Prints what `exec` and pushed images cost. Run it with `--nocapture` on an idle machine.

use std::time::Duration;

use super::start;
use crate::frame::{Host, IMAGE, REGISTRY, Swarm, run_alone};

#[test]
#[ignore = "a measurement"]
fn of_exec_and_of_pushed_images() {
    run_alone();
    let Some(swarm) = start(&["openssl", "socat"]) else { return };
    println!("\n| | skep | compared with | ratio |\n|---|---|---|---|");
    short_commands(&swarm);
    a_large_image(&swarm);
    a_large_stream(&swarm);
}

fn short_commands(swarm: &Swarm) {
    let [h1, _, h3] = &swarm.hosts;
    h3.docker(&format!("run -d --name own {IMAGE} sleep 100000")).ok();
    let docker = median(21, h3, "docker exec own true");
    let what = "`exec` of `true` in a built-in container on another node; a local `docker exec`";
    compare(what, median(21, h1, "skep exec app_web.h2 true"), docker);
    compare("the same in a process", median(21, h1, "skep exec plain.h2 true"), docker);
}

fn a_large_image(swarm: &Swarm) {
    let [h1, _, h3] = &swarm.hosts;
    h3.sh(r"mkdir /var/tmp/large; docker export own | tar -C /var/tmp/large -x
            find /usr/lib -type f -size -8M -printf '%s %p\n' | sort -k2 |
                awk 'NF == 2 && (sum += $1) < 200e6 { print $2 }' | xargs cp --parents -t /var/tmp/large")
        .ok();
    let run_everywhere = |image: &str, push: &str| {
        // The name gives each image a layer of its own.
        h3.sh(&format!("cd /var/tmp/large; echo {image} >name; tar -c . | docker import - {image}")).ok();
        let create = format!("skep service create -q --name large --mode global --stop-signal KILL {image} sleep 1000");
        let took = time(h3, &format!("{push}; docker rmi {image}")) + time(h1, &create);
        h1.skep("service rm large").ok();
        took
    };
    let pushed = run_everywhere("large", "docker save large | skep image push -q -");
    let pulled = run_everywhere(&format!("{REGISTRY}/large"), &format!("docker push -q {REGISTRY}/large"));
    compare("an image of 200 MB runs on three nodes, by `image push`; by `docker push` and a registry", pushed, pulled);
}

fn a_large_stream(swarm: &Swarm) {
    let [h1, h2, _] = &swarm.hosts;
    h1.sh("head -c 1G /dev/zero >/var/tmp/data").ok();
    h2.sh("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=h2 -keyout pem -out pem")
        .ok();
    h2.spawn("socat", "socat -b 131072 -u OPENSSL-LISTEN:4433,cert=pem,verify=0,fork,reuseaddr /dev/null");
    h2.until("ss -Hltn 'sport = 4433' | grep .");
    let exec = "skep exec -i app_web.h2 sh -c 'cat >/dev/null' </var/tmp/data";
    let socat = format!("socat -b 131072 -u /var/tmp/data OPENSSL:{}:4433,verify=0", h2.address);
    compare("1 GB through `exec` to another node; through TLS with socat", median(3, h1, exec), median(3, h1, &socat));

    h1.spawn("stream", &format!("sh -c \"while {exec}; do :; done\""));
    let slowest = (0..40).map(|round| time(h1, &format!("skep config create c{round} stack.yml"))).max().unwrap();
    println!("the slowest of 40 writes meanwhile, with the start of the command: {} ms", slowest.as_millis());
}

/// The host reads the clock, because entering it takes as long as a short command.
fn time(host: &Host, script: &str) -> Duration {
    let timed = format!(
        "began=${{EPOCHREALTIME/./}}; {{ {script}; }} >/dev/null </dev/null; echo $((${{EPOCHREALTIME/./}} - began))"
    );
    Duration::from_micros(host.sh_with_input("bash -eo pipefail", timed.as_bytes()).ok().parse().unwrap())
}

fn median(runs: usize, host: &Host, script: &str) -> Duration {
    let mut times: Vec<_> = (0..runs).map(|_| time(host, script)).collect();
    times.sort();
    times[runs / 2]
}

fn compare(what: &str, ours: Duration, other: Duration) {
    println!("| {what} | {} ms | {} ms | {:.2} |", ours.as_millis(), other.as_millis(), ours.div_duration_f64(other));
}
