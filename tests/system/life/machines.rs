//! The steps that drain, cut off, reboot, lose and retire a machine, and the loss of the majority.
//!
//! Each step chooses the machine that runs a given service. The visitors avoid a machine that is away, as a browser goes on to
//! the next address of a name. A life has three managers again after each step.

use std::time::Duration;

use super::judges::{Finding, GRACE, RECOVERY, Verdict, judge_exit, require, within};
use super::play::Life;
use super::project::{PLACES, SERVERS};
use super::steps::{Actor, Client};
use crate::frame::Host;

impl Life<'_> {
    pub fn drain_machine(&self, service: &str, client: Client) -> Verdict {
        let node = &self.world.nodes[self.machine_of(service)?];
        let make = |availability: &str| {
            let line = format!("node update --availability {availability} {}", node.name);
            match client {
                Client::Skep => self.world.skep(Actor::FIRST, &line),
                Client::Docker => self.world.docker(&line),
            }
        };
        judge_exit(&make("drain"), &[0], "a machine can be drained")?;
        within(RECOVERY, "a drained machine stops its containers", || match node.containers("").len() {
            0 => Ok(()),
            count => Err(format!("{} has {count}", node.name)),
        })?;
        judge_exit(&make("active"), &[0], "a machine can take tasks again")?;
        self.judge_site("the site returns after a drain", RECOVERY)
    }

    /// The link stays away until the others have reported the database's machine and the site that needs it.
    pub fn cut_link(&self) -> Verdict {
        let index = self.machine_of("db")?;
        let node = &self.world.nodes[index];
        let before = self.pid_of("db")?;
        self.avoid(index);
        self.world.note(&format!("{} loses its link", node.name));
        self.world.lan.set_link(node, "down");
        self.await_state(self.other_than(index), &node.name, "down")?;
        self.await_alert("node-down", &node.name)?;
        self.await_report("web.internal")?;
        self.world.note(&format!("{} has its link again", node.name));
        self.world.lan.set_link(node, "up");
        self.await_state(self.other_than(index), &node.name, "ready")?;
        self.judge_return("the site returns with the link")?;
        let after = self.pid_of("db")?;
        let evidence = format!("its process was {before}, and is {after}");
        require(after == before, "a database outlives the loss of its link", evidence)
    }

    pub fn cut_power(&mut self, service: &str) -> Verdict {
        let index = self.machine_of(service)?;
        self.avoid(index);
        self.world.reboot(index);
        self.judge_return("the site returns after a power cut")
    }

    /// The two other managers die, and then the service's container does.
    pub fn lose_majority(&self, service: &str) -> Verdict {
        let survivor = self.machine_of(service)?;
        let pid = self.pid_of(service)?;
        let mut others: Vec<&Host> = self.world.nodes.iter().collect();
        let survivor = others.remove(survivor);
        for node in &others {
            self.world.note(&format!("the daemon of {} is killed", node.name));
            node.kill("node", "KILL");
        }
        self.world.run(survivor, &format!("kill -KILL {pid}  # the container of shop_{service}")).ok();
        survivor.until(&format!("test ! -e /proc/{pid}"));
        self.judge_site("a node restarts its task without the managers", RECOVERY)?;

        for node in &others {
            self.world.note(&format!("the daemon of {} starts", node.name));
            node.spawn("node", &format!("skep run {}", node.container_flags()));
        }
        for node in &self.world.nodes {
            node.until("skep status --timeout 1s");
        }
        self.judge_site("the site outlives the return of the managers", RECOVERY)?;
        self.machine_of(service).map(drop)
    }

    /// A new machine joins, and the service's machine is then retired and wiped.
    pub fn retire_machine(&mut self, service: &str) -> Verdict {
        let index = self.machine_of(service)?;
        let name = self.world.nodes[index].name.clone();
        self.world.add_replacement();
        self.avoid(index);
        self.admin(&format!("node retire --yes {name}"), "a machine can be retired")?;
        self.world.wipe(index);
        self.entries = self.world.entries();
        self.judge_return("the site needs no machine that was retired")
    }

    /// The service's machine never returns. Its data is restored on the others, and a new machine joins.
    pub fn lose_machine(&mut self, service: &str) -> Verdict {
        let index = self.machine_of(service)?;
        let name = self.world.nodes[index].name.clone();
        let mut lost_places = Vec::new();
        for (place, owner) in PLACES {
            if self.machine_of(owner)? == index {
                lost_places.push((place, self.await_scheduled_backup(place)?));
            }
        }
        // The removal of old copies follows the backup. The lock of a restic that died with its machine would stop the backups of
        // its volume for 30 minutes, which is longer than a life.
        self.world.nodes[index].until(HAS_NO_RESTIC);
        self.avoid(index);
        self.world.wipe(index);
        self.await_state(&self.world.nodes[0], &name, "down")?;
        self.await_alert("node-down", &name)?;
        self.admin(&format!("volume restore --yes --from-node {name}"), "the data of a lost machine restores")?;
        for (place, saved) in lost_places {
            self.visitors.keep_only(place, &saved);
        }
        self.admin(&format!("node rm --force {name}"), "a lost machine can be removed")?;
        self.world.add_replacement();
        self.entries = self.world.entries();
        self.judge_return("the site returns after the loss of a machine")
    }

    /// Returns the index of the machine that has the service's one container.
    pub fn machine_of(&self, service: &str) -> Verdict<usize> {
        let host = self.only_container(service)?.host;
        let index = self.world.nodes.iter().position(|node| node.name == host.name);
        index.ok_or_else(|| Finding { rule: "a container runs on a node", evidence: host.name.clone() })
    }

    /// Returns the services on the machine of `service`, with that one.
    pub fn services_beside(&self, service: &str) -> Verdict<Vec<&'static str>> {
        self.services_of(self.machine_of(service)?)
    }

    pub fn services_of(&self, index: usize) -> Verdict<Vec<&'static str>> {
        let mut services = Vec::new();
        for service in SERVERS {
            if self.machine_of(service)? == index {
                services.push(service);
            }
        }
        Ok(services)
    }

    fn pid_of(&self, service: &str) -> Verdict<u32> {
        Ok(self.only_container(service)?.pid())
    }

    pub fn other_than(&self, index: usize) -> &Host {
        &self.world.nodes[(index + 1) % self.world.nodes.len()]
    }

    pub fn avoid(&self, index: usize) {
        self.visitors.leave(&self.world.nodes[index].name);
    }

    pub fn visit_all(&self) {
        for (node, entry) in self.world.nodes.iter().zip(&self.entries) {
            self.visitors.arrive(&node.name, entry);
        }
    }

    /// Judges the site at every machine, and then gives each its visitors again.
    pub fn judge_return(&self, rule: &'static str) -> Verdict {
        self.judge_site(rule, RECOVERY)?;
        self.visit_all();
        self.judge_site(rule, GRACE)
    }

    pub fn await_state(&self, observer: &Host, name: &str, state: &str) -> Verdict {
        within(VERDICT, "the managers notice that a machine goes and comes", || {
            let listing = observer.skep("node ls --timeout 10s").stdout;
            let has_state = |row: &str| {
                let words: Vec<&str> = row.split_whitespace().collect();
                words.contains(&name) && words.contains(&state)
            };
            if listing.lines().any(has_state) { Ok(()) } else { Err(format!("{name} is not {state}:\n{listing}")) }
        })
    }
}

/// Succeeds if no restic has run for 3 seconds.
const HAS_NO_RESTIC: &str = "for _ in $(seq 15); do if pgrep -x restic; then exit 1; fi; sleep 0.2; done";
/// A new leader grants a silent node 45 s at most. The rest is for the election, on processors that ten lives share.
const VERDICT: Duration = Duration::from_secs(120);
