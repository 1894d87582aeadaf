//! The steps that happen to a node, and from which the swarm must recover by itself.

use super::judges::{Finding, GRACE, RECOVERY, Verdict, require, within};
use super::play::Life;
use crate::frame::{Container, Host};

impl Life<'_> {
    pub fn kill_container(&self, service: &str) -> Verdict {
        self.kill(service)?;
        self.judge_site("a killed container is replaced", RECOVERY)
    }

    pub fn hide_uploads(&self) -> Verdict {
        let (node, path) = self.uploads()?;
        let tasks = || node.rows("service ps --timeout 1m shop_web");
        let earlier = tasks();
        self.world.run(node, &format!("mv {path} /srv/hidden")).ok();
        self.kill("web")?;
        within(RECOVERY, "the next task starts, or says why it cannot", || {
            let mut later = tasks();
            later.retain(|task| earlier.iter().all(|old| old["id"] != task["id"]));
            let has_error = later.iter().any(|task| task["error"].as_str().is_some_and(|error| !error.is_empty()));
            let has_started = later.iter().any(|task| task["state"] == "running");
            if has_error || has_started { Ok(()) } else { Err(format!("the new tasks are {later:?}")) }
        })?;
        let is_missing = node.sh(&format!("test ! -e {path}")).code == Some(0);
        require(is_missing, "no task starts on a path that has vanished", format!("{} has a new {path}", node.name))?;
        self.world.run(node, &format!("mv -T /srv/hidden {path}")).ok();
        self.judge_site("a service returns with its path", RECOVERY)
    }

    /// Returns the node and the path of the uploads, as `volume ls` tells them to an admin.
    pub fn uploads(&self) -> Verdict<(&Host, String)> {
        let claims = self.world.nodes[0].rows("volume ls --timeout 1m");
        let found = claims.iter().find_map(|claim| {
            let path = claim["name"].as_str()?.strip_prefix("shop:")?;
            let node = self.world.nodes.iter().find(|node| claim["node"] == node.name)?;
            Some((node, path.to_owned()))
        });
        found.ok_or_else(|| Finding { rule: "the uploads have a claim", evidence: format!("{claims:?}") })
    }

    pub fn only_container(&self, service: &str) -> Verdict<Container<'_>> {
        let filter = format!("--filter label=com.docker.swarm.service.name=shop_{service}");
        within(GRACE, "a service has one container between its updates", || {
            let mut all: Vec<Container<'_>> =
                self.world.nodes.iter().flat_map(|node| node.containers(&filter)).collect();
            if all.len() == 1 { Ok(all.remove(0)) } else { Err(format!("{service} has {}", all.len())) }
        })
    }

    fn kill(&self, service: &str) -> Verdict {
        let container = self.only_container(service)?;
        let node = container.host;
        let pid = container.pid();
        self.world.run(node, &format!("kill -KILL {pid}  # the container of shop_{service}")).ok();
        node.until(&format!("test ! -e /proc/{pid}"));
        Ok(())
    }
}
