//! The steps that save, lose and restore data, and the last judge, which wipes all machines.

use std::time::Duration;

use serde_json::Value;

use super::judges::{Finding, GRACE, RECOVERY, Verdict, judge_exit, time, within};
use super::model::now_s;
use super::play::Life;
use super::project::PLACES;
use super::steps::Actor;
use super::visitor::{Rows, Visitors};
use super::world::BACKUP_MINUTES;
use crate::command::Ended;

impl Life<'_> {
    pub fn restore_database(&self) -> Verdict {
        let saved = self.await_scheduled_backup("db")?;
        self.admin("volume restore --yes shop_db", "a good copy restores")?;
        self.went_back("db", &saved)
    }

    pub fn move_queue(&self) -> Verdict {
        let claims = self.world.nodes[0].rows("volume ls --timeout 1m");
        let is_home = |name: &str| claims.iter().any(|claim| claim["name"] == "shop_queue" && claim["node"] == name);
        let other = self.world.nodes.iter().find(|node| !is_home(&node.name)).unwrap();
        self.admin(&format!("volume move --yes shop_queue {}", other.name), "a volume can be moved")?;
        self.judge_site("a service follows its volume", GRACE)
    }

    /// The fresh database is saved twice before anybody notices.
    pub fn delete_database(&mut self) -> Verdict {
        let saved = self.await_scheduled_backup("db")?;
        let began_s = now_s();
        self.admin("stack rm --detach=false shop", "an admin can remove a stack")?;
        self.admin("volume rm --yes shop_db", "an admin can delete a volume")?;
        self.create(Actor::FIRST)?;
        self.model.diary.off.push(began_s..now_s());
        for _ in 0..2 {
            self.admin("backup now shop_db", "a backup of a working site succeeds")?;
        }
        self.follow_hint(&self.admin("backup ls shop_db", "the copies are listed")?.stdout)?;
        self.model.grows_since_s = now_s();
        self.went_back("db", &saved)
    }

    /// The stack is stopped meanwhile, because the visitors would fill the directory again.
    pub fn empty_uploads(&mut self) -> Verdict {
        let (node, path) = self.uploads()?;
        let saved = self.await_scheduled_backup("uploads")?;
        let began_s = now_s();
        self.admin("down", "a project can be stopped")?;
        self.world.run(node, &format!("rm -r {path}/*")).ok();
        let emptied = self.admin(&format!("backup now shop:{path}"), "an emptied directory is saved too")?;
        self.await_alert("backup", &format!("shop:{path}"))?;
        self.follow_hint(&emptied.stdout)?;
        self.visitors.keep_only("uploads", &saved);
        self.model.diary.off.push(began_s..now_s());
        self.admin("stack start shop", "a stopped project starts again")?;
        self.model.scheduled_since_s = now_s();
        self.judge_site("a service returns with its restored data", GRACE)
    }

    pub fn lose_all_machines(&mut self) -> Verdict {
        const RULE: &str = "the key and the repository bring the site back";
        // The swarm's own backup must hold the last deploy.
        self.await_backup_since("swarm", now_s())?;
        let mut saved = Rows::new();
        for (place, _) in PLACES {
            saved.extend(self.await_scheduled_backup(place)?.remove_entry(place));
        }
        self.judge_trials()?;
        self.visitors = Visitors::with_rows(saved);
        let restore = format!("skep backup restore --yes --from {}", self.world.repository);
        self.world.replace_nodes();
        let node = &self.world.nodes[0];
        judge_exit(&node.sh(&restore), &[0], RULE)?;
        node.start_node(node.container_flags());
        node.until_says("node ls", "ready");
        judge_exit(&node.skep("backup resume --yes"), &[0], RULE)?;
        self.entries = self.world.entries();
        self.judge_site(RULE, RECOVERY)?;
        self.judge_data()
    }

    /// Waits until a place has a backup that is as recent as the schedule promises. Returns the rows that it must have.
    pub fn await_scheduled_backup(&self, place: &str) -> Verdict<Rows> {
        let mut oldest_s = self.model.grows_since_s.max(now_s() - BACKUP_INTERVAL_S);
        if place == "db" {
            oldest_s = oldest_s.max(self.model.schema_fits_since_s);
        }
        let made_s = self.await_backup_since(&self.part_of(place)?, oldest_s)?;
        Ok(self.visitors.rows_before(made_s))
    }

    /// Returns the time of the backup.
    fn await_backup_since(&self, name: &str, oldest_s: u64) -> Verdict<u64> {
        let patience = Duration::from_secs((oldest_s + BACKUP_INTERVAL_S).saturating_sub(now_s())) + RECOVERY;
        within(patience, "backups follow their schedule", || {
            let part = self.listed_part(name);
            let made = part["last_good"]["time"].as_str().and_then(|time| time.parse::<jiff::Timestamp>().ok());
            match made.map(|made| u64::try_from(made.as_second()).unwrap()) {
                Some(made_s) if made_s >= oldest_s => Ok(made_s),
                _ => Err(format!("{name} has none since {}: {part}", time(oldest_s))),
            }
        })
    }

    /// The restore that follows shows whether the trials have told the truth.
    fn judge_trials(&self) -> Verdict {
        for (place, _) in PLACES {
            let name = self.part_of(place)?;
            let expected = if place == "db" { "started" } else { "restored" };
            within(RECOVERY, "each backup is tried without a command", || {
                let trial = self.listed_part(&name)["trial"].take();
                if trial["result"] == expected { Ok(()) } else { Err(format!("the trial of {name} is {trial}")) }
            })?;
        }
        Ok(())
    }

    fn part_of(&self, place: &str) -> Verdict<String> {
        Ok(if place == "uploads" { format!("shop:{}", self.uploads()?.1) } else { format!("shop_{place}") })
    }

    fn listed_part(&self, name: &str) -> Value {
        let listing = self.world.nodes[0].skep("--json backup ls --timeout 1m").json();
        listing["parts"].as_array().unwrap().iter().find(|part| part["name"] == name).cloned().unwrap_or_default()
    }

    fn follow_hint(&self, text: &str) -> Verdict {
        let arguments = text.split('`').find_map(|part| part.strip_prefix("skep volume restore"));
        let arguments = arguments.ok_or_else(|| Finding { rule: "a loss has a hint", evidence: text.to_owned() })?;
        self.admin(&format!("volume restore --yes{arguments}"), "the command in a hint works").map(drop)
    }

    /// The restore's question has named the loss of the rows after the copy.
    fn went_back(&self, place: &'static str, saved: &Rows) -> Verdict {
        self.judge_site("a service returns with its restored data", GRACE)?;
        self.visitors.keep_only(place, saved);
        Ok(())
    }

    pub fn admin(&self, line: &str, rule: &'static str) -> Verdict<Ended> {
        let ended = self.world.skep(Actor::FIRST, line);
        judge_exit(&ended, &[0], rule).map(|()| ended)
    }
}

const BACKUP_INTERVAL_S: u64 = 60 * BACKUP_MINUTES;
