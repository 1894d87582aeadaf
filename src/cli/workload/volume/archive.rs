//! `skep volume export` and `import`: write a volume to standard output as a tar archive, and fill one from standard
//! input.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, IsTerminal as _, Read, stdin, stdout};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use clap::Args;
use serde_json::json;
use xxhash_rust::xxh3::Xxh3;

use super::nodes::{Peer, claim_of, locate, not_found, resolve_name, subject};
use super::print_result;
use super::replaced;
use super::restore::dump;
use super::session::{Session, Upload, amount, check_writers};
use skep_base::image::compression::decompressed;
use skep_base::sys::error::describe;
use skep_base::types::api::Filter;
use skep_base::types::labels::CONCURRENT_VOLUMES;
use skep_base::types::size::binary_size;
use skep_base::types::workload::stream::{CHUNK_BYTES, Message};
use skep_base::types::workload::volumes::transfer::{
    Action, CopyDetails, Intent, Origin, Staging, Subject, Summary, contains,
};
use skep_base::types::workload::volumes::{Claim, is_concurrent};
use skep_base::types::{Code, Status};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Written;
use skep_manager::volumes::tied::overlap;
use skep_manager::volumes::{mounts, sample, slots};
use skep_transport::client::of_manager;
use skep_transport::stream::{Stream, unexpected};

#[derive(Clone, Debug, Args)]
pub struct ExportArgs {
    /// A volume, or a path that a stack mounts
    volume: String,
    /// Read this node's copy, whichever node the volume is pinned to
    #[arg(long)]
    node: Option<String>,
    /// Read the newest copy that a move, an import or a restore has replaced
    #[arg(long)]
    replaced: bool,
    /// Read this copy from `skep volume ls --replaced` instead of the newest
    #[arg(long, requires = "replaced")]
    id: Option<String>,
    /// Export although a task can write to the volume; the archive may be inconsistent
    #[arg(long, conflicts_with = "replaced")]
    live: bool,
    /// Show no progress
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Clone, Debug, Args)]
pub struct ImportArgs {
    /// A volume, or a path that a stack mounts
    volume: String,
    /// The node that gets the data [default: the one that has the volume]
    #[arg(long)]
    node: Option<String>,
    /// Replace the data that the volume has, which is kept as a copy
    #[arg(long)]
    yes: bool,
    /// Do not wait until the services run again
    #[arg(short, long)]
    detach: bool,
    /// Show no progress
    #[arg(short, long)]
    quiet: bool,
}

pub fn export(context: &mut CommandContext, args: &ExportArgs) -> Result<(), Failure> {
    write_archive(&mut Session::new(context, args.quiet), args).map_err(cannot("export volume", &args.volume))
}

pub fn import(context: &mut CommandContext, args: &ImportArgs) -> Result<(), Failure> {
    let mut session = Session::new(context, args.quiet);
    let Imported { name, target, services } =
        read_archive(&mut session, args).map_err(cannot("import volume", &args.volume))?;
    if !args.detach {
        session.await_services(&services)?;
    }
    print_result(session.context, &name, &json!({ "name": name, "node": target.hostname }))
}

/// The result of an import.
struct Imported {
    /// The claim name of the volume or path.
    name: String,
    /// The node that now has the data.
    target: Peer,
    /// The services that can run again.
    services: BTreeSet<String>,
}

/// Finds the copy to export, and writes it to standard output.
fn write_archive(session: &mut Session<'_>, args: &ExportArgs) -> Result<(), Failure> {
    if stdout().is_terminal() {
        return Err(Failure::usage("standard output is a terminal").with_hint("add `>FILE.tar` to the command"));
    }
    let name = resolve_name(session.context, &args.volume)?;
    let alone = if session.context.stale { session.context.lone_node() } else { None };
    let named = match (&alone, args.node.as_deref()) {
        (Some(here), node) => Some(Peer::for_lone_export(session.context, here, &name, node)?),
        (None, Some(node)) => Some(Peer::named(session.context, node)?),
        (None, None) => None,
    };
    // Only a leader makes plans.
    let subject_on = |context: &mut CommandContext, name: &str, node: &Peer| match alone {
        Some(_) => subject(name, None),
        None => planned_subject(context, name, node),
    };

    if args.replaced {
        let (source, copy) = replaced::choose(session.context, &name, args.id.as_deref(), named)?;
        let subject = subject_on(session.context, &name, &source);
        let read = if args.id.is_some() {
            Action::ReadCopy { subject, path: copy.path }
        } else {
            Action::Read { subject, origin: Origin::Replaced }
        };
        let summary = download(session, &name, &source, read, 0)?;
        return if summary.changed_files > 0 { Err(written_meanwhile()) } else { Ok(()) };
    }

    let source = match named {
        Some(peer) => peer,
        None => locate(session.context, &name)?.ok_or_else(not_found)?,
    };
    let subject = subject_on(session.context, &name, &source);
    let found = source.inspect(&subject, true)?;
    let Some((origin, copy)) = found.data() else {
        return Err(Failure::refused(Code::NotFound, format!("node {} does not have it", source.hostname)));
    };
    if let Some(point) = &copy.inner_mount {
        session.warn(&format!("the archive also has the file system that is mounted at {point}"));
    }
    if copy.is_in_use && !args.live {
        check_writers_allow_export(session.context, &name, copy)?;
    }
    let is_live = args.live || copy.is_in_use;

    let read = Action::Read { subject: subject.clone(), origin };
    let Summary { changed_files, .. } = download(session, &name, &source, read, copy.size_bytes)?;
    if is_live {
        if changed_files > 0 {
            session.warn(&format!("the archive may be inconsistent; files that changed meanwhile: {changed_files}"));
        }
        return Ok(());
    }
    // A task that has started meanwhile may have changed files that were already read.
    let has_writer = source.inspect(&subject, false)?.of(origin).is_some_and(|copy| copy.is_in_use);
    if changed_files > 0 || has_writer { Err(written_meanwhile()) } else { Ok(()) }
}

/// Fails unless only tasks write to the `copy`, and all their services have declared it concurrent.
fn check_writers_allow_export(context: &mut CommandContext, name: &str, copy: &CopyDetails) -> Result<(), Failure> {
    // A worker cannot list services. It then knows of no label.
    let services = context.client.services(&Filter::default(), context.stale, context.timeout).unwrap_or_default();
    let mut writers = BTreeSet::new();
    let mut is_allowed = copy.writers.is_empty();
    for summary in services.iter().filter(|summary| summary.running > 0) {
        let annotations = &summary.service.spec.annotations;
        for slot in slots(&summary.service) {
            let task = sample(&summary.service, slot);
            for (mounted, mount) in mounts::of(&task) {
                if !mount.read_only && (mounted == name || overlap(&mounted, name)) {
                    writers.insert(annotations.name.as_str());
                    is_allowed &= is_concurrent(&annotations.labels, mount);
                }
            }
        }
    }
    if is_allowed && !writers.is_empty() {
        return Ok(());
    }

    let writers: Vec<_> = writers.into_iter().collect();
    let (who, stop) = match copy.writers.first() {
        Some(writer) => (format!("the container {}", writer.container), "stop it first".to_owned()),
        None if writers.is_empty() => ("a running task".to_owned(), "stop it first".to_owned()),
        None => (writers.join(", "), format!("run `skep stop {}` first", writers.join(" "))),
    };
    let why = format!("{who} can write to it, so the archive could be inconsistent");
    let label = CONCURRENT_VOLUMES.key;
    Err(Failure::refused(Code::FailedPrecondition, why).with_hint(format!(
        "{stop}; for plain files such as uploads, add --live, or list the mount in the label {label}"
    )))
}

fn written_meanwhile() -> Failure {
    Failure::refused(Code::Aborted, "something has begun to write to it, so the archive may be inconsistent")
        .with_hint("discard the archive, stop the writer and run the command again; --live accepts such an archive")
}

/// Describes the volume `name` for a request that reads it on `node`.
fn planned_subject(context: &mut CommandContext, name: &str, node: &Peer) -> Subject {
    // The plan is needed only to learn whether processes mount the volume. If the leader refuses the plan, go on
    // without it: the reasons to refuse an import do not apply to an export.
    let plan = context.client.plan_transfer(&Intent::import(name, node.id, node.id), context.timeout);
    subject(name, plan.ok().as_ref())
}

/// Sends the action `read`, writes the archive to standard output, and checks its digest. `expected_bytes` is 0 if the
/// size is unknown.
fn download(
    session: &mut Session<'_>,
    name: &str,
    source: &Peer,
    read: Action,
    expected_bytes: u64,
) -> Result<Summary, Failure> {
    let stream = source.open(read)?;
    let mut hasher = Xxh3::new();
    let mut bytes = 0;
    loop {
        let data = match source.receive(&stream)? {
            Message::Data(data) => data,
            Message::End => break,
            _ => return Err(unexpected().into()),
        };
        hasher.update(&data);
        bytes += data.len() as u64;
        if let Written::Closed = session.context.ui.bytes(&data)? {
            return Err(Failure::refused(Code::Aborted, "standard output was closed before the end of the archive"));
        }
        session.show(|| format!("{name}: {} from {}", amount(bytes, expected_bytes), source.hostname));
    }

    let summary: Summary = source.receive_json(&stream)?;
    if summary.digest != Summary::default().with_digest(hasher.digest128()).digest {
        return Err(Failure::damaged("the archive was damaged on its way"));
    }
    session.note(&format!("{name}: exported {} from {}", binary_size(bytes), source.hostname));
    Ok(summary)
}

/// Replaces a volume's data with the archive on standard input. The tasks keep running until the whole archive is
/// staged.
fn read_archive(session: &mut Session<'_>, args: &ImportArgs) -> Result<Imported, Failure> {
    if stdin().is_terminal() {
        return Err(Failure::usage("standard input is a terminal").with_hint("add `<FILE.tar` to the command"));
    }
    let input = stdin().as_fd().try_clone_to_owned().map(File::from).map_err(|error| unreadable(&error))?;
    let name = resolve_name(session.context, &args.volume)?;
    let (source, target) = choose_nodes(session.context, &name, args)?;
    let intent = Intent::import(&name, source.id, target.id);
    let subject = subject(&name, Some(&session.plan(&intent)?));
    let found = target.inspect(&subject, false)?;
    check_writers(&target, &name, &found)?;
    if !args.yes {
        if found.has_data() {
            return Err(needs_consent(&target));
        }
        if source.id != target.id && may_have_data(&source, &subject) {
            return Err(needs_consent(&source));
        }
    }

    // Stage the archive on the target while the tasks still run.
    let expected_bytes = input.metadata().map_or(0, |file| if file.is_file() { file.len() } else { 0 });
    let staging = Staging { expected_bytes, may_replace: args.yes, is_move: false };
    let stream = target.open(Action::Write { subject: subject.clone(), staging })?;
    let upload = Upload { name: name.clone(), peer: target.clone(), stream, expected_bytes };
    session.upload(&upload, move |to, sent| send(input, to, sent))?;

    // Plan again, because the upload may have taken long, and stop the tasks.
    let plan = session.plan(&intent)?;
    session.stop_tasks(&intent, &plan)?;
    session.await_unused(&target, &subject)?;

    // The archive also replaces the claimed paths inside the imported one.
    let imported: Vec<&Claim> =
        plan.claims.iter().filter(|claim| claim.name == name || contains(&name, &claim.name)).collect();
    let rebound: BTreeMap<_, _> =
        imported.iter().map(|claim| (claim.name.clone(), claim.exists || claim.name == name)).collect();
    session.commit([upload], rebound)?;
    for claim in imported {
        let is_nested = claim.name != name;
        replaced::retire(session, &Subject { name: claim.name.clone(), ..subject.clone() }, is_nested);
    }
    dump::clear(session, &name)?;
    let services = session.able_to_run(&name, &plan, &target);
    Ok(Imported { name, target, services })
}

/// Returns whether a node has data under the subject's name, or cannot be asked.
fn may_have_data(node: &Peer, subject: &Subject) -> bool {
    match node.inspect(subject, false) {
        Ok(found) => found.has_data(),
        Err(_) => true,
    }
}

/// Returns the refusal to replace the data on `node` without `--yes`.
fn needs_consent(node: &Peer) -> Failure {
    Failure::refused(Code::FailedPrecondition, format!("it has data on {}", node.hostname))
        .with_hint("add --yes to replace that data, which is kept as a copy")
}

/// Returns the node that has the volume now, and the node that gets the archive. They are the same for a new volume.
fn choose_nodes(context: &mut CommandContext, name: &str, args: &ImportArgs) -> Result<(Peer, Peer), Failure> {
    let named = args.node.as_deref().map(|node| Peer::named(context, node)).transpose()?;
    let source = match locate(context, name) {
        Ok(source) => source,
        Err(failure) => {
            // With --node and --yes, the user decides where an unclaimed volume is. Other data of that name is ignored.
            let is_decided = named.is_some() && args.yes && claim_of(context, name)?.is_none();
            if !is_decided {
                return Err(failure);
            }
            None
        }
    };
    let target = match named.or_else(|| source.clone()) {
        Some(target) => target,
        None => match &Peer::all(context)?[..] {
            [only] => only.clone(),
            _ => return Err(Failure::usage("no node has it yet").with_hint("choose one with --node")),
        },
    };
    Ok((source.unwrap_or_else(|| target.clone()), target))
}

/// Sends the archive in `input`, decompressed, and adds the number of bytes to `sent`. Returns the digest of those
/// bytes.
fn send(input: File, to: &Stream, sent: &AtomicU64) -> Result<Summary, Status> {
    let plain = decompressed(BufReader::with_capacity(CHUNK_BYTES, input)).map_err(|error| unreadable(&error))?;
    let mut input = Hashed { input: plain, hasher: Xxh3::new() };
    // `send_all` returns two nested results. The outer error comes from the stream, and the inner error from the input.
    let read = to.send_all(&mut input, |bytes| _ = sent.fetch_add(bytes as u64, Relaxed)).map_err(of_manager)?;
    read.map_err(|error| unreadable(&error))?;
    Ok(Summary::default().with_digest(input.hasher.digest128()))
}

/// A reader that hashes what it reads.
struct Hashed {
    input: Box<dyn Read>,
    hasher: Xxh3,
}

impl Read for Hashed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.input.read(buffer).inspect(|count| self.hasher.update(&buffer[..*count]))
    }
}

fn unreadable(error: &io::Error) -> Status {
    Status::new(Code::InvalidArgument, format!("cannot read the archive: {}; nothing was replaced", describe(error)))
}
