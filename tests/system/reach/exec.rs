//! `skep exec` to another node, on a terminal and in a pipe.

use std::time::Duration;

use super::{start, targets};
use crate::frame::{Host, IMAGE, Lan, Runtime, quote, run_alone};

#[test]
#[ignore = "slow"]
fn exec_carries_terminals_and_large_streams_to_every_kind_of_task() {
    run_alone();
    let Some(swarm) = start(&["tmux"]) else { return };
    let [h1, h2, _] = &swarm.hosts;
    let terms = || swarm.hosts.each_ref().map(|host| host.skep("--json raft status").json()["term"].as_u64().unwrap());
    // On the disk, the file would delay the managers' logs.
    let checksum = h1.sh("head -c 1G /dev/urandom | tee /var/tmp/data | cksum").ok();
    let before = terms();
    for (service, home) in targets(&swarm) {
        let task = format!("{service}.{}", home.name);
        a_shell_follows_the_window_and_takes_ctrl_c(h1, &task, home);
        let both_ways = h1.sh_within(Duration::from_secs(600), &format!("skep exec {task} cat </var/tmp/data | cksum"));
        assert_eq!(both_ways.ok(), checksum, "{task}");
        a_slow_reader_gets_all_output(h1, &task);
        a_killed_client_leaves_no_process(h1, &task, home);
    }
    assert_eq!(terms(), before, "the streams have caused an election");
    ctrl_c_cancels_a_query_of_psql(h1, h2);
}

/// Docker discards what is still in the pipes soon after the exit. That happens only if the output just fills all buffers on its
/// way, so the sizes are closer to each other than those pipes are large.
#[test]
#[ignore = "slow"]
fn a_stalled_reader_gets_output_of_any_size_from_an_engine() {
    run_alone();
    let Some(lan) = Lan::start_with(&["docker", "dockerd"]) else { return };
    let host = lan.host_with("m", Runtime::Runc);
    host.start_engine();
    host.start_node("--engine-socket /run/docker.sock");
    host.skep(&format!("service create -q --name box {IMAGE} sleep 1000")).ok();
    let sizes = "seq 1000000 100000 4000000";
    let read = "skep exec box head -c $size /dev/zero | (sleep 10; wc -c)";
    let counts = host.sh(&format!("for size in $({sizes}); do {read} & sleep 0.5; done | sort -n")).ok();
    assert_eq!(counts, host.sh(sizes).ok());

    // A one-off task may fill the engine's own buffers and exit before skep has seen it start.
    for size in (1_000_000..=1_800_000).step_by(50_000) {
        let count = host.sh(&format!("skep service run box head -c {size} /dev/zero | wc -c")).ok();
        assert_eq!(count, size.to_string());
    }
}

fn a_shell_follows_the_window_and_takes_ctrl_c(client: &Host, task: &str, home: &Host) {
    let terminal = Terminal::open(client, task, "sh");
    terminal.until_shows(|line| line.ends_with(['$', '#']));
    terminal.enter("stty size", "30 100");
    terminal.tmux("resize-window -x 120 -y 40");
    client.until_eq(true, || terminal.tmux(r"send-keys 'stty size' Enter \; capture-pane -p").contains("\n40 120"));
    terminal.enter("clear; echo sleeps; sleep 1001", "sleeps");
    home.until_eq(1, || home.processes("sleep 1001"));
    terminal.tmux("send-keys C-c");
    home.until_eq(0, || home.processes("sleep 1001"));
    terminal.enter("echo code $?", "code 130");
    terminal.enter("exit 7", "ended 7");
}

/// The reader stalls while the program writes its last megabyte and exits.
fn a_slow_reader_gets_all_output(client: &Host, task: &str) {
    let sizes = ["3000000", "6000000", "9000000"];
    for size in sizes {
        let read = format!("skep exec {task} head -c {size} /dev/zero | (sleep 5; wc -c)");
        client.spawn(&format!("{task}-{size}"), &format!("sh -c '{read}'"));
    }
    client.until_eq(sizes, || sizes.map(|size| client.log(&format!("{task}-{size}")).trim().to_owned()));
}

fn a_killed_client_leaves_no_process(client: &Host, task: &str, home: &Host) {
    client.spawn("client", &format!("skep exec {task} sh -c 'sleep 1002 & sleep 1002' </dev/zero"));
    home.until_eq(2, || home.processes("sleep 1002"));
    client.kill("client", "KILL");
    home.until_eq(0, || home.processes("sleep 1002"));
}

fn ctrl_c_cancels_a_query_of_psql(client: &Host, home: &Host) {
    let terminal = Terminal::open(client, "app_db", "psql -h 127.0.0.1 postgres");
    terminal.until_shows(|line| line == "postgres=#");
    terminal.enter("select pg_sleep(1000);", "pg_sleep(1000);");
    home.until_eq(1, || home.processes("postgres: .* SELECT *"));
    terminal.tmux("send-keys C-c");
    terminal.until_shows(|line| line.contains("canceling statement"));
    terminal.enter("select 6 * 7;", " 42");
}

/// A command of skep in a window of tmux, which ends with its host.
pub struct Terminal<'a> {
    host: &'a Host,
    name: &'a str,
}

impl<'a> Terminal<'a> {
    fn open(host: &'a Host, task: &'a str, command: &str) -> Self {
        Self::of(host, task, &format!("exec {task} {command}"))
    }

    pub fn of(host: &'a Host, name: &'a str, line: &str) -> Self {
        let terminal = Self { host, name };
        terminal.tmux(&format!("new-session -d -x 100 -y 30 'skep {line}; echo ended $?; sleep 1000'"));
        terminal
    }

    /// Types a line, and waits until a line of the screen ends with `answer`.
    #[track_caller]
    pub fn enter(&self, text: &str, answer: &str) {
        // tmux takes a final semicolon for the end of its command.
        self.tmux(&format!("send-keys {} Enter", quote(&format!("{text} "))));
        self.until_shows(|line| line.ends_with(answer));
    }

    #[track_caller]
    pub fn until_shows(&self, wanted: impl Fn(&str) -> bool) {
        self.host.until_eq(None, || Some(self.tmux("capture-pane -p")).filter(|screen| !screen.lines().any(&wanted)));
    }

    #[track_caller]
    pub fn tmux(&self, line: &str) -> String {
        self.host.sh(&format!("tmux -S {}.tmux {line}", self.name)).ok()
    }
}
