//! `skep service run` with runc, crun and dockerd, and for a process.

use std::time::Duration;

use super::exec::Terminal;
use crate::frame::{Containers, Host, Image, Lan, Runtime, Swarm};
use crate::needs;

/// No task of `box` or `plain` can start.
#[test]
#[ignore = "slow"]
fn a_command_runs_once_in_a_new_task_of_every_kind_and_leaves_nothing() {
    let kinds = [Containers::Builtin(Runtime::Runc), Containers::Builtin(Runtime::Crun), Containers::Engine];
    let Some(swarm) = needs::tool("tmux").then(|| Swarm::prepare(kinds)).flatten() else { return };
    let Some(image) = Image::busybox() else { return };
    image.write_program("/entry", "#!/bin/sh\nENTERED=yes exec \"$@\"\n");
    swarm.form("worker");
    let [h1, h2, h3] = &swarm.hosts;
    h1.skep(&format!("image push -q {}", image.archive("box:latest"))).ok();
    h1.sh("printf hunter2 | skep secret create key -; skep network create net; head -c 20M /dev/urandom >bytes").ok();
    let broken = "-q --detach --restart-condition none --secret key -e A=1 -e B=2";
    h1.skep(&format!("service create {broken} --name box --network net --health-cmd false -p 80:80 box nothing")).ok();
    h1.skep(&format!("service create {broken} --name plain host nothing")).ok();
    h1.skep("service create -q --name web --network net box httpd -f -h /etc").ok();

    h1.spawn("long", "skep service run --node h2 box sleep 1004");
    for (service, home) in [("box", h1), ("box", h2), ("box", h3), ("plain", h2)] {
        let run = format!("service run --node {}", home.name);
        streams_are_separate_and_whole(h1, &run, service);
        a_terminal_has_its_size_and_takes_ctrl_c(h1, &run, service, home);
        h1.skep(&format!("{run} {service} nothing")).refused(127, &["nothing"]);
        h1.spawn("client", &format!("skep {run} {service} sleep 1002"));
        home.until_eq(1, || home.processes("sleep 1002"));
        h1.kill("client", "KILL");
        home.until_eq(0, || home.processes("sleep 1002"));
    }
    for home in &swarm.hosts {
        let script = "echo $ENTERED $A $B $(id -un) $PWD $$ $(cat /run/secrets/key); wget -qO- web/group | head -1";
        let flags = format!("--node {} --entrypoint /entry -e 'B={{{{x' -u nobody -w /tmp", home.name);
        let said = h1.skep(&format!("service run {flags} box sh -c '{script}'")).ok();
        assert_eq!(said, "yes 1 {{x nobody /tmp 1 hunter2\nroot:x:0:", "{}", home.name);
    }
    assert!(h1.log("node").contains(r#"runs "/entry" as "nobody" in a new task of service "box""#));
    assert!(!h1.log("node").contains("ENTERED"));

    h1.skep("service create -q --name nowhere --replicas 0 --constraint node.hostname==h9 box").ok();
    h1.skep("service run nowhere true").refused(125, &["no suitable node", "constraints"]);
    h1.skep("service create -q --name absent --replicas 0 --no-resolve-image registry.test:5000/absent").ok();
    h1.skep("service run absent true").refused(125, &["absent"]);

    // Those of the killed clients end with their leases.
    for host in &swarm.hosts {
        host.until_eq(0, || host.processes(".* shim-helper (idle|launch .*)"));
    }
    h3.until("[ -z \"$(find . -name '*.client')\" ]");
    assert_eq!(h2.processes("sleep 1004"), 1, "its lease was not renewed");
    a_volume_is_the_services_own(h1);
    a_removed_service_ends_its_commands(&swarm);
}

fn streams_are_separate_and_whole(client: &Host, run: &str, service: &str) {
    let ended = client.skep(&format!("{run} {service} sh -c 'printf out; printf err >&2; exit 7'"));
    assert_eq!((ended.code, &*ended.stdout), (Some(7), "out"), "{run}: {ended:?}");
    assert!(ended.stderr.ends_with("err"), "{run}: {ended:?}");
    // The reader stalls while the program writes its last bytes and exits.
    let copy = format!("skep {run} {service} cat /dev/stdin <bytes | (head -c 19M; sleep 3; cat) | cmp - bytes");
    client.sh_within(Duration::from_secs(120), &copy).ok();
}

fn a_terminal_has_its_size_and_takes_ctrl_c(client: &Host, run: &str, service: &str, home: &Host) {
    let names = ["sh", "sleep"].map(|program| format!("{service}-{}-{program}", home.name));
    let shell = Terminal::of(client, &names[0], &format!("{run} {service} sh"));
    shell.until_shows(|line| line.ends_with(['$', '#']));
    shell.enter("stty size", "30 100");
    shell.tmux("send-keys C-c");
    shell.enter("echo alive $((6 * 7))", "alive 42");
    shell.enter("exit 7", "ended 7");
    let sleep = Terminal::of(client, &names[1], &format!("{run} {service} sleep 1001"));
    home.until_eq(1, || home.processes("sleep 1001"));
    // Until skep has heard of the start and has taken the terminal over, Ctrl-C would end the shell around it.
    client.until(&format!("stty -a -F {} | grep -q -e -isig", sleep.tmux("display -p '#{pane_tty}'")));
    sleep.tmux("send-keys C-c");
    sleep.until_shows(|line| line.ends_with("ended 130"));
}

fn a_volume_is_the_services_own(client: &Host) {
    let flags = "--mount src=files,dst=/files --label skep.volumes=pin --stop-signal KILL";
    client.skep(&format!("service create -q --name db {flags} box sleep 1000")).ok();
    client.sh("echo written | skep service run db tee /files/note").ok();
    assert_eq!(client.skep("exec db.1 cat /files/note").ok(), "written");
    client.skep("service scale -q db=0").ok();
    assert_eq!(client.skep("service run db cat /files/note").ok(), "written");
}

/// A program that exits with 0 at its stop signal has not succeeded.
fn a_removed_service_ends_its_commands(swarm: &Swarm) {
    let h1 = &swarm.hosts[0];
    h1.write("run.sh", "skep service run --node $1 box sh -c 'trap \"exit 0\" TERM; sleep 1003 & wait'; echo ended $?");
    for home in &swarm.hosts {
        h1.spawn(&home.name, &format!("sh run.sh {}", home.name));
        home.until_eq(1, || home.processes("sleep 1003"));
    }
    assert_eq!(h1.rows("service ps box").len(), 1);
    h1.sh("skep service rm box web; skep network rm net").ok();
    for home in &swarm.hosts {
        h1.until_eq(true, || h1.log(&home.name).ends_with("stopped before its command had ended\nended 125\n"));
    }
}

/// The engine starts with `--live-restore`, and is not restarted to get that flag. Docker 20.10 never starts again if it is
/// stopped while it removes a network (moby/moby#45057).
#[test]
#[ignore = "starts dockerd: run scripts/check --all"]
fn an_engine_that_ends_under_its_container_fails_the_command() {
    let Some(lan) = Lan::start_with(&["docker", "dockerd"]) else { return };
    let Some(image) = Image::busybox() else { return };
    let client = lan.host("h1");
    let home = lan.host_with("h2", Runtime::Runc);
    home.start_engine_with("--live-restore");
    client.start_node(client.container_flags());
    home.join(&client, "worker", home.container_flags());
    client.skep(&format!("image push -q {}", image.archive("box:latest"))).ok();
    client.skep("service create -q --name late --replicas 0 box").ok();
    client.until("skep service run --node h2 late true");
    client.spawn("cut", "sh -c 'skep service run --node h2 late sh -c \"echo begun; sleep 1005\"; echo ended $?'");
    client.until_eq(true, || client.log("cut").contains("begun"));
    home.kill("engine", "KILL");
    client.until_eq(true, || client.log("cut").ends_with("the rest of the output\nended 125\n"));
    home.until_eq(0, || home.processes("sleep 1005"));
}
