//! Identical boxes with systemd and a firewall, and the example for embedders on a small one.

use super::{create, prepare, task_pids};
use crate::embedding::example;
use crate::frame::{Guest, Mirror, Switch};

#[test]
#[ignore = "slow"]
fn three_boxes_with_one_command_line_form_a_swarm_and_one_boots_alone() {
    let Some(mirror) = Mirror::start() else { return };
    let switch = Switch::start();
    let guests = Guest::start_boxes(&mirror, &switch);
    let founders = guests.each_ref().map(|guest| guest.address.clone()).join(",");
    for index in [2, 0, 1] {
        prepare(&guests[index]);
        guests[index].op(&format!("echo {SECRET} >secret")).ok();
        let line = format!(
            "sudo ./skep install --profile sdcard --boot-alone --founders {founders} --founder-secret-file secret"
        );
        eprintln!("{}", guests[index].op(&line).ok());
    }
    let [one, two, three] = &guests;
    two.until("[ $(skep members --json | grep -c '\"voter\"') = 3 ]");

    two.op("echo hush | sudo skep secret create key -").ok();
    let script =
        "ln -sf /run/secrets/key /data/key; [ -e /data/born ] || cat /proc/sys/kernel/random/uuid >/data/born; sync
        exec busybox httpd -f -h /data";
    let flags =
        "--constraint node.hostname==vm2 --secret key --mount source=data,target=/data -p 80:80 --entrypoint sh";
    create(two, &format!("site {flags} nginx -c '{script}'"));
    let page = two.until(VISIT);
    assert!(page.starts_with("hush\n"), "{page}");
    two.until("test -s /var/lib/skep/boot-memo; sync");

    for guest in &guests {
        guest.cut_power();
    }
    two.boot();
    assert_eq!(two.until(VISIT), page);
    let pids = task_pids(two);

    one.boot();
    three.boot();
    for guest in [one, three] {
        assert_eq!(guest.until(VISIT), page);
    }
    two.until("skep status; skep service ps site | grep -i running");
    assert_eq!(task_pids(two), pids);
}

#[test]
#[ignore = "slow"]
fn the_example_runs_with_256_mb() {
    let Some(boxes) = example("boxes") else { return };
    let Some(mirror) = Mirror::start() else { return };
    let guest = Guest::start(2, &mirror);
    guest.put(&boxes, "/usr/local/bin/boxes");
    guest.write("/etc/secret", SECRET);
    guest.resize(256, 1);
    guest.root("systemd-run --unit boxes boxes /var/lib/boxes /etc/secret 0.0.0.0:4242 198.51.100.2:4242").ok();
    guest.until("journalctl -u boxes | grep 'runs in the mode normal'; journalctl -u boxes | grep 'meter read'");
    eprintln!("{}", guest.root("grep Pss: /proc/$(systemctl show -P MainPID boxes)/smaps_rollup; free -m").ok());
}

const SECRET: &str = "q3JxT0mYb7Zk1VwLp9RfAg==";
const VISIT: &str = "curl -fsm 10 127.0.0.1/key; curl -fsm 10 127.0.0.1/born";
