//! Jobs across a crash of the shim.

use crate::frame::{Host, IMAGE, Lan, Runtime};

#[test]
fn a_job_keeps_its_exit_code_across_a_crash_of_the_shim() {
    let Some(lan) = Lan::start() else { return };
    check(&lan.host("m"));
}

#[test]
#[ignore = "slow: repeats the test of crun with runc"]
fn a_job_of_runc_keeps_its_exit_code_across_a_crash_of_the_shim() {
    let Some(lan) = Lan::start() else { return };
    check(&lan.host_with("m", Runtime::Runc));
}

fn check(host: &Host) {
    host.start_node("--containers builtin");
    host.sh("mkdir -m 777 /run/out").ok();
    let container = format!("--mount type=bind,src=/run/out,dst=/run/out {IMAGE}");
    let with_terminal = format!("--tty {container}");
    // Each job ends with its code once the file of its moment exists.
    let jobs = [
        ("process-dead", "host", "dead", 0),
        ("process-adopted", "host", "adopted", 0),
        ("process-failed", "--restart-condition none host", "dead", 3),
        ("container-dead", &container, "dead", 0),
        ("container-adopted", &with_terminal, "adopted", 0),
        ("container-failed", &format!("--restart-condition none {container}"), "adopted", 3),
    ];
    for (name, flags, moment, code) in jobs {
        let script = format!("echo >>/run/out/{name}; until [ -e /run/out/{moment} ]; do sleep 0.1; done; exit {code}");
        host.skep(&format!("service create -d -q --mode replicated-job --name {name} {flags} sh -c '{script}'")).ok();
    }
    host.skep("service create -d -q --mode replicated-job --name stopped host sleep 1001").ok();
    host.skep("service create -d -q --name ordinary host sleep 1002").ok();
    host.until_eq(8, || host.rows("task ls").iter().filter(|task| task["state"] == "running").count());
    let keepers = || host.processes(".* shim-helper keep");
    assert_eq!(keepers(), 7, "only jobs have a keeper");

    host.kill("node", "KILL");
    host.sh("kill -KILL $(cat data/shim/lock); touch /run/out/dead").ok();
    host.until_eq(4, keepers);
    host.start_node("--containers builtin");
    host.skep("service wait -q process-dead container-dead").ok();
    host.sh("touch /run/out/adopted").ok();
    for (name, _, _, code) in jobs {
        let ended = host.skep(&format!("service wait -q {name}"));
        if code == 0 {
            ended.ok();
        } else {
            ended.refused(7, &["non-zero exit (3)"]);
        }
        assert_eq!(host.sh(&format!("wc -l </run/out/{name}")).ok(), "1", "the runs of {name}");
    }
    host.skep("service rm stopped").ok();
    host.until_eq((0, 0), || (host.processes("sleep 1001"), keepers()));

    let create = "service create -q --mode replicated-job --restart-condition none";
    host.skep(&format!("{create} --name missing host no-such-program")).refused(7, &["command not found in PATH"]);
    host.skep(&format!("{create} --name absent {IMAGE} no-such-program")).refused(7, &["no-such-program"]);
    host.skep(&format!("{create} --name quick host sh -c 'sleep 1003 &'")).ok();
    assert_eq!((host.processes("sleep 1003"), keepers()), (0, 0));
}

#[test]
fn a_runtime_that_cannot_run_is_quoted() {
    let Some(lan) = Lan::start() else { return };
    let host = lan.host("m");
    host.start_node("--containers builtin");
    let create = "service create -q --mode replicated-job --restart-condition none";
    host.skep(&format!("{create} --name first {IMAGE} true")).ok();
    host.write("broken", "#!/bin/sh\necho 'crun: error while loading shared libraries' >&2; exit 127\n");
    host.sh("chmod +x broken; mount --bind broken $(command -v crun)").ok();
    host.skep(&format!("{create} --name second {IMAGE} true")).refused(7, &["(127): crun: error while loading"]);
}
