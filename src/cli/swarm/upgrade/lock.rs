//! One upgrade or reboot at a time, or two could each take a manager down.
//!
//! The swarm's lock is a config, because version 0.3.0 can create one and its name is unique. It names the holder: the manager
//! on which root runs the command, or else an account and its machine. A run also holds a lock of that machine, which ends with
//! its process. So a run that finds its own name knows that the holder has died, and no clock or renewal is needed.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use rustix::fs::{FlockOperation, flock};

use super::view::activity;
use skep_base::types::api::{Filter, Write};
use skep_base::types::{Code, Kind, Object};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::nodes::member_reports;

pub struct Lock {
    holder: String,
    _file: File,
}

impl Lock {
    /// Takes the lock of this machine, until the result is dropped.
    pub fn of_machine(context: &CommandContext) -> Result<Self, Failure> {
        let uid = rustix::process::geteuid();
        let holder = match uid.is_root() && !context.is_remote() {
            true => context.client.hello().node_id.to_string(),
            false => format!("uid {}@{}", uid.as_raw(), rustix::system::uname().nodename().to_string_lossy()),
        };
        // A Mac has no `/run`.
        let path = PathBuf::from(match uid.is_root() && cfg!(node) {
            true => LOCK_FILE.to_owned(),
            false => format!("/tmp/skep-reboot-{}.lock", uid.as_raw()),
        });
        let file = File::options().append(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW).open(&path);
        let file = file.map_err(|error| Failure::internal(format!("cannot open {}: {error}", path.display())))?;
        flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
            activity("another upgrade or reboot runs on this machine".to_owned(), "wait until it has ended")
        })?;
        Ok(Self { holder, _file: file })
    }

    /// Fails if another holder has the swarm's lock. Otherwise returns whether this one has it.
    pub fn check(&self, context: &mut CommandContext) -> Result<bool, Failure> {
        let Some(config) = find(context)? else { return Ok(false) };
        if self.is_own(&config) {
            return Ok(true);
        }
        let holder = config.labels().get(HOLDER).map_or("", String::as_str);
        let managers = member_reports(context)?;
        let place = match managers.iter().find(|manager| manager.node_id.to_string() == holder) {
            Some(manager) => manager.name.as_str(),
            None => holder.split_once('@').map_or("a former manager", |(_, machine)| machine),
        };
        let hint = format!("if it does not run any more, repeat it there, or run `skep config rm {NAME}`");
        Err(activity(format!("an upgrade or a reboot that was begun on {place} has not ended"), &hint))
    }

    /// Takes the swarm's lock, unless this holder has it.
    pub fn hold(&self, context: &mut CommandContext) -> Result<(), Failure> {
        if self.check(context)? {
            return Ok(());
        }
        let labels = BTreeMap::from([(HOLDER.to_owned(), self.holder.clone())]);
        let data = b"skep cluster upgrade or reboot runs\n".to_vec();
        match context.client.write(Write::CreateConfig { name: NAME.to_owned(), labels, data }, context.timeout) {
            Ok(_) => Ok(()),
            Err(error) if error.status().code == Code::AlreadyExists => self.check(context).and(Err(error.into())),
            Err(error) => Err(error.into()),
        }
    }

    /// Leaves the lock of another holder alone.
    pub fn release(&self, context: &mut CommandContext) {
        let removed = find(context).and_then(|config| {
            let Some(config) = config.filter(|config| self.is_own(config)) else { return Ok(()) };
            let remove = Write::Remove { kind: Kind::Config, object: config.id().to_string(), if_version: None };
            Ok(context.client.write(remove, context.timeout).map(drop)?)
        });
        if let Err(failure) = removed {
            context.ui.warn(&format!("the config {NAME} stays until the next run here: {}", failure.message));
        }
    }

    fn is_own(&self, config: &Object) -> bool {
        config.labels().get(HOLDER) == Some(&self.holder)
    }
}

fn find(context: &mut CommandContext) -> Result<Option<Object>, Failure> {
    let filter = Filter { names: vec![NAME.to_owned()], ..Filter::default() };
    Ok(context.client.list(Kind::Config, &filter, false, context.timeout)?.pop())
}

const NAME: &str = skep_manager::control::room::UPGRADE_LOCK;
const HOLDER: &str = "manager";
const LOCK_FILE: &str = "/run/skep-upgrade.lock";
