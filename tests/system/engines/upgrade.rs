//! Upgrades the hosts from the binary `SKEP_OLD_BIN`. `scripts/compat` runs it.

use super::{App, networks, ports};
use crate::frame::{Containers, Host, Load, Swarm, binary};
use crate::upgrade::{full_stop, old_binary};

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn an_upgrade_restarts_no_container_and_fails_no_request() {
    let app = start_release();
    let loads = start_loads(&app);
    let before = pids(&app);

    for host in app.swarm.hosts.iter().rev() {
        host.install(&binary());
        host.kill("node", "TERM");
        host.start_node(&flags(host));
        host.until("[ /proc/$(cat data/shim/lock)/exe -ef bin/skep ]");
        app.probe_every_node();
        for load in &loads {
            load.check(&format!("the upgrade of {}", host.name));
        }
    }
    drop(loads);
    assert_eq!(pids(&app), before);
    check_upgraded(app);
}

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_full_stop_of_0_1_0_restarts_no_container_and_keeps_the_defaults_of_ports() {
    let app = start_release();
    let loads = start_loads(&app);
    let before = pids(&app);

    full_stop(&app.swarm.hosts, flags);
    app.probe_every_node();
    for load in loads {
        load.check("the full stop");
    }
    assert_eq!(pids(&app), before);
    ports::an_upgrade_opens_and_closes_no_port_until_flags_ask_for_it(&app);
    check_upgraded(app);
}

/// Starts two managers and a worker with the stack, and with the process `site` on each.
fn start_release() -> App {
    let swarm = Swarm::prepare([Containers::Engine; 3]).expect("the machine can run system tests");
    for host in &swarm.hosts {
        host.install(&old_binary());
    }
    swarm.start_engines();
    let [manager, workers @ ..] = &swarm.hosts;
    manager.start_node(&flags(manager));
    for worker in workers {
        worker.join(manager, "worker", &flags(worker));
    }
    let app = App::start_on(swarm).unwrap();
    let h1 = app.manager();
    h1.skep("node promote h2").ok();
    let serve = "echo site | tee index.html; exec busybox httpd -f -p $SKEP_HOST:$PORT";
    h1.skep(&format!("service create -q --name site --mode global -p 8081:80 host sh -c '{serve}'")).ok();
    app
}

/// 0.1.0 does not choose between a host's address and that of its engine's bridge.
fn flags(host: &Host) -> String {
    format!("{} --advertise {}:4242", host.container_flags(), host.address)
}

fn start_loads(app: &App) -> Vec<Load> {
    let mut loads = app.load();
    loads.push(Load::start(app.outside().network(), &format!("{}:8081", app.swarm.hosts[2].address)));
    loads
}

/// Checks logs, names and an update under load, and then removes the stack.
fn check_upgraded(app: App) {
    let h1 = app.manager();
    assert_eq!(h1.skep("service logs --raw site").ok(), "site\nsite\nsite");
    networks::names_lead_to_tasks_on_every_host(&app);

    let loads = start_loads(&app);
    h1.skep("service update --force app_web").ok();
    for load in loads {
        load.check("an update after the upgrade");
    }
    h1.skep("service rm site").ok();
    networks::a_container_lists_the_services_through_its_socket(&app);
    app.remove();
}

/// As the manager reports them for the tasks, the engines for the containers, and the hosts for the processes of `site`.
fn pids(app: &App) -> Vec<String> {
    let tasks = app.manager().rows("task ls --filter state=running");
    let containers = app.swarm.container_pids();
    assert_eq!((tasks.len(), containers.len()), (9, 9));
    let tasks = tasks.iter().map(|task| format!("{} {}", task["id"], task["pid"].as_u64().unwrap()));
    let processes = app.swarm.hosts.iter().map(|host| host.sh("pgrep -of '^busybox httpd'").ok());
    tasks.chain(containers.iter().map(|(id, pid)| format!("{id} {pid}"))).chain(processes).collect()
}
