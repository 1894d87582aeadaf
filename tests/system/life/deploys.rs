//! The steps that a person takes from the laptop, and the exit codes that they may have.

use std::time::Instant;

use serde_json::Value;

use super::judges::{GRACE, Verdict, judge_exit, judge_hint, require};
use super::model::now_s;
use super::play::Life;
use super::project::{MOVED_VOLUME, Version};
use super::steps::{Actor, Role};
use crate::command::Ended;

impl Life<'_> {
    /// Deploys the live version where no stack is.
    pub fn create(&mut self, actor: Actor) -> Verdict {
        self.model.revisions.clear();
        self.model.can_roll_back = false;
        let mut ended = self.up(actor, self.model.live, "up");
        // A new route is an admin's.
        if actor.role == Role::Deployer && ended.code == Some(REFUSED) && judge_hint(&ended)?.contains("admin") {
            ended = self.up(actor.as_admin(), self.model.live, "up");
        }
        judge_exit(&ended, &[0], "a good first deploy succeeds")?;
        self.model.scheduled_since_s = now_s();
        self.entries = self.world.entries();
        self.judge_site(SUCCESS, GRACE)
    }

    pub fn deploy(&mut self, actor: Actor, version: Version, command: &str) -> Verdict {
        let began = Instant::now();
        let services = self.deploy_and_judge_outcome(actor, version, command)?;
        self.judge_requests(began, services)
    }

    /// Returns the services to which no request may have failed during the deploy.
    pub fn deploy_and_judge_outcome(
        &mut self,
        actor: Actor,
        version: Version,
        command: &str,
    ) -> Verdict<&'static [&'static str]> {
        let ended = self.up(actor, version, command);
        if version.database == MOVED_VOLUME && ended.code == Some(REFUSED) {
            judge_hint(&ended)?;
            self.judge_site("a refused deploy changes nothing", GRACE)?;
        } else if version.has_working_code() || ended.code == Some(0) {
            judge_exit(&ended, &[0], "a good deploy succeeds")?;
            self.model.can_roll_back |= version != self.model.live;
            self.model.live = version;
            self.judge_site(SUCCESS, GRACE)?;
        } else {
            self.recover(actor, &ended)?;
            return Ok(&["api"]);
        }
        Ok(&["web", "api"])
    }

    /// The laptop sends only the layers that the swarm lacks, so it must not rely on one that the prune has removed.
    pub fn prune_and_deploy(&mut self, actor: Actor, version: Version) -> Verdict {
        self.admin("image prune --all --timeout 1m", "the images can be pruned")?;
        self.deploy(actor, version, "up")
    }

    pub fn roll_back(&mut self, actor: Actor) -> Verdict {
        let began = Instant::now();
        let ended = self.confirm(actor, &format!("stack rollback {TIMEOUT} shop"))?;
        if ended.code == Some(REFUSED) && !self.model.can_roll_back {
            return self.judge_site("a refused rollback changes nothing", GRACE);
        }
        judge_exit(&ended, &[0], "a rollback to a good version succeeds")?;
        self.read_history(self.model.live);
        let target = *self.model.revisions.values().next_back().unwrap();
        require(target.has_working_code(), "a rollback chooses a version that has worked", format!("{target:?}"))?;
        self.model.live = target;
        self.model.can_roll_back = false;
        self.judge_site(SUCCESS, GRACE)?;
        self.judge_requests(began, &["web", "api"])
    }

    pub fn remove_and_deploy(&mut self, actor: Actor) -> Verdict {
        let began_s = now_s();
        judge_exit(&self.world.skep(actor.as_admin(), "stack rm shop"), &[0], "an admin can remove a stack")?;
        self.create(actor)?;
        self.model.diary.off.push(began_s..now_s());
        Ok(())
    }

    pub fn restart(&mut self, actor: Actor) -> Verdict {
        let began = Instant::now();
        judge_exit(&self.world.skep(actor, &format!("stack restart {TIMEOUT} shop")), &[0], "a restart succeeds")?;
        self.model.scheduled_since_s = now_s();
        self.judge_site(SUCCESS, GRACE)?;
        self.judge_requests(began, &["web", "api"])
    }

    pub fn toggle_gallery(&mut self) -> Verdict {
        let actor = Actor { role: Role::Admin, checkout: "/srv/gallery" };
        let ended = if self.model.has_gallery {
            self.world.skep(actor, "stack rm gallery")
        } else {
            let (_, path) = self.uploads()?;
            self.world.run(&self.world.laptop, &format!("echo UPLOADS={path} >{}/.env", actor.checkout)).ok();
            self.world.skep(actor, &format!("up {TIMEOUT}"))
        };
        judge_exit(&ended, &[0], "a second stack can share a path")?;
        self.model.has_gallery = !self.model.has_gallery;
        self.judge_site("a second stack leaves the first alone", GRACE)
    }

    pub fn send_invoices(&mut self, actor: Actor) -> Verdict {
        self.model.invoices += 1;
        let ended = self.world.skep(actor, &format!("service update --force {TIMEOUT} shop_invoices"));
        judge_exit(&ended, &[0], "a job can be run by hand")
    }

    /// Judges the deploy of a broken version. If skep says that it has made no rollback, the person brings the site back.
    fn recover(&mut self, actor: Actor, failed: &Ended) -> Verdict {
        judge_exit(failed, &[SERVICE_FAILED], "a broken version fails its deploy before the time is up")?;
        self.model.can_roll_back = false;
        let result: Value = serde_json::from_str(&failed.stdout).unwrap_or_default();
        if result.get("rollback_to") != Some(&Value::Null) {
            return self.judge_site("after a failed deploy the former version answers", GRACE);
        }
        let hint = judge_hint(failed)?;
        if let Some(arguments) = hint.split('`').find_map(|part| part.strip_prefix("skep stack rollback")) {
            let ended = self.confirm(actor, &format!("stack rollback{arguments} {TIMEOUT}"))?;
            judge_exit(&ended, &[0], "the command in a hint works")?;
            self.read_history(self.model.live);
        } else {
            judge_exit(&self.up(actor, self.model.live, "up"), &[0], "a good deploy succeeds after a broken one")?;
        }
        self.judge_site(SUCCESS, GRACE)
    }

    /// Runs a command, and once more with `--yes` if its hint asks for that.
    fn confirm(&self, actor: Actor, line: &str) -> Verdict<Ended> {
        let ended = self.world.skep(actor, line);
        if ended.code == Some(0) || !judge_hint(&ended)?.contains("--yes") {
            return Ok(ended);
        }
        let ended = self.world.skep(actor, &format!("{line} --yes"));
        judge_exit(&ended, &[0], "the flag in a hint gets past the refusal")?;
        Ok(ended)
    }

    fn up(&mut self, actor: Actor, version: Version, command: &str) -> Ended {
        self.world.run(&self.world.laptop, &format!("cd {}; {}", actor.checkout, version.edit())).ok();
        // Only a failure needs the fields of the result. The other deploys leave what a person reads in the transcript.
        let format = if version.has_working_code() { "" } else { " --json" };
        let ended = self.world.skep(actor, &format!("{command}{format} {TIMEOUT}"));
        if matches!(ended.code, Some(0 | SERVICE_FAILED)) {
            self.read_history(version);
        }
        ended
    }

    /// The laptop asks, because any one node may be without its daemon.
    fn read_history(&mut self, deployed: Version) {
        let script = "unset SKEP_DATA_DIR; SKEP_CONTEXT=admin skep --json stack history --timeout 1m shop";
        let history = self.world.laptop.sh(script).json();
        self.model.note_revisions(history.as_array().unwrap(), deployed);
    }
}

const SUCCESS: &str = "after exit code 0 the site answers with that version";
const TIMEOUT: &str = "--timeout 3m";
const REFUSED: i32 = 3;
const SERVICE_FAILED: i32 = 7;
