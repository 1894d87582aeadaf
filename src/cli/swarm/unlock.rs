//! `skep unlock` and `skep unlock-key`.

use clap::Subcommand;
use serde_json::json;

use skep_base::pki::UnlockKey;
use skep_base::sys::entropy::OsEntropy;
use skep_base::types::api::{Answer, Call, QueryKind, UnlockRequest, Write};
use skep_base::types::object::Sensitive;
use skep_base::types::{Code, Revision};
use skep_deploy::command::args::Freshness;
use skep_deploy::command::args::WriteArgs;
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::sealing;

#[derive(Clone, Debug, Subcommand)]
pub enum UnlockKeyCommand {
    /// Print the unlock key
    Show,
    /// Replace the unlock key, and the managers' keys that it encrypted; exits 4 if a manager does not follow
    Rotate {
        #[command(flatten)]
        write: WriteArgs,
    },
}

/// `skep unlock`: `key` was read before the manager was asked anything.
pub fn unlock(context: &mut CommandContext, key: &UnlockKey) -> Ended {
    let request = UnlockRequest { key: Sensitive(key.expose().to_vec()) };
    let attempted = || "cannot unlock this manager".to_owned();
    match context.client.call(Call::Unlock, &request, context.timeout) {
        Ok(Answer::Done) => {}
        Ok(_) => return Err(unexpected()),
        Err(error) => return Err(Failure::from(error).while_attempting(attempted)),
    }
    context
        .ui
        .report(&json!({ "unlocked": true }), "unlocked: the manager is starting; `skep status` shows its progress")?;
    Ok(Exit::Done)
}

/// A new key, for a write.
pub fn generate() -> Sensitive {
    Sensitive(UnlockKey::generate(&mut OsEntropy).expose().to_vec())
}

/// `skep unlock-key`.
pub fn key(context: &mut CommandContext, command: &UnlockKeyCommand) -> Ended {
    match command {
        UnlockKeyCommand::Show => show(context),
        UnlockKeyCommand::Rotate { write } => rotate(context, write),
    }
}

fn rotate(context: &mut CommandContext, args: &WriteArgs) -> Ended {
    let attempted = || "cannot replace the unlock key".to_owned();
    // Before the change: after it nobody can show the key, even if the answer is lost. A command that is given again has said
    // so the first time, and the key may be the new one by now.
    if args.change_id.is_none()
        && let Some(text) = parting(context).map_err(|failure| failure.while_attempting(attempted))?
    {
        context.ui.hint_first(&text);
    }
    let key = generate();
    context
        .write(args, Write::RotateUnlockKey { key: key.clone() })
        .map_err(|failure| in_doubt(failure, args, &key, ""))
        .map_err(|failure| failure.while_attempting(attempted))?;
    // Not the key that was sent: a command that was given again has made another, and the first one counts.
    show(context).map_err(|failure| perhaps(failure, args, &key, ""))?;
    await_sealed_keys(context)
}

/// Waits until the unlock key protects the disk of every manager. Print the key first, so that a failure cannot hide it.
pub fn await_sealed_keys(context: &mut CommandContext) -> Ended {
    sealing::wait(&mut context.client, context.timeout)?;
    Ok(Exit::Done)
}

/// [`perhaps`], when nobody knows whether the change was made.
pub fn in_doubt(failure: Failure, args: &WriteArgs, key: &Sensitive, unless: &str) -> Failure {
    if failure.change.is_some() { perhaps(failure, args, key, unless) } else { failure }
}

/// Says which key managers may lock with now, when no manager said it: they may all lock themselves before anybody asks again.
pub fn perhaps(failure: Failure, args: &WriteArgs, key: &Sensitive, unless: &str) -> Failure {
    // The key of a command that is given again is another one, and the first counts.
    if args.change_id.is_some() {
        return failure;
    }
    let Some(key) = UnlockKey::from_bytes(&key.0) else { return failure };
    let told = format!("if the change was applied, the unlock key is now {}{unless}", key.to_text().as_str());
    let hint = if failure.hint.is_empty() { told } else { format!("{told}; {}", failure.hint) };
    failure.with_hint(hint)
}

/// Prints the unlock key that is in force.
pub fn show(context: &mut CommandContext) -> Ended {
    let (key, version) = current(context, context.freshness())
        .map_err(|failure| failure.while_attempting(|| "cannot show the unlock key".to_owned()))?;
    let Some(key) = key else {
        return Err(Failure::refused(Code::FailedPrecondition, "autolock is off: there is no unlock key")
            .with_hint("turn it on with `skep cluster update --autolock`"));
    };
    let text = key.to_text();
    context.ui.report(&json!({ "unlock_key": text.as_str(), "version": version }), text.as_str())?;
    Ok(Exit::Done)
}

/// What to say before managers stop to lock, or lock with another key, if they do lock: one that is down keeps its keys sealed
/// until it has started again.
pub fn parting(context: &mut CommandContext) -> Result<Option<String>, Failure> {
    let (key, _) = current(context, Freshness::Current)?;
    Ok(key.map(|key| {
        format!(
            "the current unlock key is {}; no manager can show it after this change, and managers that are down \
             still need it; keep it until all managers have restarted",
            key.to_text().as_str()
        )
    }))
}

pub fn current(context: &mut CommandContext, freshness: Freshness) -> Result<(Option<UnlockKey>, Revision), Failure> {
    let answer = context.client.query(QueryKind::UnlockKey, freshness.is_stale(), context.timeout)?;
    let Answer::UnlockKey { key, version } = answer else { return Err(unexpected()) };
    let key = key.map(|key| UnlockKey::from_bytes(&key.0).ok_or_else(unexpected)).transpose()?;
    Ok((key, version))
}

#[cfg(all(test, node))]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::grammar::{Cli, Command};
    use crate::swarm::cluster;
    use skep_deploy::command::ui::{Form, Ui};
    use skep_node::{Config, Node};

    #[test]
    fn the_unlock_key_is_shown_before_autolock_is_turned_off() {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(Config::local(dir.path())).unwrap();
        let socket = node.socket().display().to_string();
        let line = ["skep", "cluster", "update", "--autolock", "--timeout", "30s", "--socket", &socket];
        let cli = Cli::try_parse_from(line).unwrap();
        let Command::Cluster(lock) = &cli.command else { panic!("{cli:?}") };
        let mut context = CommandContext::open(&cli.common, &Ui::new(Form::Text)).unwrap();
        assert_eq!(parting(&mut context).unwrap(), None);
        cluster::connected(&mut context, lock).unwrap();
        let key = current(&mut context, Freshness::Current).unwrap().0.unwrap();
        let said = parting(&mut context).unwrap().unwrap();
        assert!(said.contains(key.to_text().as_str()) && said.contains("until all managers have restarted"), "{said}");
        node.stop(std::time::Duration::from_secs(5));
    }
}
