//! The steps in which the site must go on while a machine or its daemon is still away.

use std::time::Duration;

use super::judges::{RECOVERY, Verdict, require, within};
use super::play::Life;
use super::project::Version;
use super::steps::Actor;

impl Life<'_> {
    /// The machine of `api` stays off until the other machines serve that site again.
    pub fn await_successor(&mut self) -> Verdict {
        let index = self.machine_of("api")?;
        let node = &self.world.nodes[index];
        self.avoid(index);
        // To the other machines this is the loss of power. The boot below ends the processes.
        self.world.note(&format!("{} stops answering", node.name));
        self.world.lan.set_link(node, "down");

        let [_, (url, expected), ..] = self.model.live.answers();
        let mut entries = self.entries.clone();
        entries.remove(index);
        for entry in &mut entries {
            entry.timeout = SHORT_TIMEOUT;
            within(RECOVERY, "a stateless service returns without its machine", || match entry.post(url) {
                Ok(answer) if answer == expected => Ok(()),
                other => Err(format!("{url} gives {other:?}, and not {expected:?}")),
            })?;
        }
        self.world.note("api is served again");
        let inspected = self.other_than(index).skep(&format!("--json node inspect --timeout 1m {}", node.name)).json();
        let state = &inspected["status"]["state"];
        let evidence = format!("the state of {} is {state}", node.name);
        require(state != "down", "an early successor serves before the node is down", evidence)?;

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

        self.world.note(&format!("the daemon of {name} is killed"));
        self.world.nodes[index].kill("node", "KILL");
        self.deploy(actor, version, "up")?;

        self.world.note(&format!("the daemon of {name} starts"));
        let node = &self.world.nodes[index];
        node.start_node(node.container_flags());
        self.await_state(node, &name, "ready")?;
        self.admin(&format!("node update --availability active {name}"), "a machine can take tasks again")?;
        self.judge_site("the site outlives the return of a daemon", RECOVERY)?;
        self.machine_of("api").map(drop)
    }
}

/// A request to the lost task may hang, and would then hide for a while that the successor answers.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
