//! The steps that a person takes with Docker's client on a manager. skep's promises hold for that client too.

use super::judges::{GRACE, Verdict, judge_exit, require};
use super::play::Life;
use super::project::MOVED_VOLUME;
use crate::frame::REGISTRY;

impl Life<'_> {
    pub fn restart_with_docker(&self) -> Verdict {
        const RULE: &str = "Docker's client replaces a task";
        for service in ["api", "web"] {
            let before = self.only_container(service)?.id;
            judge_exit(&self.world.docker(&format!("service update --quiet --force shop_{service}")), &[0], RULE)?;
            require(self.only_container(service)?.id != before, RULE, format!("{service} still runs in {before}"))?;
        }
        self.judge_site(RULE, GRACE)
    }

    /// Each of the two updates would start the database on an empty directory.
    pub fn abandon_data_with_docker(&self) -> Verdict {
        let other_volume = "--mount-add source=shop_other,target=/var/lib/store/data";
        let moved_volume = format!("--image {REGISTRY}/store:{MOVED_VOLUME}");
        for flag in [other_volume, &moved_volume] {
            let ended = self.world.docker(&format!("service update --detach {flag} shop_db"));
            judge_exit(&ended, &[1], "Docker's client cannot leave pinned data behind")?;
            require(
                ended.stderr.contains("`skep "),
                "a refusal for Docker's client names skep's command",
                ended.stderr,
            )?;
        }
        self.judge_site("a refused update changes nothing", GRACE)
    }
}
