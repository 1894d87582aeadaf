//! The rules of queries and watches. Every user may make some queries, so one that a viewer may not make has a name.

use super::{Rule, Ruled, does};
use skep_base::types::access::Permission::{self, Administer, Deploy, Observe, Read, ReadKeys, View};
use skep_base::types::api::{QueryKind, WatchRequest};
use skep_base::types::workload::wire::{WorkloadQuery, WorkloadRead};
use skep_base::types::{Kind, event, map};
use skep_transport::access::audit::Action;
use skep_transport::access::witness::Subject;

impl Ruled for QueryKind {
    fn rule(&self) -> Rule {
        match self {
            Self::Status | Self::Members => Rule::needs(View),
            Self::List(kind, ..) | Self::Inspect(kind, _) => Rule::needs(to_read(*kind)),
            Self::Raft | Self::RootCa => Rule::needs(Observe),
            Self::Change(..) => Rule::needs(Read).called("reading the outcome of a change"),
            Self::Token(role) => {
                let action = Action::new("reads", "the join token").with(format_args!("for {}s", role.name()));
                Rule::needs(ReadKeys).called("reading a join token").logs(action, Subject::of(event::Kind::Access))
            }
            Self::UnlockKey => reads_key("the unlock key").called("reading the unlock key"),
        }
    }
}

impl Ruled for WorkloadQuery {
    fn rule(&self) -> Rule {
        match self {
            Self::Read { what, .. } => what.rule(),
            Self::Logs { .. } | Self::LogWindow { .. } => Rule::needs(Read).called("reading logs"),
            Self::Raft { .. } => Rule::needs(Observe),
        }
    }
}

impl Ruled for WorkloadRead {
    fn rule(&self) -> Rule {
        match self {
            Self::Services { .. } | Self::Service(_) | Self::Tasks { .. } | Self::Task(_) => {
                Rule { shows_tasks: true, ..Rule::needs(View) }
            }
            Self::Networks { .. } | Self::Network(_) => Rule::needs(View),
            Self::ExplainService(_)
            | Self::ExplainTask(_)
            | Self::Reasons(_)
            | Self::RunningTasks { .. }
            | Self::Overview => Rule { shows_tasks: true, ..Rule::needs(Observe) },
            Self::Readiness(_)
            | Self::PlanRebalance(_)
            | Self::Findings
            | Self::Images { .. }
            | Self::FindImages(_)
            | Self::TaskOfContainer(_)
            | Self::HttpsStatus
            | Self::HttpRoutes { .. }
            | Self::Volumes { .. } => Rule::needs(Observe),
            Self::PlanTransfer(_) => Rule::needs(Read).called("copying a volume"),
            // The error of a backup may quote the command that dumps a database.
            Self::BackupStatus { .. } => Rule::needs(Read).called("reading the state of backups"),
            Self::Harms(_) => Rule::needs(Deploy).called("planning a change of services"),
            Self::ConfigSizes { .. } => Rule::needs(to_read(Kind::Config)),
            Self::MapEntry { .. } | Self::MapListing(_) => Rule::needs(Administer).called("reading a map"),
            Self::RecoveryKey => reads_key("the recovery key").called("reading the recovery key"),
            Self::Records(read) => read.rule(),
            // The answer confirms a guess of the secret's data.
            Self::SecretEquals { secret, .. } => {
                let action = Action::new("compares", "secret").with(secret);
                Rule::needs(Deploy).called("comparing a secret").logs(action, Subject::routine(event::Kind::Secret))
            }
        }
    }
}

impl Ruled for WatchRequest {
    /// Docker's events also name secrets and configs. A watch without kinds has all of them.
    fn rule(&self) -> Rule {
        if map::is_asked_for(&self.filter) {
            return Rule::needs(Administer);
        }
        let is_shown = |kind: &Kind| to_read(*kind) == View || [Kind::Secret, Kind::Config].contains(kind);
        Rule::needs(if !self.kinds.is_empty() && self.kinds.iter().all(is_shown) { View } else { Observe })
    }
}

const fn to_read(kind: Kind) -> Permission {
    match kind {
        Kind::Node | Kind::Service | Kind::Task | Kind::Network | Kind::Cluster => View,
        Kind::Secret | Kind::Config => Observe,
        Kind::Extension | Kind::Resource | Kind::Volume | Kind::Token => Read,
    }
}

fn reads_key(noun: &'static str) -> Rule {
    does(ReadKeys, "reads", noun, event::Kind::Access)
}
