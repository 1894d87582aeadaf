//! `skep recover`: what a directory holds, the question, and the new swarm.

use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use super::wal::key_for;
use crate::recovery_args::RecoverArgs;
use skep_base::sys::lookup;
use skep_base::types::MemberRole;
use skep_daemon::run::STOPPED_FILE;
use skep_deploy::command::address;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::data_dir;
use skep_deploy::command::exit::{Ended, Exit};
use skep_deploy::command::ui::{Text, Ui};
use skep_node::recover::{Basis, Found, Recovered, Recovery};

/// `skep recover`.
pub fn run(common: &Common, args: &RecoverArgs, ui: &Ui) -> Ended {
    let advertised = address::advertised(args.advertise.as_deref(), ui)?;
    let dir = data_dir(common)?;
    let shown = dir.display().to_string();
    let unlock = key_for(ui, &args.unlock, &dir)?;
    let basis = if args.from_snapshot { Basis::Snapshot } else { Basis::Log };
    let recovery = Recovery::open(&dir, basis, unlock.as_ref())?;
    let found = recovery.found().clone();
    ui.print(describe(&found, &shown))?;
    warn_of_listening_managers(&found, ui);
    if args.dry_run {
        let mut text = Text::new();
        if !others(&found).is_empty() {
            text.line(WHICH_ONE);
        }
        text.line("dry run: nothing was changed");
        ui.report(&report(&found, None), text)?;
        return Ok(Exit::Done);
    }
    ui.confirm(warning(&found, &shown), args.yes)?;
    let recovered = recovery.carry_out(advertised.clone())?;
    // Why the former manager stopped by itself is no advice for the new one.
    let _ = std::fs::remove_file(dir.join(STOPPED_FILE));
    let is_older = found.from_snapshot || found.left_out.is_some();
    ui.report(&report(&found, Some(&recovered)), next(&recovered, is_older, &shown, advertised.as_deref()))?;
    Ok(Exit::Done)
}

/// Warns if most managers take connections, because the swarm then probably works. An open port proves no manager, so this
/// refuses nothing.
fn warn_of_listening_managers(found: &Found, ui: &Ui) {
    let voters = found.members.iter().map(|(member, _)| member).filter(|member| member.role == MemberRole::Voter);
    let needed = voters.clone().count() / 2 + 1;
    let others = voters.filter(|member| member.node_id != found.node_id);
    let listening: Vec<String> =
        others.filter(|member| listens(&member.addr)).map(|member| member.addr.clone()).collect();
    if listening.len() >= needed {
        let text = format!(
            "most managers still take connections ({}), so the swarm may work without this one; see `skep status` there, \
             because a recovery makes a second swarm",
            listening.join(", ")
        );
        ui.warn(&text);
    }
}

fn listens(address: &str) -> bool {
    let addresses = lookup::socket_addresses(address).unwrap_or_default();
    addresses.iter().any(|address| TcpStream::connect_timeout(address, Duration::from_millis(500)).is_ok())
}

fn others(found: &Found) -> Vec<String> {
    let others = found.members.iter().filter(|(member, _)| member.node_id != found.node_id);
    others
        .map(|(member, name)| {
            let name = if name.is_empty() { member.node_id.to_string() } else { name.clone() };
            format!("{name} at {}", member.addr)
        })
        .collect()
}

fn describe(found: &Found, dir: &str) -> Text {
    let mut text = Text::of([format!("{dir} holds manager {} of swarm {}", found.node_id, found.cluster_id)]);
    let taken = if found.from_snapshot { "snapshot  of index" } else { "log       up to index" };
    text.line(format!("  {taken} {}, term {}; revision {}", found.last.index, found.last.term, found.revision));
    let mut remark = |line: &str| text.line(format!("            {line}"));
    if let Some(end) = found.left_out {
        remark(&format!(
            "the log continues to index {end} at least; its entries after the snapshot may have been acknowledged,"
        ));
        remark("and are left out");
    }
    if found.uncommitted > 0 {
        remark(&format!(
            "{} of these entries were not known to be committed; they are kept, because they may have been \
             acknowledged,",
            found.uncommitted
        ));
        remark("and the objects that they wrote get new versions");
    }
    if found.unfinished {
        remark("an unfinished last write, which was never acknowledged, is left out");
    }
    let objects: Vec<String> = found.objects.iter().map(|(kind, count)| format!("{count} {}", kind.name())).collect();
    text.line(format!("  objects   {}", objects.join(", ")));
    let others = others(found);
    let dropped = if others.is_empty() { "nobody".to_owned() } else { others.join(", ") };
    text.line(format!("  dropped   {dropped}"));
    text
}

const WHICH_ONE: &str = "If several managers survive, first run `skep recover --dry-run` on each, and pick the one \
     with the highest last term; on a tie, the highest index. Changes that only the others have are lost.";

fn warning(found: &Found, dir: &str) -> String {
    let others = others(found);
    let rest = if others.is_empty() {
        "It was already the only manager; this still starts a new history.".to_owned()
    } else {
        format!(
            "Do this only if {} are gone for good; if they can be started, start them instead. Changes that they \
             acknowledged and this manager never received are lost. If they still run, there will be two swarms. \
             {WHICH_ONE}",
            others.join(" and ")
        )
    };
    let own = found.members.iter().find(|(member, _)| member.node_id == found.node_id);
    let learner = own.is_some_and(|(member, _)| member.role == MemberRole::Learner);
    let rest =
        if learner { format!("This manager is a learner: it may lack acknowledged changes. {rest}") } else { rest };
    let rest = if found.from_snapshot {
        format!(
            "Changes that are only in its log are lost permanently; `skep wal repair` may save more of them. \
             {rest}"
        )
    } else {
        rest
    };
    format!("This makes the manager in {dir} a swarm of its own, with a new history. {rest}")
}

fn next(recovered: &Recovered, is_older: bool, dir: &str, advertise: Option<&str>) -> Text {
    let start = match advertise {
        Some(addr) => format!(
            "start this manager with its usual options and `--advertise {addr}` (under systemd, edit the unit): `skep \
             run --data-dir {dir} --advertise {addr}`"
        ),
        None => format!("start this manager with its usual options: `skep run --data-dir {dir}`"),
    };
    let lock = match recovered.relocked {
        true => {
            "5. a recent change to autolock is now in effect: if `skep unlock-key show` prints a key, save it before \
             the next start\n"
        }
        false => "",
    };
    let older = match is_older {
        true => {
            "Also: changes made after the recovered data are undone. Removed nodes are back (`skep node rm --force \
             NODE`), and replaced tokens and roots are valid again (`skep token rotate`, `skep ca rotate`)\n"
        }
        false => "",
    };
    let workers = match recovered.rerooted {
        true => {
            "the recovered data predates the last root certificate, which is lost, so workers cannot reconnect: on \
             each worker, stop its tasks (`skep shim --stop --data-dir DIR`), move its data directory away and join \
             again, with the token that `skep token show --role worker` prints here"
        }
        false => {
            "workers keep their data directories and reconnect to this manager; if its address changed, restart them \
             with `--peer HOST:PORT` first, because the tasks of a worker that stays away for two minutes are replaced"
        }
    };
    let mut text = Text::of([
        format!(
            "This manager is a swarm of its own now: lineage {}, revision {}.",
            recovered.lineage, recovered.revision
        ),
        format!("The old log is kept in {}; remove it once the swarm works.", recovered.aside.display()),
    ]);
    text.line("Next:");
    text.line(format!("1. {start}"));
    text.line(
        "2. on each other manager, before it starts again: stop the node's tasks (`skep shim --stop --data-dir \
         DIR`), move its data directory away",
    );
    text.line(format!(
        "3. join it again: `skep run --join {} --token-file FILE`, with the token that `skep token show --role \
         manager` prints here; the tokens are unchanged",
        recovered.addr
    ));
    text.line(format!(
        "4. the lost managers stay in `skep node ls` as down: `skep node rm ID` removes them; {workers}"
    ));
    text.line(
        "Keep each data directory that you move away: it holds that node's volumes. After the node has joined, carry \
         them over (`mv -T OLD/volumes DIR/volumes`), and run `skep volume release NAME --node NODE` for each.",
    );
    text.append(&Text::block(&format!("{lock}{older}")));
    text
}

fn report(found: &Found, recovered: Option<&Recovered>) -> Value {
    let members: Vec<Value> = found
        .members
        .iter()
        .map(|(member, name)| {
            json!({
                "node_id": member.node_id,
                "raft_id": member.raft_id,
                "name": name,
                "addr": member.addr,
                "dropped": member.node_id != found.node_id,
            })
        })
        .collect();
    let objects: serde_json::Map<String, Value> =
        found.objects.iter().map(|(kind, count)| (kind.name().to_owned(), json!(count))).collect();
    let new = recovered.map(|recovered| {
        json!({
            "lineage": recovered.lineage,
            "raft_id": recovered.raft_id,
            "addr": recovered.addr,
            "revision": recovered.revision,
            "old_log": recovered.aside.display().to_string(),
            "rerooted": recovered.rerooted,
            "relocked": recovered.relocked,
        })
    });
    json!({
        "node_id": found.node_id,
        "cluster_id": found.cluster_id,
        "lineage": found.lineage,
        "last_index": found.last.index,
        "last_term": found.last.term,
        "uncommitted": found.uncommitted,
        "unfinished_write": found.unfinished,
        "from_snapshot": found.from_snapshot,
        "left_out": found.left_out,
        "revision": found.revision,
        "members": members,
        "objects": objects,
        "recovered": new,
    })
}
