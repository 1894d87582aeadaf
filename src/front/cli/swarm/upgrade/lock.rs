//! One run at a time, or two could each take a manager down.
//!
//! The swarm's lock is a config, because version 0.3.0 can create one and its name is unique. It names the manager of the run.
//! A run also holds a lock of its machine, which ends with its process. So a run that finds the name of its own manager knows
//! that the holder has died, and no clock or renewal is needed.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;

use rustix::fs::{FlockOperation, flock};

use super::view::activity;
use crate::base::types::api::{Filter, Write};
use crate::base::types::{Code, Kind, Object};
use crate::front::command::context::CommandContext;
use crate::front::command::exit::Failure;
use crate::front::command::nodes::member_reports;
use crate::front::command::output::warn;

/// Held until the result is dropped.
pub fn lock_machine() -> Result<File, Failure> {
    let file = File::options().append(true).create(true).mode(0o600).open(LOCK_FILE);
    let file = file.map_err(|error| Failure::internal(format!("cannot open {LOCK_FILE}: {error}")))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| activity("another upgrade runs on this machine".to_owned(), "wait until it has ended"))?;
    Ok(file)
}

/// Fails if another manager has the lock. Otherwise returns whether this one has it.
pub fn check(context: &mut CommandContext) -> Result<bool, Failure> {
    let Some(config) = find(context)? else { return Ok(false) };
    if is_own(context, &config) {
        return Ok(true);
    }
    let managers = member_reports(context)?;
    let holder = managers.iter().find(|it| config.labels().get(HOLDER) == Some(&it.node_id.to_string()));
    let place = holder.map_or("a former manager", |manager| manager.name.as_str());
    let hint = format!("if it does not run any more, repeat it there, or run `skep config rm {NAME}`");
    Err(activity(format!("an upgrade that was begun on {place} has not ended"), &hint))
}

/// Takes the lock, unless this manager has it.
pub fn hold(context: &mut CommandContext) -> Result<(), Failure> {
    if check(context)? {
        return Ok(());
    }
    let labels = BTreeMap::from([(HOLDER.to_owned(), context.client.hello().node_id.to_string())]);
    let create = Write::CreateConfig { name: NAME.to_owned(), labels, data: b"skep cluster upgrade runs\n".to_vec() };
    match context.client.write(create, context.timeout) {
        Ok(_) => Ok(()),
        Err(error) if error.status().code == Code::AlreadyExists => check(context).and(Err(error.into())),
        Err(error) => Err(error.into()),
    }
}

/// Leaves the lock of another manager alone.
pub fn release(context: &mut CommandContext) {
    let removed = find(context).and_then(|config| {
        let Some(config) = config.filter(|config| is_own(context, config)) else { return Ok(()) };
        let remove = Write::Remove { kind: Kind::Config, object: config.id().to_string(), if_version: None };
        Ok(context.client.write(remove, context.timeout).map(drop)?)
    });
    if let Err(failure) = removed {
        warn(context.out.json, &format!("the config {NAME} stays until the next run here: {}", failure.message));
    }
}

fn find(context: &mut CommandContext) -> Result<Option<Object>, Failure> {
    let filter = Filter { names: vec![NAME.to_owned()], ..Filter::default() };
    Ok(context.client.list(Kind::Config, &filter, false, context.timeout)?.pop())
}

fn is_own(context: &CommandContext, config: &Object) -> bool {
    config.labels().get(HOLDER) == Some(&context.client.hello().node_id.to_string())
}

const NAME: &str = "skep-cluster-upgrade";
const HOLDER: &str = "manager";
const LOCK_FILE: &str = "/run/skep-upgrade.lock";
