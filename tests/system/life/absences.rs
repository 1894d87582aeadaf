//! The steps in which the site must go on while a machine or its daemon is still away.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::judges::{GRACE, RECOVERY, Verdict, require, within};
use super::model::now_s;
use super::play::Life;
use super::project::Version;
use super::steps::Actor;
use crate::frame::{Host, Https};

impl Life<'_> {
    /// The machine of `api` stays off until the other machines serve that site again.
    pub fn await_successor(&mut self) -> Verdict {
        let index = self.machine_of("api")?;
        let node = &self.world.nodes[index];
        let observer = self.other_than(index);
        let began_s = now_s();
        self.avoid(index);
        // To the other machines this is the loss of power. The boot below ends the processes.
        self.world.note(&format!("{} stops answering", node.name));
        self.world.lan.set_link(node, "down");

        let mut entries = self.entries.clone();
        entries.remove(index);
        for entry in &mut entries {
            entry.timeout = SHORT_TIMEOUT;
            self.await_api_before_down(entry, observer, &node.name)?;
        }
        self.world.note("api is served again");
        within(GRACE, "the task that serves is an early successor", || {
            let events = observer.skep(&format!("events --timeout 1m --since {began_s}")).stdout;
            if events.contains("starts early") { Ok(()) } else { Err(events) }
        })?;

        self.world.reboot(index);
        self.judge_return("the site returns after a power cut")
    }

    /// Deploys while the daemon of one entry node is dead. Its shim must lead that node's visitors to the new version.
    pub fn deploy_without_daemon(&mut self, actor: Actor, version: Version) -> Verdict {
        // Only a daemon starts tasks, and the data of a node that is down is out of reach. So the machine has no data,
        // and gets no new task.
        let mut indexes: Vec<usize> = (0..self.world.nodes.len()).collect();
        for service in ["web", "db"] {
            let taken = self.machine_of(service)?;
            indexes.retain(|index| *index != taken);
        }
        let index = indexes[0];
        if self.machine_of("queue")? == index {
            self.move_queue()?;
        }
        let name = self.world.nodes[index].name.clone();
        self.admin(&format!("node update --availability pause {name}"), "a machine can be paused")?;
        let had_api = self.machine_of("api")? == index;

        self.world.note(&format!("the daemon of {name} is killed"));
        self.world.nodes[index].kill("node", "KILL");
        let began = Instant::now();
        let mut services = self.deploy_and_judge_outcome(actor, version, "up")?.to_vec();
        // A node that is declared down loses its tasks at once. If the deploy is slower than that, `api` has a gap that
        // no update has caused.
        if had_api && self.was_down_before_api_started(index) {
            self.world.note(&format!("{name} was declared down before the new task of api ran"));
            services.retain(|service| *service != "api");
        }
        self.judge_requests(began, &services)?;

        self.world.note(&format!("the daemon of {name} starts"));
        let node = &self.world.nodes[index];
        node.start_node(node.container_flags());
        self.await_state(node, &name, "ready")?;
        self.admin(&format!("node update --availability active {name}"), "a machine can take tasks again")?;
        self.judge_site("the site outlives the return of a daemon", RECOVERY)?;
        self.machine_of("api").map(drop)
    }

    /// Whether the machine is down, and was already down when the current task of `api` began to run.
    fn was_down_before_api_started(&self, index: usize) -> bool {
        let ask = |command: &str| self.other_than(index).skep(&format!("--json {command} --timeout 1m")).json();
        let node = ask(&format!("node inspect {}", self.world.nodes[index].name));
        let tasks = ask("service ps shop_api");
        let is_current = |task: &&Value| task["desired_state"] == "running";
        let current_id = tasks.as_array().unwrap().iter().find(is_current).unwrap()["id"].as_str().unwrap();
        let task = ask(&format!("task inspect {current_id}"));

        let parse_time = |time: &Value| humantime::parse_rfc3339(time.as_str().unwrap()).unwrap();
        let changed_at = parse_time(&node["meta"]["updated_at"]);
        node["status"]["state"] == "down" && changed_at < parse_time(&task["status"]["timestamp"])
    }

    /// Fails if `entry` does not serve `api` although the node `lost` is already down. The state is read before each
    /// request, so a slow look at the site breaks no rule.
    fn await_api_before_down(&self, entry: &Https, observer: &Host, lost: &str) -> Verdict {
        const RULE: &str = "an early successor serves before the node is down";
        let [_, (url, expected), ..] = self.model.live.answers();
        let is_served = within(RECOVERY, RULE, || {
            let node = observer.skep(&format!("--json node inspect --timeout 1m {lost}")).json();
            let was_down = node["status"]["state"] == "down";
            match entry.post(url) {
                Ok(answer) if answer == expected => Ok(true),
                _ if was_down => Ok(false),
                other => Err(format!("{url} gives {other:?}, and not {expected:?}")),
            }
        })?;
        require(is_served, RULE, format!("{lost} is down, and {url} is not served"))
    }
}

/// A request to the lost task may hang, which would keep the machine off for longer than the step needs.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
