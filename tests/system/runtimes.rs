//! A container is the same under crun and under runc, however its programs are started.

use crate::frame::{Host, IMAGE, Lan, Runtime, quote, run_alone};

/// Runs `check` on a node of each runtime. Its shim has the score 300, as the unit's has one of its own.
fn on_both(check: impl Fn(&Lan, &Host)) {
    let Some(lan) = Lan::start() else { return };
    for (name, runtime) in [("crun", Runtime::Crun), ("runc", Runtime::Runc)] {
        let host = lan.host_with(name, runtime);
        host.spawn("node", "choom -n 300 -- skep run --containers builtin");
        host.until("skep status --timeout 1s");
        check(&lan, &host);
        assert!(host.log("node").lines().any(|line| line.contains("containers run with") && line.ends_with(name)));
    }
}

#[track_caller]
fn create(host: &Host, flags: &str, image: &str, script: &str) {
    host.skep(&format!(
        "service create -q --stop-signal KILL --restart-condition none {flags} {image} sh -c {}",
        quote(script)
    ))
    .ok();
}

/// Returns what the script prints in a container.
#[track_caller]
fn output_of(host: &Host, flags: &str, image: &str, script: &str) -> String {
    create(host, &format!("--name job --mode replicated-job {flags}"), image, &format!("exec 2>&1; {script}"));
    let output = host.skep("service logs --raw job").ok();
    host.skep("service rm job").ok();
    output
}

/// On one processor that another process keeps busy, crun returns before its container has become the shim's child.
fn check_starts(count: usize) {
    let Some(lan) = Lan::start() else { return };
    let host = lan.host("m");
    let pinned = format!("taskset -c {}", host.sh("taskset -pc $$ | grep -o '[0-9]*$'").ok());
    host.spawn("busy", &format!("{pinned} sh -c 'while :; do :; done'"));
    host.spawn("node", &format!("{pinned} skep run --containers builtin"));
    host.until("skep status --timeout 1s");
    let flags = format!("-d --name job --network host --mode replicated-job --replicas {count} --max-concurrent 2");
    create(&host, &flags, IMAGE, "sleep 0.2");
    let mut complete = 0;
    while complete < count {
        complete = crate::frame::eventually("more runs have ended", || {
            std::thread::sleep(std::time::Duration::from_secs(1));
            let tasks = host.rows("service ps job");
            let failed = tasks.iter().find(|task| task["state"] == "failed" || task["state"] == "rejected");
            assert_eq!(failed, None);
            Some(tasks.iter().filter(|task| task["state"] == "complete").count()).filter(|now| *now > complete)
        });
    }
}

#[test]
fn no_start_is_lost_with_crun_on_a_busy_processor() {
    check_starts(30);
}

#[test]
#[ignore = "slow"]
fn none_of_500_starts_is_lost() {
    run_alone();
    check_starts(500);
}

#[test]
fn mounts_and_the_user_are_as_with_docker() {
    on_both(|lan, host| {
        let image = lan.push("odd", "touch proc etc/mtab; mkdir -m 750 cache dev dev/shm");
        host.sh("echo content >file; mkdir -p tree/below; mount -t tmpfs t tree/below; chmod 777 file tree").ok();
        let dir = host.path().display();
        let flags = format!(
            "-u 1234 -w /made/up --mount type=bind,src={dir}/file,dst=/app.conf,ro --mount type=bind,src={dir}/tree,dst=/ro,ro \
             --mount type=bind,src={dir}/tree,dst=/rw --mount type=tmpfs,dst=/cache --mount type=tmpfs,dst=/dev/shm"
        );
        let script = r#"cat /app.conf; echo $HOME $PWD >/dev/stdout; stat -c %a /cache /dev/shm; readlink /etc/mtab
            for path in /app.conf /ro/a /ro/below/a /rw/below/a; do touch $path; done
            grep -c "/docker/containers/$HOSTNAME[0-9a-f]\{52\}/" /proc/self/mountinfo"#;
        let expected = "content\n/ /made/up\n750\n1777\n/proc/mounts\ntouch: /app.conf: Read-only file system\n\
                        touch: /ro/a: Read-only file system\ntouch: /ro/below/a: Read-only file system\n1";
        assert_eq!(output_of(host, &flags, &image, script), expected, "with {}", host.name);
    });
}

/// Prints the mounts, limits and privileges of a container, without the numbers and paths that differ between two starts.
///
/// Only the service's own mounts show their propagation. Beside a shared one, crun also shares the root, which has no peer.
const STATE: &str = r#"
    awk '$5 ~ "^/(m/|dev/shm$|$)" {
        tags = ""; for (i = 7; $i != "-"; i++) if ($5 ~ "^/m/") tags = tags " " substr($i, 1, 6)
        print "mount", $5, $6 tags, $(i + 1), ($(i + 1) == "tmpfs" ? $(i + 3) : "")
    }' /proc/self/mountinfo | sort
    stat -c 'mode %n %a %u:%g' /m/*
    for file in memory.max memory.swap.max cpu.max pids.max memory/memory.limit_in_bytes memory/memory.memsw.limit_in_bytes \
        memory/memory.swappiness cpu/cpu.cfs_quota_us pids/pids.max; do
        [ ! -e /sys/fs/cgroup/$file ] || echo limit ${file#*/} $(cat /sys/fs/cgroup/$file)
    done
    grep -e ^Cap -e ^NoNewPrivs -e ^Seccomp: -e ^Uid -e ^Gid /proc/self/status
    id -G; cat /proc/self/limits /proc/self/oom_score_adj /proc/sys/net/core/somaxconn; pwd
    for path in /proc/sys/kernel/shmmax /dev/spare; do (: >>$path) 2>/dev/null && echo writable $path; done; true"#;

const PROPAGATIONS: [&str; 6] = ["rprivate", "private", "rslave", "slave", "rshared", "shared"];

/// Returns a Compose file whose services use every option that reaches the runtime. The host's directory is `dir`.
fn services_with_every_option(dir: &str) -> String {
    let mut with_binds = String::new();
    for propagation in PROPAGATIONS {
        let mut binds = Vec::new();
        for (recursive, is_read_only) in
            [("enabled", false), ("disabled", false), ("writable", true), ("readonly", true)]
        {
            if recursive != "readonly" || propagation == "rprivate" {
                binds.push(format!(
                    "{{type: bind, source: {dir}/tree, target: /m/{recursive}, read_only: {is_read_only}, \
                     bind: {{recursive: {recursive}, propagation: {propagation}}}}}"
                ));
            }
        }
        with_binds += &format!("  {propagation}: {{<<: *job, volumes: [{}]}}\n", binds.join(", "));
    }
    let script = serde_json::json!(format!("exec 2>&1; {STATE}").replace('$', "$$"));
    format!(
        "name: all
x-job: &job {{image: {IMAGE}, command: [sh, -c, {script}], deploy: {{mode: replicated-job}}}}
volumes: {{data: }}
services:
{with_binds}
  mounts:
    <<: *job
    read_only: true
    shm_size: 5m
    volumes: [data:/m/volume:ro, /m/anonymous, {dir}/tree:/m/tree:ro]
    tmpfs:
      - /m/plain
      - /m/exec:exec
      - /m/noexec:exec,noexec
      - /m/open:exec,suid,dev,noatime,sync
      - /m/small:ro,size=1m,mode=700,uid=5,gid=6,nr_inodes=50
  limits:
    <<: *job
    tmpfs: [/m/plain]
    mem_limit: 32m
    memswap_limit: 48m
    mem_swappiness: 7
    cpus: 0.5
    pids_limit: 50
    oom_score_adj: 500
    ulimits: {{nofile: {{soft: 100, hard: 200}}, core: 0}}
  swapping: {{<<: *job, tmpfs: [/m/plain], mem_limit: 32m, memswap_limit: -1}}
  confined:
    <<: *job
    tmpfs: [/m/plain]
    init: true
    user: '7:8'
    group_add: ['9']
    working_dir: /m/plain
    cap_drop: [ALL]
    cap_add: [KILL]
    security_opt: [no-new-privileges]
    sysctls: {{net.core.somaxconn: 77}}
  trusted: {{<<: *job, tmpfs: [/m/plain], security_opt: [seccomp=unconfined], devices: [/dev/null:/dev/spare]}}
  privileged: {{<<: *job, tmpfs: [/m/plain], privileged: true}}
"
    )
}

#[test]
fn every_option_gives_the_same_container_under_both_runtimes() {
    let states = std::cell::RefCell::new(Vec::new());
    on_both(|_, host| {
        host.sh("mkdir -p tree/below; mount -t tmpfs t tree/below; mount --rbind tree tree; mount --make-rshared tree")
            .ok();
        host.write("compose.yaml", services_with_every_option(&host.path().display().to_string()));
        host.skep("stack deploy -q --compose").ok();
        let mut lines = Vec::new();
        for service in
            ["mounts", "limits", "swapping", "confined", "trusted", "privileged"].into_iter().chain(PROPAGATIONS)
        {
            let state = host.skep(&format!("service logs --raw all_{service}")).ok();
            lines.extend(state.lines().map(|line| format!("{service}: {line}")));
        }
        states.borrow_mut().push(lines);
    });
    let [crun, runc] = &states.into_inner()[..] else { return };
    let only_in = |one: &[String], other: &[String]| -> Vec<String> {
        one.iter().filter(|line| !other.contains(line)).cloned().collect()
    };
    assert_eq!(only_in(crun, runc), only_in(runc, crun), "crun is on the left, and runc on the right");

    // The runtimes could also agree on a wrong container.
    let line = |start: &str| crun.iter().find(|line| line.starts_with(start));
    let is_noexec = |name: &str| line(&format!("mounts: mount /m/{name} ")).unwrap().contains("noexec");
    assert_eq!(["plain", "exec", "noexec"].map(is_noexec), [true, false, true]);
    assert!(line("rprivate: mount /m/enabled/below ").is_some());
    assert_eq!(line("rprivate: mount /m/disabled/below "), None);
    for service in ["limits", "swapping"] {
        let limit = line(&format!("{service}: limit memory.limit_in_bytes"));
        let limit = limit.or(line(&format!("{service}: limit memory.max")));
        assert!(limit.is_some_and(|line| line.ends_with(" 33554432")), "{crun:#?}");
    }
}

#[test]
fn neither_the_host_nor_a_container_sees_a_mount_on_the_runtime() {
    on_both(|_, host| {
        let count = "grep -c bin/crun /proc/self/mountinfo || true";
        let before = host.sh(count).ok();
        assert_eq!(output_of(host, "", IMAGE, count), "0");
        assert_eq!(output_of(host, "--mount type=bind,src=/usr,dst=/host", IMAGE, count), before);
        assert_eq!(host.sh(count).ok(), before);
    });
}

/// Only the seccomp filter keeps a container from creating a user namespace.
#[test]
fn a_later_container_is_confined_as_the_first_one_with_its_capabilities() {
    on_both(|_, host| {
        let state = r#"unshare -U true 2>/dev/null && echo allowed || echo denied
            grep -e ^Cap -e ^NoNewPrivs -e ^Seccomp /proc/self/status; cut -d ' ' -f 5,6 /proc/self/mountinfo"#;
        let start = |name: &str, flags: &str| {
            let script = format!("({state}) >/tmp/new; mv /tmp/new /tmp/task; exec sleep 1000");
            create(host, &format!("-d --name {name} {flags}"), IMAGE, &script);
            let own = host.until(&format!("skep exec {name}.1 cat /tmp/task"));
            assert_eq!(host.skep(&format!("exec {name}.1 sh -c {}", quote(state))).ok(), own);
            own
        };
        let first = start("first", "");
        assert!(first.starts_with("denied"), "{first}");
        assert!(start("admin", "--cap-add SYS_ADMIN").starts_with("allowed"));
        assert_eq!(start("later", ""), first, "with {}", host.name);
        let reused = host.sh("grep -l seccomp_bpf_data data/shim/tasks/*/config.json | wc -l").ok();
        assert_eq!(reused, if host.name == "crun" { "1" } else { "0" });
    });
}

#[test]
fn an_exec_and_a_health_check_start_as_the_task_does() {
    on_both(|lan, host| {
        let image = lan.push("users", "echo app:x:7:7::/home/app:/bin/sh >etc/passwd");
        let state = "echo $HOME $(cat /proc/self/oom_score_adj) $(umask) $(ulimit -s -n -c | tr -dc 0-9)";
        // The check leaves a child behind, which keeps its output open.
        let check = quote(&format!("{state} >/tmp/probe; sleep 1000 &"));
        for (name, score) in [("plain", 0), ("scored", 500)] {
            let flags = format!("--name {name} -u app --oom-score-adj {score} --health-cmd {check} --health-retries 1");
            create(host, &flags, &image, &format!("{state} >/tmp/task; exec sleep 1000"));
            let inside =
                |flags: &str, script: &str| host.skep(&format!("exec {flags} {name}.1 sh -c {}", quote(script))).ok();
            let own = inside("", "until [ -s /tmp/task ]; do sleep 0.1; done; cat /tmp/task");
            assert!(own.starts_with(&format!("/home/app {score} 0022 ")), "{own}");
            assert_eq!([inside("", "cat /tmp/probe"), inside("", state)], [own.clone(), own], "with {}", host.name);
            assert_eq!(inside("-u 99", "echo $HOME >/dev/stdout"), "/");
        }
        host.spawn("client", "skep exec plain.1 sleep 987");
        host.until("pgrep -xf 'sleep 987'");
        host.kill("client", "KILL");
        host.until("! pgrep -xf 'sleep 987'");
        let failing = "--health-cmd 'echo broken; exit 3' --health-retries 1 --health-interval 100ms";
        create(host, &format!("-d --name ill {failing}"), IMAGE, "exec sleep 1000");
        host.until("skep service ps --no-trunc ill | grep 'unhealthy: broken'");
    });
}

#[test]
fn health_checks_change_no_file_of_the_node() {
    on_both(|_, host| {
        let check = |file: &str| format!("--health-cmd 'echo >>{file}' --health-interval 300ms");
        create(host, &format!("--name boxed {}", check("/dev/shm/checks")), IMAGE, "exec sleep 1000");
        create(host, &format!("--name bare {}", check("/dev/shm/checks")), "host", "exec sleep 1000");
        let pid = host.sh("cat data/shim/tasks/*/pid").ok();
        let counters = format!("/dev/shm/checks /proc/{pid}/root/dev/shm/checks");
        let await_checks = || {
            host.sh(&format!("truncate -c -s 0 {counters}")).ok();
            host.until(&format!("for file in {counters}; do [ $(wc -l <$file) -ge 4 ]; done"));
        };
        // All hosts and tests share `/tmp`. The shim gets one of its own, with the host's directory still in its place.
        let private_tmp = r#"mkdir /run/tmp; mount -t tmpfs tmpfs /run/tmp; cd /run/tmp
            case $HOME in /tmp/*) mkdir -p ".${HOME#/tmp}"; mount --rbind "$HOME" ".${HOME#/tmp}";; esac
            mount --rbind /run/tmp /tmp"#;
        host.sh(private_tmp).ok();
        // A file that is created and deleted again changes the time of its directory. The log of the swarm may still get
        // the last reports of the starts, so the comparison is repeated.
        let files = || host.sh("find /tmp /var/tmp data -xdev -printf '%p %C@ %s\\n' 2>&1 | sort -u").ok();
        host.until_eq(Vec::<String>::new(), || {
            let before = files();
            await_checks();
            let after = files();
            let changed = after.lines().filter(|line| !before.lines().any(|former| former == *line));
            changed.map(str::to_owned).collect::<Vec<_>>()
        });
    });
}

#[test]
fn the_next_shim_kills_a_running_check_and_spares_what_an_earlier_check_has_started() {
    on_both(|_, host| {
        let check = "if mkdir /tmp/once; then setsid sleep 876 & else mkdir /tmp/twice || exit 0; exec sleep 765; fi";
        let flags = format!("--name web --health-cmd {} --health-interval 300ms --health-timeout 1h", quote(check));
        create(host, &flags, IMAGE, "exec sleep 1000");
        host.until("pgrep -xf 'sleep 765' && pgrep -xf 'sleep 876'");
        host.sh("kill -KILL $(cat data/shim/lock)").ok();
        host.until("! pgrep -xf 'sleep 765'");
        host.until("skep exec web.1 true");
        assert_eq!(host.processes("sleep 876"), 1, "with {}", host.name);
    });
}

#[test]
fn a_task_has_a_share_of_the_process_ids_unless_it_has_a_limit() {
    on_both(|_, host| {
        let all: u64 =
            host.sh("sort -n /proc/sys/kernel/pid_max /proc/sys/kernel/threads-max | head -1").ok().parse().unwrap();
        let share = (all * 15 / 100).to_string();
        let script = "cd /sys/fs/cgroup; cat pids.max pids/pids.max 2>/dev/null || true";
        assert_eq!(output_of(host, "", IMAGE, script), share);
        assert_eq!(output_of(host, "--limit-pids 99999", IMAGE, script), "99999");
        // Beside other processes, only version 1 lets the shim create a cgroup.
        if host.sh("test -d /sys/fs/cgroup/pids").code == Some(0) {
            let script = "cat /sys/fs/cgroup/pids/$(grep :pids: /proc/self/cgroup | cut -d: -f3)/pids.max";
            assert_eq!(output_of(host, "", "host", script), share);
        }
    });
}

#[test]
fn a_container_waits_for_a_disk_that_is_mounted_late() {
    let Some(lan) = Lan::start() else { return };
    let host = lan.host("m");
    let script = "cat /data/file; exec sleep 1000";
    let disk = host.path().join("disk").display().to_string();
    host.write("/etc/fstab", format!("LABEL=data {disk} ext4 nofail\n"));
    host.sh("mkdir -p disk/db real/db; echo kept >real/db/file").ok();
    host.start_node("--containers builtin");
    create(&host, &format!("-d --name db --mount type=bind,src={disk}/db,dst=/data"), IMAGE, script);
    host.until(&format!("skep service why db | grep '{disk} is in /etc/fstab, but is not mounted'"));
    host.sh("mount --bind real disk").ok();
    assert_eq!(host.until("skep service logs --raw db | grep ."), "kept");
}

#[test]
fn containers_of_both_runtimes_share_an_overlay() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host_with("m", Runtime::Crun);
    let w = lan.host_with("w", Runtime::Runc);
    m.start_node("--containers builtin");
    w.join(&m, "worker", "--containers builtin");
    m.skep("network create net").ok();
    let flags = "--name web --mode global --network net --hostname '{{.Node.Hostname}}'";
    create(&m, flags, IMAGE, "hostname >/www/index.html; exec httpd -f -h /www");
    m.until("[ \"$(skep exec web.m wget -qO- web)\" = w ]");
}
