//! Early successors: a stateless service of a Compose project serves again soon after its machine has lost power.

use std::time::{Duration, Instant};

use crate::frame::{Host, Https, IMAGE, Lan, run_alone};

mod speed;

/// The managers `h1` to `h3`, and the worker `h4`. All are entry nodes.
struct Site {
    hosts: Vec<Host>,
    lan: Lan,
}

impl Site {
    /// Deploys the project, with `web` on the host of this number. `h1` is the leader.
    fn start(web_on: usize) -> Option<Self> {
        let mut lan = Lan::start_with(&["haproxy"])?;
        lan.outside.patience = PATIENCE;
        let mut hosts: Vec<Host> = (1..=4).map(|number| lan.host(&format!("h{number}"))).collect();
        for host in &mut hosts {
            host.patience = PATIENCE;
        }
        let h1 = &hosts[0];
        h1.start_node(FLAGS);
        // The worker joins first, so that its session is with the leader.
        hosts[3].join(h1, "worker", FLAGS);
        for manager in &hosts[1..3] {
            manager.join(h1, "manager", FLAGS);
        }
        h1.until_eq(3, || h1.rows("members").iter().filter(|member| member["role"] == "voter").count());
        h1.skep("https enable --constraint node.hostname!=none").ok();
        h1.write("shop/compose.yaml", COMPOSE);

        let paused: Vec<&Host> = hosts.iter().filter(|host| host.name != format!("h{web_on}")).collect();
        for host in &paused {
            h1.skep(&format!("node update --availability pause {}", host.name)).ok();
        }
        h1.sh("cd shop; skep up").ok();
        for host in &paused {
            h1.skep(&format!("node update --availability active {}", host.name)).ok();
        }
        let caller = "--constraint node.hostname==h3 --network shop_default --publish 8081:80";
        h1.skep(&format!("service create -q --name caller {caller} {IMAGE} sh -c '{CALLER}'")).ok();
        lan.outside.write("root.pem", h1.until("skep cert root"));
        let site = Self { hosts, lan };
        site.await_answers(&site.hosts[web_on - 1], "");
        Some(site)
    }

    /// Returns the task that answers on each way to the service: a route and a published port of `via`, and the virtual
    /// address and the name of the tasks on the overlay.
    fn answers(&self, via: &Host) -> Vec<Option<String>> {
        let outside = &self.lan.outside;
        let mut client = Https::new(outside, via.address, outside.path().join("root.pem").to_str().unwrap());
        client.timeout = TIMEOUT;
        let get = |url: String| outside.network().get(&url, TIMEOUT).ok();
        let caller = self.hosts[2].address;
        vec![
            client.post("shop.lan/cgi-bin/task").ok(),
            get(format!("{}:8080/cgi-bin/task", via.address)),
            get(format!("{caller}:8081/cgi-bin/call?web")),
            get(format!("{caller}:8081/cgi-bin/call?tasks.shop_web")),
        ]
    }

    /// Waits until one task, which is not `former`, answers on all ways. Returns its id.
    #[track_caller]
    fn await_answers(&self, via: &Host, former: &str) -> String {
        let mut task = String::new();
        self.lan.outside.until_eq(None, || {
            let answers = self.answers(via);
            task = answers[0].clone().unwrap_or_default();
            let is_served = !task.is_empty() && task != former && answers.iter().all(|it| *it == answers[0]);
            (!is_served).then_some(answers)
        });
        task
    }

    /// Cuts the host with the task off, which to the others is a loss of power. Returns the successor, and how long it took until
    /// that task answered through the worker.
    fn lose(&self, number: usize) -> (String, Duration) {
        let worker = &self.hosts[3];
        let former = self.await_answers(worker, "");
        self.lan.set_link(&self.hosts[number - 1], "down");
        let lost_at = Instant::now();
        (self.await_answers(worker, &former), lost_at.elapsed())
    }

    /// Returns the ids of all tasks that the service has had.
    fn tasks(&self) -> String {
        self.hosts[2].until("skep service ps -q shop_web")
    }
}

#[test]
#[ignore = "slow"]
fn a_stateless_service_serves_again_before_its_lost_node_is_down_and_outlasts_a_stopped_daemon() {
    run_alone();
    let Some(site) = Site::start(1) else { return };
    let [h1, _, h3, h4] = &site.hosts[..] else { unreachable!() };
    assert_eq!(h3.skep("--json cluster inspect").json()["spec"]["early_successors"], true);

    // The daemon of the leader stays away until the managers have missed it for longer than they wait for a machine.
    let tasks = site.tasks();
    let first = site.await_answers(h4, "");
    h1.kill("node", "KILL");
    let stopped_at = Instant::now();
    while stopped_at.elapsed() < Duration::from_secs(15) {
        assert_eq!(site.await_answers(h4, ""), first);
    }
    h1.start_node(FLAGS);
    assert_eq!(site.tasks(), tasks);

    let (successor, _) = site.lose(1);
    assert_eq!(h3.skep("--json node inspect h1").json()["status"]["state"], "ready");
    h3.until_says("status", "its machine does not answer");
    h3.until_says("events", "starts early");

    site.lan.set_link(h1, "up");
    h3.until_says("events", "node h1 answers again");
    h1.until_eq(0, || h1.processes("httpd -f -h /tmp"));
    assert_eq!(site.await_answers(h1, &first), successor);
    assert_eq!(site.tasks().lines().count(), 2);
}

const FLAGS: &str = "--containers builtin";
const PATIENCE: Duration = Duration::from_secs(120);
const TIMEOUT: Duration = Duration::from_millis(300);

/// The project sets no update order, and has no label but its route.
const COMPOSE: &str = r#"
services:
  web:
    image: registry.test:5000/box
    command:
      - sh
      - -c
      - |
        mkdir /tmp/cgi-bin; cd /tmp/cgi-bin
        printf '#!/bin/sh\nprintf "Content-Length: 12\\r\\n\\r\\n%.12s"' $$(hostname) >task
        chmod +x task; exec httpd -f -h /tmp
    ports: ["8080:80"]
    stop_grace_period: 1s
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1/cgi-bin/task"]}
    deploy:
      labels: {skep.route: "shop.lan:80"}
"#;

/// Passes a request for `call?NAME` on to that name on the overlay.
const CALLER: &str = r##"mkdir /tmp/cgi-bin; cd /tmp/cgi-bin
printf "#!/bin/sh\necho \"\r\"; timeout 1 wget -qO- \$QUERY_STRING/cgi-bin/task" >call
chmod +x call; exec httpd -f -h /tmp/"##;
