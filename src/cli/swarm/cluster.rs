//! `skep cluster`: the swarm's first machine, its settings, its upgrade and its reboot.

use std::time::Duration;

use clap::Subcommand;

use super::encryption::{self, EncryptionArgs};
use super::init::{self, InitArgs};
use super::unlock;
use super::upgrade::reboot::{self, RebootArgs};
use super::upgrade::{self, UpgradeArgs};
use skep_base::types::ObjectId;
use skep_base::types::api::{Autolock, Write};
use skep_base::types::object::{CaSettings, Kind};
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::failover::FailoverSettings;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_deploy::command::args::{Common, VersionArg, WriteArgs, boolean};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{Ended, Failure};
use skep_deploy::command::steps::{document, milliseconds, show_written, write_and_show};
use skep_deploy::command::ui::Ui;
use skep_deploy::command::{parse, several};
use skep_deploy::syntax::values;
use skep_transport::client::Written;

#[derive(Clone, Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process parses one command")]
pub enum ClusterCommand {
    /// Create a swarm on another machine over ssh, and send later commands to it
    ///
    /// It installs the first manager, saves a context for it, and chooses that context. A user who is not root joins the
    /// group `skep` there, whose members control the swarm. On a machine that is a manager already it keeps the swarm and
    /// the binary, so the command can be repeated.
    Init(InitArgs),
    /// Show the settings
    Inspect,
    /// Change settings; they take effect on all managers at once
    #[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
    Update {
        /// Amount of log between two snapshots, such as 64MiB; skep uses more if the state is large or grows fast
        #[arg(long, value_name = "SIZE", value_parser = parse::size, group = "settings")]
        snapshot_bytes: Option<u64>,
        /// Amount of log kept for managers that lag, such as 64MiB
        #[arg(long, value_name = "SIZE", value_parser = parse::size, group = "settings")]
        keep_bytes: Option<u64>,
        /// Validity of node certificates, such as 90d
        #[arg(long, value_name = "D", value_parser = parse::duration, group = "settings")]
        cert_expiry: Option<Duration>,
        /// How long a node stays a member after its certificate has expired, such as 365d or unlimited
        #[arg(long, value_name = "D", value_parser = grace, group = "settings")]
        expired_grace: Option<Duration>,
        /// Make joining nodes wait for `skep node approve`; `--approve-joins=false` turns this off
        #[arg(
            long,
            value_name = "BOOL",
            value_parser = boolean(),
            ignore_case = true,
            num_args = 0..=1,
            require_equals = true,
            default_missing_value = "true",
            group = "settings"
        )]
        approve_joins: Option<bool>,
        /// Encrypt the managers' keys on disk, so that each start needs the unlock key; `--autolock=false` turns this
        /// off
        #[arg(long, value_name = "BOOL", value_parser = boolean(), ignore_case = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "settings")]
        autolock: Option<bool>,
        /// Time between a node's heartbeats, such as 5s; a node that misses six is down
        #[arg(long, alias = "dispatcher-heartbeat", value_name = "DURATION", value_parser = values::duration_ms, group = "settings")]
        heartbeat: Option<u64>,
        /// Tasks kept for each slot; a negative number keeps all
        #[arg(long, value_name = "N", allow_negative_numbers = true, group = "settings")]
        task_history_limit: Option<i64>,
        /// Where new networks get their subnets, such as 10.200.0.0/16; may be repeated, and replaces the earlier pools
        #[arg(long, value_name = "CIDR", value_delimiter = ',', group = "settings")]
        default_addr_pool: Vec<String>,
        /// The prefix length of the subnets of new networks, such as 24
        #[arg(long, value_name = "N", group = "settings")]
        default_addr_pool_mask_length: Option<u32>,
        /// Keep tasks with their local volumes, which is the default; with `--pin-volumes=false` only a label does
        #[arg(long, value_name = "BOOL", value_parser = boolean(), ignore_case = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "settings", conflicts_with_all = ["if_version", "change_id"])]
        pin_volumes: Option<bool>,
        /// Replace the stateless tasks of a machine that stops answering before its node is down;
        /// `--early-successors=false` turns this off
        #[arg(long, value_name = "BOOL", value_parser = boolean(), ignore_case = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "settings", conflicts_with_all = ["if_version", "change_id"])]
        early_successors: Option<bool>,
        #[command(flatten)]
        encryption: EncryptionArgs,
        #[command(flatten)]
        version: VersionArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Upgrade the nodes, one at a time; run it with the new binary, on a laptop or a manager
    ///
    /// It checks all machines, saves a backup, and upgrades the workers, the followers and then the leader. Tasks keep
    /// running. It stops at the first failure, and can be run again.
    Upgrade(UpgradeArgs),
    /// Reboot the named machines, one at a time
    ///
    /// It checks all machines, and reboots the workers, the followers and then the leader. It goes on when the node is back and
    /// the services run as before, and stops at the first failure. The machine that runs the command comes last.
    Reboot(RebootArgs),
}

impl ClusterCommand {
    /// Whether it follows no context, because it runs on a node of the swarm that it is about.
    pub fn is_about_this_machine(&self, common: &Common) -> bool {
        matches!(self, Self::Upgrade(_)) && upgrade::is_of_own_swarm(common)
    }
}

/// `skep cluster`.
pub fn cluster(common: &Common, command: &ClusterCommand, ui: &Ui) -> Ended {
    if let ClusterCommand::Init(args) = command {
        return init::init(common, args, ui);
    }
    let mut context = CommandContext::open(common, ui)?;
    connected(&mut context, command)
}

pub(super) fn connected(context: &mut CommandContext, command: &ClusterCommand) -> Ended {
    match command {
        ClusterCommand::Init(_) => unreachable!("it has no swarm to connect to"),
        ClusterCommand::Upgrade(args) => upgrade::upgrade(context, args),
        ClusterCommand::Reboot(args) => reboot::reboot(context, args),
        ClusterCommand::Inspect => {
            let id = context.client.hello().cluster_id.to_string();
            several::show(context, &[id], |context, id| {
                let mut document = document(context, Kind::Cluster, id)?;
                let defaults = context.client.service_defaults(context.stale, context.timeout)?;
                document["spec"]["pin_volumes"] = defaults.pin_volumes.into();
                let failover = context.client.failover_settings(context.stale, context.timeout)?;
                document["spec"]["early_successors"] = failover.early_successors.into();
                Ok(document)
            })
        }
        ClusterCommand::Update {
            snapshot_bytes,
            keep_bytes,
            cert_expiry,
            expired_grace,
            approve_joins,
            autolock,
            heartbeat,
            task_history_limit,
            default_addr_pool,
            default_addr_pool_mask_length,
            pin_volumes,
            early_successors,
            encryption,
            version,
            write,
        } => {
            let attempted = || "cannot update the swarm's settings".to_owned();
            let mut if_version = version.if_version;
            let has_timing = heartbeat.is_some() || task_history_limit.is_some();
            let has_pool = !default_addr_pool.is_empty() || default_addr_pool_mask_length.is_some();
            let has_others = snapshot_bytes.or(*keep_bytes).is_some()
                || cert_expiry.or(*expired_grace).is_some()
                || approve_joins.or(*autolock).is_some();
            if write.change_id.is_some() && u8::from(has_timing) + u8::from(has_pool) + u8::from(has_others) > 1 {
                return Err(Failure::usage("--change-id repeats one change, and these settings are several")
                    .with_hint(
                        "give --heartbeat and --task-history-limit in a command of their own, and the address pool too",
                    ));
            }
            let mut last = None;
            if encryption.is_given() {
                if write.change_id.is_some() {
                    return Err(Failure::usage("--change-id repeats one change, and encryption takes several")
                        .with_hint("run the command again without it; that does no harm"));
                }
                let written = encryption::change(context, encryption, if_version).map_err(|failure| {
                    failure.while_attempting(|| "cannot change the encryption of traffic".to_owned())
                })?;
                if_version = if_version.and(Some(written.revision));
                last = Some(written);
            }
            if let Some(pin_volumes) = *pin_volumes {
                let mut written = set_pin_volumes(context, pin_volumes).map_err(|it| it.while_attempting(attempted))?;
                written.id = ObjectId(context.client.hello().cluster_id.0);
                last = Some(written);
            }
            if let Some(is_on) = *early_successors {
                let mut written = set_early_successors(context, is_on).map_err(|it| it.while_attempting(attempted))?;
                written.id = ObjectId(context.client.hello().cluster_id.0);
                last = Some(written);
            }
            if has_pool {
                let pools = default_addr_pool.clone();
                let mask_length = *default_addr_pool_mask_length;
                let request = WorkloadWrite::SetAddressPool { pools, mask_length, if_version };
                let written = context.write_workload(write, request).map_err(|it| it.while_attempting(attempted))?;
                if_version = if_version.and(Some(written.revision));
                last = Some(written);
            }
            if has_timing {
                let request = WorkloadWrite::UpdateCluster {
                    heartbeat_period_ms: *heartbeat,
                    task_history_limit: *task_history_limit,
                    if_version,
                };
                let written = context.write_workload(write, request).map_err(|it| it.while_attempting(attempted))?;
                if_version = if_version.and(Some(written.revision));
                last = Some(written);
            }
            if !has_others && let Some(written) = last {
                return show_written(context, written);
            }
            let key = unlock::generate();
            let request = Write::UpdateCluster {
                autolock: autolock.map(|on| match on {
                    true => Autolock::On { key: key.clone() },
                    false => Autolock::Off,
                }),
                snapshot_bytes: *snapshot_bytes,
                keep_bytes: *keep_bytes,
                node_certificate_expiry_ms: cert_expiry.map(milliseconds),
                expired_grace_ms: expired_grace.map(milliseconds),
                approve_joins: *approve_joins,
                if_version,
            };
            if *autolock == Some(false) {
                // Before the change: after it nobody can show the key, even if the answer is lost.
                if let Some(text) = unlock::parting(context).map_err(|failure| failure.while_attempting(attempted))? {
                    context.ui.hint_first(&text);
                }
            }
            if *autolock != Some(true) {
                return write_and_show(context, write, request, attempted);
            }
            context
                .write(write, request)
                .map_err(|failure| unlock::in_doubt(failure, write, &key, UNLESS))
                .map_err(|failure| failure.while_attempting(attempted))?;
            unlock::show(context).map_err(|failure| unlock::perhaps(failure, write, &key, UNLESS))?;
            context.ui.hint(
                "this is the unlock key; store it away from the managers. From its next start, each manager \
                 waits for this key (`skep unlock`). `skep unlock-key show` prints it again on any running manager",
            );
            unlock::await_sealed_keys(context)
        }
    }
}

fn set_pin_volumes(context: &mut CommandContext, pin_volumes: bool) -> Result<Written, Failure> {
    Ok(context.client.put_record(&ServiceDefaults { pin_volumes }, None, context.timeout)?)
}

fn set_early_successors(context: &mut CommandContext, early_successors: bool) -> Result<Written, Failure> {
    Ok(context.client.put_record(&FailoverSettings { early_successors }, None, context.timeout)?)
}

/// Managers that lock already keep their key.
const UNLESS: &str = ", unless there was one before";

fn grace(text: &str) -> Result<Duration, String> {
    if text == "unlimited" { Ok(CaSettings::UNLIMITED_GRACE) } else { parse::duration(text) }
}
