//! Guarantee 27: a running node keeps its tasks alive without the managers. Guarantee 29: so does one that boots alone.

use crate::frame::{Containers, Host, IMAGE, Runtime, Swarm};
use crate::needs;

/// `h1` is a manager and the entry node, `h2` the other manager, and `h3` a worker with an engine.
struct Site {
    swarm: Swarm,
    /// More flags for each `skep run`.
    flags: &'static str,
}

#[test]
#[ignore = "slow: three outages of more than 10 s"]
fn crashed_tasks_of_every_executor_serve_again_without_a_majority() {
    if !needs::tool("haproxy") {
        return;
    }
    let Some(mut site) = Site::start("") else { return };
    let tasks = site.running_tasks();
    site.lose_the_majority();
    site.crash_all();
    site.stale_reads_show_the_crash();
    site.serves();
    site.restart_the_daemons();
    site.crash_all();
    site.serves();
    site.the_returning_manager_learns_of_the_restarts(&tasks);
    site.a_node_that_was_down_keeps_its_task(&tasks);
    site.doctor_names_the_sites_after_a_boot();
}

#[test]
#[ignore = "slow: waits for a leader after two boots"]
fn tasks_of_every_executor_resume_after_a_boot_without_a_majority() {
    if !needs::tool("haproxy") {
        return;
    }
    let Some(mut site) = Site::start("--boot-alone") else { return };
    let tasks = site.running_tasks();
    // The manager is shut down in order, and the worker loses its power.
    site.manager().skep("shutdown").ok();
    site.lose_the_majority();
    site.boot_alone(0);
    site.boot_alone(2);
    site.each_node_serves_its_own_tasks();
    for host in [0, 2] {
        for command in ["status", "doctor"] {
            site.swarm.hosts[host].until_says(command, "has booted without a leader, and has resumed");
        }
    }
    let pids = site.pids();

    let h2 = &site.swarm.hosts[1];
    h2.start_node(&site.node_flags(h2));
    site.serves();
    assert_eq!(site.running_tasks(), tasks);
    assert_eq!(site.pids(), pids);
    for host in [0, 2] {
        site.swarm.hosts[host].until("! skep status 2>&1 | grep 'has resumed'");
        site.swarm.hosts[host].sh("test -s $SKEP_DATA_DIR/boot-memo && ! grep hush $SKEP_DATA_DIR/boot-memo").ok();
    }
}

#[test]
#[ignore = "slow: waits for a restart delay"]
fn tasks_of_every_executor_that_await_their_restart_serve_without_a_majority() {
    if !needs::tool("haproxy") {
        return;
    }
    let Some(site) = Site::start("") else { return };
    site.await_restarts("20s");
    site.lose_the_majority();
    assert_eq!(site.manager().processes("(busybox )?httpd -f.*"), 0);
    site.each_node_serves_its_own_tasks();
    site.the_returning_manager_restarts_nothing();
}

#[test]
#[ignore = "slow: waits for a leader after two boots"]
fn tasks_of_every_executor_that_await_their_restart_resume_after_a_boot() {
    if !needs::tool("haproxy") {
        return;
    }
    let Some(mut site) = Site::start("--boot-alone") else { return };
    site.await_restarts("10m");
    site.lose_the_majority();
    site.boot_alone(0);
    site.boot_alone(2);
    site.each_node_serves_its_own_tasks();
    site.the_returning_manager_restarts_nothing();
}

impl Site {
    /// Crashes all tasks, and returns once their nodes have the successors.
    fn await_restarts(&self, delay: &str) {
        let manager = self.manager();
        for (name, _) in SERVICES {
            manager.skep(&format!("service update -q --restart-delay {delay} {name}")).ok();
        }
        self.crash_all();
        for (name, _) in SERVICES {
            manager.until_says(&format!("service ps {name}"), "assigned");
            manager.until_says(&format!("service why {name}"), "waits for its restart delay");
        }
        // A node gets this answer's request behind its assignments.
        manager.skep("service logs engine").ok();
    }

    fn the_returning_manager_restarts_nothing(&self) {
        let pids = self.pids();
        let h2 = &self.swarm.hosts[1];
        h2.start_node(&self.node_flags(h2));
        self.serves();
        self.manager().until_eq(SERVICES.len(), || self.running_tasks().len());
        assert_eq!(self.pids(), pids);
    }

    fn start(flags: &'static str) -> Option<Self> {
        let builtin = Containers::Builtin(Runtime::Crun);
        let swarm = Swarm::prepare([builtin, builtin, Containers::Engine])?;
        swarm.start_engines();
        let site = Self { swarm, flags };
        let [h1, h2, h3] = &site.swarm.hosts;
        h1.start_node(&site.node_flags(h1));
        assert!(h1.skep("token show --role manager").stderr.contains("less available than one"));
        h2.join(h1, "worker", &site.node_flags(h2));
        h3.join(h1, "worker", &site.node_flags(h3));
        assert!(h1.skep("node promote --wait h2").stderr.contains("less available than one"));
        h1.skep("https enable --constraint node.hostname==h1; skep network create back").ok();
        h1.sh("printf hush | skep secret create word -").ok();
        for (name, host) in SERVICES {
            let program = match name {
                "process" => {
                    "host sh -c 'cp $SKEP_SECRETS_DIR/word index.html; exec busybox httpd -f -p $PORT -r process'"
                        .to_owned()
                }
                _ => format!(
                    "--network back {IMAGE} sh -c 'cp /run/secrets/word /www/index.html; exec httpd -f -h /www -r {name}'"
                ),
            };
            let flags = format!(
                "--constraint node.hostname==h{} --secret word --restart-delay 1s --stop-signal KILL",
                host + 1
            );
            let port = published_port(name);
            h1.skep(&format!("service create -q --name {name} --route {name}.lan:80 -p {port}:80 {flags} {program}"))
                .ok();
        }
        site.serves();
        Some(site)
    }

    fn manager(&self) -> &Host {
        &self.swarm.hosts[0]
    }

    fn node_flags(&self, host: &Host) -> String {
        format!("{} {}", host.container_flags(), self.flags)
    }

    fn boot_alone(&mut self, index: usize) {
        let flags = self.node_flags(&self.swarm.hosts[index]);
        let Swarm { hosts, lan, .. } = &mut self.swarm;
        let host = &mut hosts[index];
        let has_engine = host.has_engine();
        lan.reboot(host);
        if has_engine {
            host.start_engine();
        }
        host.spawn("node", &format!("skep run {flags}"));
    }

    /// Each service answers with its secret at the port of its own node, and by its name on the overlay.
    fn each_node_serves_its_own_tasks(&self) {
        let outside = &self.swarm.lan.outside;
        for (name, index) in SERVICES {
            let host = &self.swarm.hosts[index];
            let address = host.address;
            outside.until(&format!("curl -fs -m 2 {address}:{} | grep hush", published_port(name)));
            if index == 0 {
                outside.until(&format!(
                    "curl -fsk -m 2 --resolve {name}.lan:443:{address} https://{name}.lan | grep hush"
                ));
            }
            if name != "process" {
                let enter = format!("nsenter --net --mount --target {}", pid_of(name));
                host.until(&format!("{enter} /bin/timeout 2 /bin/wget -qO- {name} | grep hush"));
            }
        }
    }

    fn pids(&self) -> [String; 3] {
        SERVICES.map(|(name, host)| self.swarm.hosts[host].sh(&format!("echo {}", pid_of(name))).ok())
    }

    fn running_tasks(&self) -> Vec<String> {
        let rows = self.manager().rows("task ls -f state=running");
        let mut tasks: Vec<String> = rows.iter().map(|task| task["id"].to_string()).collect();
        tasks.sort();
        tasks
    }

    /// Each service answers with its secret through the entry node, at its published port, and on the overlay.
    fn serves(&self) {
        let address = self.manager().address;
        for (name, _) in SERVICES {
            let outside = &self.swarm.lan.outside;
            outside.until(&format!("curl -fsk -m 2 --resolve {name}.lan:443:{address} https://{name}.lan | grep hush"));
            outside.until(&format!("curl -fs -m 2 {address}:{} | grep hush", published_port(name)));
        }
        for (host, from, to) in [(0, "builtin", "engine"), (2, "engine", "builtin")] {
            let enter = format!("nsenter --net --mount --target {}", pid_of(from));
            self.swarm.hosts[host].until(&format!("{enter} /bin/timeout 2 /bin/wget -qO- {to} | grep hush"));
        }
    }

    fn lose_the_majority(&self) {
        self.swarm.hosts[1].kill("node", "KILL");
    }

    fn crash_all(&self) {
        for (name, host) in SERVICES {
            let host = &self.swarm.hosts[host];
            let pid = host.sh(&format!("echo {}", pid_of(name))).ok();
            host.sh(&format!("kill -9 {pid}")).ok();
            host.until(&format!("[ ! -e /proc/{pid} ]"));
        }
    }

    fn stale_reads_show_the_crash(&self) {
        self.manager().until_says("service ps --stale builtin", "failed");
        self.manager().until_says("service why --stale builtin", "0 of 1 tasks running");
        self.manager().until_says("service ps --stale engine", "running?");
        self.manager().until_says("service why --stale engine", "last known state");
        for command in ["node ls", "members", "stack ls", "volume ls", "route ls"] {
            let shown = self.manager().skep(&format!("{command} --stale"));
            assert_eq!(shown.stderr.matches("has no leader").count(), 1, "{shown:?}");
            assert!(!shown.stdout.contains("tolerates"), "{shown:?}");
        }
        self.manager().until_says("node ls --stale", "no majority (1 reachable)");
    }

    fn restart_the_daemons(&self) {
        for host in [self.manager(), &self.swarm.hosts[2]] {
            host.kill("node", "KILL");
            let recoveries = host.log("node").matches(RECOVERED).count();
            host.spawn("node", &format!("skep run {}", host.container_flags()));
            // A daemon restarts only the tasks that it has seen alive.
            match host.has_engine() {
                true => host.until_eq(recoveries + 1, || host.log("node").matches(RECOVERED).count()),
                false => host.until_says("service why --stale builtin", "1 of 1 tasks running"),
            }
        }
    }

    fn the_returning_manager_learns_of_the_restarts(&self, tasks: &[String]) {
        let h2 = &self.swarm.hosts[1];
        h2.start_node(h2.container_flags());
        for (name, _) in SERVICES {
            self.manager().until(&format!("skep events | grep '{name}.*restarted in place 2 times'"));
        }
        assert_eq!(self.running_tasks(), tasks);
        self.serves();
    }

    fn a_node_that_was_down_keeps_its_task(&self, tasks: &[String]) {
        let [h1, _, h3] = &self.swarm.hosts;
        let pid = || h3.sh(&format!("echo {}", pid_of("engine"))).ok();
        let before = pid();
        h1.skep("cluster update --heartbeat 1s").ok();
        self.swarm.lan.set_link(h3, "down");
        h1.until_says("service ps engine", "pending");
        self.swarm.lan.set_link(h3, "up");
        h1.until_says("events", "was taken back");
        self.serves();
        assert_eq!(self.running_tasks(), tasks);
        assert_eq!(pid(), before);
        h1.skep("service rm engine").ok();
        h3.until_eq(0, || h3.containers("-a").len());
    }

    fn doctor_names_the_sites_after_a_boot(&mut self) {
        self.lose_the_majority();
        let Swarm { hosts: [h1, ..], lan, .. } = &mut self.swarm;
        lan.reboot(h1);
        h1.spawn("node", &format!("skep run {}", h1.container_flags()));
        h1.until("skep doctor | grep 'after a boot.*builtin.lan.*skep recover'");
        h1.until_says("service ls --stale", "0/1");
        assert_eq!(h1.processes("(busybox )?httpd -f.*"), 0);
    }
}

/// Returns a shell expression for the pid of a service's server, on its host. The realm tells the servers apart.
fn pid_of(service: &str) -> String {
    format!("$(pgrep -o -f '^(busybox )?httpd -f .* -r {service}$')")
}

fn published_port(service: &str) -> usize {
    8000 + SERVICES.iter().position(|(name, _)| *name == service).unwrap()
}

/// Each service is named after its executor, and comes with the index of its host.
const SERVICES: [(&str, usize); 3] = [("builtin", 0), ("process", 0), ("engine", 2)];
/// What a daemon logs when it has taken over the containers of its engine.
const RECOVERED: &str = "containers run on";
