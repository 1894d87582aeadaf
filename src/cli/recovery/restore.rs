//! `skep backup restore`, which restores a swarm on an empty machine from a backup file or a repository.

use std::path::Path;

use serde_json::json;

use super::repository::{self, manager_addr};
use crate::recovery_args::RestoreArgs;
use crate::swarm::backup::inspect::open;
use crate::swarm::backup::save::{WITHOUT_IMAGES, is_stream, shown};
use skep_deploy::command::address;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::data_dir;
use skep_deploy::command::escape::clean;
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::ui::{Text, Ui};
use skep_manager::images::names;
use skep_node::restore;

/// Runs `skep backup restore`.
pub fn run(common: &Common, args: &RestoreArgs, ui: &Ui) -> Ended {
    if let Some(file) = &args.file {
        let attempted = || format!("cannot restore {}", shown(file));
        return restore(common, args, file, ui).map_err(|failure| failure.while_attempting(attempted));
    }
    let address = args.from.as_deref().expect("the grammar requires a file or --from");
    repository::restore(common, args, address, ui)
        .map_err(|failure| failure.while_attempting(|| "cannot restore the swarm".to_owned()))
}

/// Runs `skep backup restore FILE`.
fn restore(common: &Common, args: &RestoreArgs, file: &Path, ui: &Ui) -> Ended {
    let advertised = address::advertised(args.advertise.as_deref(), ui)?;
    if args.passphrase.is_stdin() && !args.yes && !args.dry_run {
        return Err(Failure::usage("the passphrase comes from standard input, so the question cannot be answered")
            .with_hint("add --yes"));
    }
    if is_stream(file) && !args.yes && !args.dry_run {
        return Err(Failure::usage("cannot ask for confirmation while reading the backup from standard input")
            .with_hint("add --yes"));
    }

    let dir = data_dir(common)?;
    let opened = open(file, &args.passphrase)?;
    restore::check(&dir, &opened.state)?;
    if !names::fingerprint(&opened.state).is_empty() {
        ui.warn(WITHOUT_IMAGES);
    }
    ui.print(opened.text())?;
    if args.dry_run {
        ui.report(
            &opened.report(),
            format!("dry run: the backup can be restored to {}; nothing was changed", dir.display()),
        )?;
        return Ok(Exit::Done);
    }

    let question = format!(
        "This restores the swarm in {}, with a new history. Do it only if the old managers are gone for good or will \
         be replaced. If they still run, there will be two swarms.",
        dir.display()
    );
    ui.confirm(&question, args.yes)?;
    let addr = manager_addr(advertised.clone());
    let mut report = opened.report();
    let locks = opened.state.cluster().is_some_and(|cluster| cluster.unlock_key().is_some());
    let lock = if locks {
        "5. autolock is on, with the unlock key from the time of the backup: save what `skep unlock-key show` \
         prints before you restart this manager\n"
    } else {
        ""
    };
    let restored = restore::restore(&dir, opened.state, args.name.as_deref().map(clean), &addr)?;
    report["restored"] = json!({
        "node_id": restored.node_id,
        "raft_id": restored.raft_id,
        "lineage": restored.lineage,
        "revision": restored.revision,
        "addr": restored.addr,
        "data_dir": dir.display().to_string(),
        "locks": locks,
    });
    let text = format!(
        "{dir} holds the swarm now: manager {}, lineage {}, revision {}.\n\
             Next:\n\
             1. start it: `skep run --data-dir {dir}{with}`\n\
             2. on each other manager: stop the node's tasks (`skep shim --stop --data-dir DIR`), move the old data \
             directory away, and join with `skep run --join HOST:PORT --token-file FILE`; `skep token show --role \
             manager` prints the token, which is the one in the backup\n\
             3. workers keep their data directories and reconnect if this manager has the address of an old one; \
             otherwise restart them with `--peer HOST:PORT` first, because the tasks of a worker that stays away for \
             two minutes are replaced. Workers that joined after the backup must join again, \
             and all must if the root certificate was rotated since\n\
             4. nodes that were removed after the backup are members again: remove them with `skep node rm --force \
             NODE`\n\
             {lock}",
        restored.node_id,
        restored.lineage,
        restored.revision,
        dir = dir.display(),
        with = advertised.as_ref().map(|addr| format!(" --advertise {addr}")).unwrap_or_default(),
    );
    ui.report(&report, Text::block(&text))?;
    Ok(Exit::Done)
}
