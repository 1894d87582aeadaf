//! The registry: every kind of record, with its rules.

use super::rules::{Entry, Limit, Rules, Series};
use skep_base::types::access::Permission;
use skep_base::types::alert::{Alert, AlertSettings};
use skep_base::types::flaps::Flaps;
use skep_base::types::founding::{Founding, Mending, Vacancy};
use skep_base::types::lag::{IdleLead, LagReport};
use skep_base::types::preview::Preview;
use skep_base::types::receiver::{Delivery, Receiver, Silence};
use skep_base::types::user::{Successions, User};
use skep_base::types::workload::backup::deploy::AwaitedBackup;
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, BackupState, Standby};
use skep_base::types::workload::checkup::Checkup;
use skep_base::types::workload::defaults::{GivenUid, PROCESS_UIDS, ServiceDefaults};
use skep_base::types::workload::disk::DiskReport;
use skep_base::types::workload::exclusive::{FormerPermits, Holder};
use skep_base::types::workload::failover::FailoverSettings;
use skep_base::types::workload::harm::SharedData;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::{AcmeAccount, Certificate, ExternalAccount, Order, PrivateRoot};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::https::renewal::{FormerCertificates, RenewalAdvice};
use skep_base::types::workload::https::route::protection::ProtectedRoute;
use skep_base::types::workload::left_stopped::LeftStopped;
use skep_base::types::workload::network::PoolStart;
use skep_base::types::workload::outdated::ImageReport;
use skep_base::types::workload::protected::ProtectedStack;
use skep_base::types::workload::pushed::PushedImage;
use skep_base::types::workload::revision::{RevisionSpec, StackHistory, StackLease};
use skep_base::types::workload::rollout::{PlanPart, Rollout};
use skep_base::types::workload::spare::{MissingSpares, SpareImage};
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::paths::StackData;
use skep_base::types::{Code, Status};
use skep_consensus::store::State;

pub(super) static KINDS: &[Entry] = &[
    Entry::of::<AcmeAccount>(),
    Entry::of::<ExternalAccount>(),
    Entry::of::<Alert>(),
    Entry::of::<AlertSettings>(),
    Entry::of::<BackupRequest>(),
    Entry::of::<BackupSettings>(),
    Entry::of::<BackupState>(),
    Entry::of::<Standby>(),
    Entry::of::<Receiver>(),
    Entry::of::<Delivery>(),
    Entry::of::<Silence>(),
    Entry::of::<Certificate>(),
    Entry::of::<DnsSettings>(),
    Entry::of::<FormerCertificates>(),
    Entry::of::<Order>(),
    Entry::of::<RenewalAdvice>(),
    Entry::of::<PrivateRoot>(),
    Entry::of::<User>(),
    Entry::of::<Preview>(),
    Entry::of::<Successions>(),
    Entry::of::<Checkup>(),
    Entry::of::<Claim>(),
    Entry::of::<DiskReport>(),
    Entry::of::<EntryReport>(),
    Entry::of::<FailoverSettings>(),
    Entry::of::<Holder>(),
    Entry::of::<FormerPermits>(),
    Entry::of::<Flaps>(),
    Entry::of::<Founding>(),
    Entry::of::<Vacancy>(),
    Entry::of::<GivenUid>(),
    Entry::of::<ImageReport>(),
    Entry::of::<LagReport>(),
    Entry::of::<IdleLead>(),
    Entry::of::<Mending>(),
    Entry::of::<LeftStopped>(),
    Entry::of::<Pause>(),
    Entry::of::<PoolStart>(),
    Entry::of::<ProtectedStack>(),
    Entry::of::<PushedImage>(),
    Entry::of::<SpareImage>(),
    Entry::of::<MissingSpares>(),
    Entry::of::<ProtectedRoute>(),
    Entry::of::<RevisionSpec>(),
    Entry::of::<SharedData>(),
    Entry::of::<StackData>(),
    Entry::of::<StackHistory>(),
    Entry::of::<StackLease>(),
    Entry::of::<PlanPart>(),
    Entry::of::<Rollout>(),
    Entry::of::<AwaitedBackup>(),
    Entry::of::<ServiceDefaults>(),
    Entry::of::<StackVariables>(),
    Entry::of::<HttpsSettings>(),
    #[cfg(any(test, feature = "testing"))]
    Entry::of::<super::testing::Note>(),
];

impl Rules for Claim {
    const NOUN: &'static str = "pinned volume";
    /// The claims of one service must fit into a change.
    const LIMIT: Limit =
        Limit { count: 2000, bytes: 4 << 10, hint: "`skep volume ls` lists them, and `skep volume rm` deletes one" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self {
            name: _,
            node: _,
            hostname: _,
            exists: _,
            generation: _,
            outdated_on: _,
            hold: _,
            stack: _,
            mount_point: _,
            real_path: _,
            container_hostnames: _,
            loss: _,
            may_shrink: _,
            is_per_node: _,
            target: _,
        } = &self;
        self
    }

    /// Lets a client accept a loss, and change nothing else.
    fn check_write(_: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        if let Some(old) = old
            && let Some(new) = new
            && old.loss.is_some()
            && *new == (Self { loss: None, may_shrink: new.may_shrink, ..old.clone() })
        {
            return Ok(());
        }
        Err(Status::new(Code::InvalidArgument, format!("{}s cannot be changed this way", Self::NOUN)))
    }

    fn series(&self) -> Option<Series> {
        self.is_place().then(|| Series { name: "places".to_owned(), length: 2000 })
    }
}

impl Rules for PushedImage {
    const NOUN: &'static str = "pushed image";
    const LIMIT: Limit =
        Limit { count: 1000, bytes: 512 << 10, hint: "`skep image prune --all` removes the unused images" };
    const READ: Permission = Permission::Read;
    const WRITE: Permission = Permission::Deploy;

    fn redacted(self) -> Self {
        let Self { name: _, versions: _ } = &self;
        self
    }
}

impl Rules for ProtectedStack {
    const NOUN: &'static str = "protected stack";
    const LIMIT: Limit = Limit { count: 2000, bytes: 4 << 10, hint: "`skep stack protect --off` ends a protection" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { stack: _ } = &self;
        self
    }

    fn check_write(_: &State, _: Option<&Self>, _: Option<&Self>) -> Result<(), Status> {
        Ok(())
    }
}

impl Rules for ServiceDefaults {
    const NOUN: &'static str = "service default";
    const LIMIT: Limit = Limit { count: 1, bytes: 4 << 10, hint: "`skep cluster update` changes them" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { pin_volumes: _ } = &self;
        self
    }

    fn check_write(_: &State, _: Option<&Self>, _: Option<&Self>) -> Result<(), Status> {
        Ok(())
    }
}

impl Rules for GivenUid {
    const NOUN: &'static str = "process user";
    const LEVEL: u32 = 10;
    const LIMIT: Limit = Limit {
        count: (*PROCESS_UIDS.end() - *PROCESS_UIDS.start() + 1) as usize,
        bytes: 4 << 10,
        hint: "give the service a user, such as `--user nobody`, or `user: nobody` in its file",
    };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { uid: _, holder: _, has_had_volumes: _ } = &self;
        self
    }
}

impl Rules for PoolStart {
    const NOUN: &'static str = "address pool setting";
    const LIMIT: Limit = Limit { count: 1, bytes: 4 << 10, hint: "`skep cluster update` changes the pool" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { address: _ } = &self;
        self
    }
}

impl Rules for Founding {
    const NOUN: &'static str = "founding";
    const LIMIT: Limit = Limit { count: 1, bytes: 4 << 10, hint: "" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { founders: _ } = &self;
        self
    }
}

impl Rules for Vacancy {
    const NOUN: &'static str = "vacant address";
    const LIMIT: Limit = Limit { count: 64, bytes: 256 << 10, hint: "" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { address: _, predecessor: _, labels: _ } = &self;
        self
    }

    fn check_write(_: &State, _: Option<&Self>, _: Option<&Self>) -> Result<(), Status> {
        Ok(())
    }
}

impl Rules for FailoverSettings {
    const NOUN: &'static str = "failover setting";
    const LIMIT: Limit = Limit { count: 1, bytes: 4 << 10, hint: "`skep cluster update` changes them" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { early_successors: _ } = &self;
        self
    }

    fn check_write(_: &State, _: Option<&Self>, _: Option<&Self>) -> Result<(), Status> {
        Ok(())
    }
}

pub(super) fn find(kind: &str) -> Option<&'static Entry> {
    KINDS.iter().find(|entry| entry.kind == kind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::api::{FEATURE_LEVEL, OLDEST_LEVEL};
    use skep_base::types::record::KIND_PREFIX;

    #[test]
    fn every_kind_is_distinct_and_hidden_by_every_manager_that_can_store_it() {
        for Entry { kind, level, depends_on, .. } in KINDS {
            let is_name = |name: &str| name.chars().all(|c| c.is_ascii_lowercase() || c == '-');
            assert!(kind.strip_prefix(KIND_PREFIX).is_some_and(is_name), "{kind}");
            assert_eq!(KINDS.iter().filter(|other| other.kind == *kind).count(), 1, "{kind}");
            assert!(depends_on.iter().all(|other| find(other).is_some()), "{kind}");
            assert!((OLDEST_LEVEL..=FEATURE_LEVEL).contains(level), "{kind}");
        }
    }
}
