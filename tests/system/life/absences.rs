//! The steps in which the site must go on while a machine or its daemon is still away.

use std::time::Duration;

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
        // Only a daemon starts tasks. So the machine has no data,
        // and gets no new task.
        let index = self.spare_machine()?;
        if self.machine_of("queue")? == index {
            self.move_queue()?;
        }
        let name = self.world.nodes[index].name.clone();
        self.admin(&format!("node update --availability pause {name}"), "a machine can be paused")?;

        self.world.note(&format!("the daemon of {name} is killed"));
        self.world.nodes[index].kill("node", "KILL");
        self.deploy(actor, version, "up")?;

        self.start_daemon(&self.world.nodes[index])?;
        self.admin(&format!("node update --availability active {name}"), "a machine can take tasks again").map(drop)
    }

    /// The machine and its tasks keep working, so the visitors must notice nothing.
    pub fn lose_daemon(&self, service: &str) -> Verdict {
        let index = self.machine_of(service)?;
        let node = &self.world.nodes[index];
        self.world.note(&format!("the daemon of {} is killed", node.name));
        node.kill("node", "KILL");
        self.await_state(self.other_than(index), &node.name, "down")?;
        self.await_alert("node-down", &node.name)?;
        self.start_daemon(node)
    }

    fn start_daemon(&self, node: &Host) -> Verdict {
        self.world.note(&format!("the daemon of {} starts", node.name));
        node.start_node(node.container_flags());
        self.await_state(node, &node.name, "ready")?;
        self.judge_site("the site outlives the return of a daemon", RECOVERY)?;
        self.machine_of("api").map(drop)
    }

    /// Returns the index of the first machine that has neither `web` nor `db`.
    pub fn spare_machine(&self) -> Verdict<usize> {
        let taken = [self.machine_of("web")?, self.machine_of("db")?];
        Ok((0..self.world.nodes.len()).find(|index| !taken.contains(index)).unwrap())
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
