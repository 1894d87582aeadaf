//! The rules for the records of alerts and their settings: who may read and write them, and which values are valid.

use crate::records::{Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::alert::{Alert, AlertSettings, MAX_ENDED, MAX_OPEN};
use skep_base::types::{Code, Status};
use skep_consensus::store::State;

impl Rules for Alert {
    const NOUN: &'static str = "alert";
    const LIMIT: Limit = Limit { count: MAX_OPEN + 1 + MAX_ENDED, bytes: 16 << 10, hint: "mend what they report" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    /// Returns the alert unchanged. The detail is hidden only from viewers, and `control::scope` does that.
    fn redacted(self) -> Self {
        let Self {
            id: _,
            key: _,
            kind: _,
            subject: _,
            summary: _,
            hint: _,
            detail: _,
            since: _,
            ended: _,
            is_moot: _,
            cause: _,
            impact: _,
            sites: _,
            problems: _,
            escalations: _,
            recovered_at: _,
        } = &self;
        self
    }
}

impl Rules for AlertSettings {
    const NOUN: &'static str = "alert setting";
    const LIMIT: Limit = Limit { count: 1, bytes: 4 << 10, hint: "a swarm has one" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { after_ms: _, repeat_ms: _, checks_images: _ } = &self;
        self
    }

    fn check_write(_: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(settings) = new else { return Ok(()) };
        if let Some(repeat_ms) = settings.repeat_ms
            && !(Self::LEAST_REPEAT_MS..=Self::MOST_REPEAT_MS).contains(&repeat_ms)
        {
            return Err(Status::new(Code::InvalidArgument, "--repeat must be from 1m to 30d")
                .with_hint("`skep alert update --repeat off` sends each alert once"));
        }
        if !(Self::LEAST_AFTER_MS..=Self::MOST_AFTER_MS).contains(&settings.after_ms) {
            return Err(Status::new(Code::InvalidArgument, "the wait before an alert must be from 1s to 24h")
                .with_hint("the default is 5m, which is longer than most reboots"));
        }
        Ok(())
    }
}
