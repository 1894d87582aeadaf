//! `skep backup restore --from`, which restores a swarm on an empty machine from its copy in a repository.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use serde_json::json;

use crate::recovery_args::RestoreArgs;
use crate::swarm::backup::opened::Opened;
use crate::workload::volume::restore::pick::{self, Moment};
use skep_base::image::digest::Digest;
use skep_base::sys::time::wall_ms;
use skep_base::sys::tree;
use skep_base::types::duration::ago;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::order::Access;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{Cause, Fault, Standby};
use skep_base::types::workload::pushed::Blob;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::{Code, Status, Timestamp};
use skep_consensus::store::State;
use skep_daemon::advertise;
use skep_deploy::command::address;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::{SYSTEM_DATA_DIR, data_dir, require_local};
use skep_deploy::command::escape::clean;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::progress::Progress;
use skep_deploy::command::ui::{Text, Ui};
use skep_manager::images::blobs::{BLOBS_DIR, Blobs};
use skep_manager::images::names;
use skep_manager::{https, records};
use skep_node::restore;
use skep_worker::restic::{Repository, Restic};

/// Runs `skep backup restore --from`. The restored swarm is on standby.
pub fn restore(common: &Common, args: &RestoreArgs, address: &str, ui: &Ui) -> Ended {
    require_local(common)?;
    let advertised = address::advertised(args.advertise.as_deref(), ui)?;
    let location = args.source.location(address, ui)?;
    let key = args.source.key()?;
    let dir = data_dir(common)?;
    restore::check_empty(&dir).map_err(|error| match skep_node::phase(&dir) {
        Some(_) => Failure::from(error).with_hint(format!(
            "this machine is a node already; if its swarm is not needed, stop it (`systemctl stop skep`, then `skep \
             shim --stop --data-dir {0}`), run `mv {0} {0}.old`, and repeat this command",
            dir.display()
        )),
        None => error.into(),
    })?;

    let passwords = [(Part::swarm(), key.password(&Part::swarm()))].into();
    let access = Access { location: location.clone(), passwords, ..Access::default() };
    let restic = Restic::new(&access, None, || false).map_err(failed)?;
    let repository = restic.repository(&Part::swarm()).map_err(failed)?;
    let found = repository.contents().map_err(failed)?;
    if found.read_fault.is_some() {
        ui.warn("restic cannot read some snapshots of the swarm, so a newer backup may be missing here");
    }
    let copies = pick::oldest_first(found.copies());
    if let Some(warning) = pick::clock_warning("the swarm", &copies) {
        ui.warn(&warning);
    }
    let (copy, until) = choose(&copies, args.at.as_ref())?;

    let mut bytes = Vec::new();
    repository.dump(copy, &mut bytes, &mut |_, _| {}).map_err(failed)?;
    let opened = Opened::of_bytes(&bytes)?;
    drop(bytes);
    let mut report = opened.report();
    report["copy"] = json!({ "id": copy.snapshot, "time": copy.time, "lineage": copy.lineage });
    let lineage = copy.lineage.clone();
    let ancestors = copy.ancestors.clone();
    let standby = Standby { saved_at: copy.time, lineage, ancestors, until, ..Standby::default() };
    let contents = contents(&opened.state, copy);
    let next = next_steps(&opened.state, &dir, args);
    let state = skep_node::prepare_standby(opened.state, standby, location, key)?;
    restore::check(&dir, &state)?;
    ui.print(&contents)?;

    let mut summary =
        Text::of([format!("dry run: the swarm can be restored to {}; nothing was changed", dir.display())]);
    if !args.dry_run {
        let question = format!(
            "This restores the swarm in {}. It stays on standby, and leaves a living swarm alone, until `skep backup \
             resume`.",
            dir.display()
        );
        ui.confirm(&question, args.yes)?;
        let blobs = names::blobs(&state);
        let name = args.name.as_deref().map(clean);
        let images = || restore_images(&repository, copy, &blobs, &dir, ui);
        let restored = restore::restore_with(&dir, state, name, &new_machines_addr(advertised), images)?;
        report["restored"] = json!({
            "node_id": restored.node_id,
            "lineage": restored.lineage,
            "addr": restored.addr,
            "data_dir": dir.display().to_string(),
        });
        summary = format!("{} holds the swarm now, on standby. Next:", dir.display()).into();
        summary.append(&next);
    }
    ui.report(&report, &summary)?;
    DONE
}

/// Turns a fault of restic into a failure, with a hint that fits a restore.
fn failed(fault: Fault) -> Failure {
    let hint = match fault.cause {
        Cause::NoRepository => "give the address that `skep backup enable` was given, without /swarm",
        Cause::WrongKey => "give the key file that `skep backup enable` was given",
        // The usual hint names `skep install --backup`, which would create a new swarm in the place of the restored one.
        Cause::NoRestic => {
            "install restic 0.14 or later, such as with `apt-get install restic`, and repeat this command; run `skep \
             install` only after the restore"
        }
        _ => return Status::from(fault).into(),
    };
    Status::from(fault.with_hint(hint)).into()
}

/// Chooses the copy of the swarm that `--at` names, or else the newest one. `copies` are oldest first.
///
/// Also returns the time after which copies of volumes are too new for the chosen copy, if there is such a time.
fn choose<'a>(copies: &'a [GoodCopy], at: Option<&Moment>) -> Result<(&'a GoodCopy, Option<Timestamp>), Failure> {
    match at {
        None => Ok((choose_newest(copies, None)?, None)),
        Some(Moment::Time(time)) => Ok((choose_newest(copies, Some(*time))?, Some(*time))),
        Some(_) => {
            let copy = pick::choose(copies, &[], at).ok_or_else(|| {
                Failure::refused(Code::NotFound, "no single backup of the swarm has this id")
                    .with_hint("--at also takes a time, and --dry-run shows which backup that is")
            })?;
            // The volumes that belong to this copy were saved a little before or after it. So the limit lies halfway to
            // the swarm's next copy.
            let next = copies.iter().find(|other| other.lineage == copy.lineage && other.time > copy.time);
            Ok((copy, next.map(|next| Timestamp(copy.time.0.midpoint(next.time.0)))))
        }
    }
}

/// Returns the newest copy that was made at or before `until`. Fails if it is unclear which swarm is meant: an
/// unrelated swarm has copies here, or two swarms have written at the same time.
fn choose_newest(copies: &[GoodCopy], until: Option<Timestamp>) -> Result<&GoodCopy, Failure> {
    let eligible: Vec<_> = copies.iter().filter(|copy| until.is_none_or(|until| copy.time <= until)).collect();
    let Some(newest) = eligible.last().copied() else {
        let why = match copies.first() {
            Some(oldest) => format!("the oldest backup of the swarm is from {}", oldest.time),
            None => "the repository has no good backup of the swarm".to_owned(),
        };
        return Err(Failure::refused(Code::NotFound, why));
    };

    // An unrelated swarm is not ignored. One that was set up anew after a loss has the same names, and none of the
    // data.
    let is_related = |copy: &GoodCopy| {
        let mut lineages = std::iter::once(&copy.lineage).chain(&copy.ancestors);
        lineages.any(|lineage| *lineage == newest.lineage || newest.ancestors.contains(lineage))
    };
    let unrelated = eligible.iter().filter(|copy| !is_related(copy));
    let concurrent = eligible.iter().skip_while(|copy| copy.lineage != newest.lineage);
    let newest_by_lineage: BTreeMap<_, _> = unrelated.chain(concurrent).map(|copy| (&copy.lineage, *copy)).collect();
    if newest_by_lineage.len() == 1 {
        return Ok(newest);
    }

    let mut listed = Vec::new();
    for GoodCopy { snapshot, time, hostname, lineage, ancestors, .. } in newest_by_lineage.into_values() {
        let origin = ancestors.first().map(|parent| format!(", restored from {parent}")).unwrap_or_default();
        listed.push(format!("{snapshot:.8} of {time} by {hostname} (lineage {lineage}{origin})"));
    }
    let why = format!("several swarms have written here, and their newest backups are {}", listed.join("; "));
    Err(Failure::refused(Code::FailedPrecondition, why).with_hint("choose one with --at ID"))
}

/// Describes a copy of the swarm for people: its nodes, services, volumes and images.
fn contents(state: &State, copy: &GoodCopy) -> Text {
    let listed = |names: BTreeSet<String>| match names.len() {
        0 => "none".to_owned(),
        1..=LISTED_NAMES => names.into_iter().collect::<Vec<_>>().join(", "),
        count => count.to_string(),
    };
    let claims = records::list::<Claim>(state).filter(|claim| !claim.is_place());
    let age = ago(copy.time, Timestamp(wall_ms()));
    let images_size = binary_size(names::blobs(state).iter().map(|blob| blob.size).sum());
    Text::of([
        format!("backup {:.8} of the swarm, made {age} ({}) on {}", copy.snapshot, copy.time, copy.hostname),
        format!("  nodes     {}", listed(state.nodes().map(|node| node.description.hostname.clone()).collect())),
        format!(
            "  services  {}",
            listed(state.services().map(|service| service.spec.annotations.name.clone()).collect())
        ),
        format!("  volumes   {}", listed(claims.map(|claim| claim.name).collect())),
        format!("  images    {} pushed ({images_size})", names::fingerprint(state).len()),
    ])
}

/// Returns the numbered steps that the user must take after the restore.
fn next_steps(state: &State, dir: &Path, args: &RestoreArgs) -> Text {
    let mut own = String::new();
    if let Some(name) = &args.name {
        own += &format!(" --name {name}");
    }
    if let Some(address) = &args.advertise {
        own += &format!(" --advertise {address}");
    }
    let features = match https::settings(state) {
        Some(settings) if settings.floating_ip.is_some() => " --https --floating",
        Some(_) => " --https",
        None => "",
    };
    let is_system_node = dir == Path::new(SYSTEM_DATA_DIR);
    let start = if is_system_node {
        format!("skep install --install-packages --backup{features}{own}")
    } else {
        format!("skep run --data-dir {}{own}", dir.display())
    };

    let mut steps = vec![format!("start it: `{start}`")];
    if state.cluster().is_some_and(|cluster| cluster.unlock_key().is_some()) {
        steps.push("autolock is on: save what `skep unlock-key show` prints before this manager restarts".to_owned());
    }
    if is_system_node {
        steps.push(
            "to go on from a laptop, run there: `skep cluster init --name CONTEXT USER@HOST -- --group skep`"
                .to_owned(),
        );
    }
    if state.nodes().count() > 1 {
        steps.push(
            "join the other machines as new nodes, such as with `skep node add USER@HOST`; one with the name of a \
             former node gets its volumes"
                .to_owned(),
        );
    }
    steps.push("restore the volumes and start the services: `skep backup resume` (in a drill, add --drill)".to_owned());
    Text::of(steps.iter().zip(1..).map(|(step, number)| format!("{number}. {step}")))
}

/// Restores the blobs of the pushed images into the data directory `dir`. A blob that is missing or damaged in the copy
/// causes only a warning, so that it costs its images and not the whole restore.
fn restore_images(
    repository: &Repository<'_>,
    copy: &GoodCopy,
    blobs: &BTreeSet<Blob>,
    dir: &Path,
    ui: &Ui,
) -> Result<(), Failure> {
    let unwritten = |error: io::Error| {
        Failure::internal(format!("cannot write the images to {}: {error}", dir.display()))
            .with_hint("make room or repair the disk, and run the same command again")
    };
    let store = Blobs::open(dir);
    let staged = dir.join(STAGING_DIR);
    tree::remove(&staged).map_err(unwritten)?;
    let wanted: Vec<_> = blobs.iter().filter(|blob| !store.has(blob)).collect();
    if !wanted.is_empty()
        && let Some(snapshot) = &copy.images
    {
        let mut progress = Progress::new(ui, false);
        let total = blobs.iter().map(|blob| blob.size).sum();
        store.check_space(total).map_err(unwritten)?;
        let mut show = |done: u64, _: u64| {
            progress.show(&format!("images: {} of {}", binary_size(done), binary_size(total)), Vec::new);
        };
        let result = repository.restore_snapshot(snapshot, &staged, total, &mut show);
        progress.clear();
        result.map_err(failed)?;
    }

    let mut missing = 0;
    for blob in wanted {
        match take_blob(&store, blob, &staged.join(BLOBS_DIR)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => missing += 1,
            result => result.map_err(unwritten)?,
        }
    }
    if missing > 0 {
        ui.warn(&format!("the backup lacks {missing} of the {} files of pushed images; push them again", blobs.len()));
    }
    tree::remove(&staged).map_err(unwritten)
}

/// Moves a restored blob from the directory `from` into the store. It copies the bytes instead of renaming the file, so
/// that the blob is verified, synced, and owned by this user.
fn take_blob(store: &Blobs, blob: &Blob, from: &Path) -> io::Result<()> {
    let path = from.join(Digest::parse(&blob.digest).map_err(io::Error::other)?.hex());
    let mut file = File::open(&path)?;
    let mut buffer = vec![0; 1 << 20];
    let mut incoming = store.write(blob)?;
    while let count @ 1.. = file.read(&mut buffer)? {
        incoming.append(&buffer[..count])?;
    }
    incoming.finish()?;
    fs::remove_file(path)
}

/// The directory that restic restores the images into. It is in the data directory only while a restore is unfinished.
const STAGING_DIR: &str = "restored-images";
/// The most names that a list shows. A longer list is shown as its length.
const LISTED_NAMES: usize = 12;

/// Returns the address to store for the restored manager: the advertised one, the machine's only one, or else a
/// placeholder. A placeholder does no harm, because the manager reports its real address when it starts.
pub fn manager_addr(advertised: Option<String>) -> String {
    let chosen = || advertise::choose(DEFAULT_LISTEN, None, None, advertise::interfaces).ok().flatten();
    advertised.or_else(chosen).unwrap_or_else(|| restore::PLACEHOLDER_ADDR.to_owned())
}

/// Returns the address as [`manager_addr`] does, for the machine on which the manager will run. If the machine has
/// several addresses, it takes the one that a first start would take.
fn new_machines_addr(advertised: Option<String>) -> String {
    let candidates = || advertise::first_candidates(DEFAULT_LISTEN, None);
    let chosen = || advertise::choose(DEFAULT_LISTEN, None, None, candidates).ok().flatten();
    manager_addr(advertised.or_else(chosen))
}

const DEFAULT_LISTEN: &str = "0.0.0.0:4242";

#[cfg(test)]
mod tests {
    use super::*;

    /// Chooses among copies that are 10 ms apart. Each letter of `lineages` is the lineage of one copy, and `b` was
    /// restored from `a`.
    fn chosen(lineages: &str, at: Option<Moment>) -> Result<(u64, Option<u64>), String> {
        let copy = |(lineage, number): (char, u64)| GoodCopy {
            snapshot: number.to_string().repeat(64),
            lineage: lineage.to_string(),
            ancestors: if lineage == 'b' { vec!["a".to_owned()] } else { Vec::new() },
            time: Timestamp(number * 10),
            ..GoodCopy::default()
        };
        let copies: Vec<_> = lineages.chars().zip(1..).map(copy).collect();
        let chosen = choose(&copies, at.as_ref()).map_err(|failure| failure.text())?;
        Ok((chosen.0.time.0, chosen.1.map(|until| until.0)))
    }

    #[test]
    fn a_machine_without_restic_is_not_told_to_create_a_swarm() {
        let fault = Fault::new(Cause::NoRestic, "restic is not installed").with_hint("run `skep install --backup`");
        let hint = failed(fault).hint;
        assert!(hint.contains("apt-get install restic") && !hint.contains("--backup"), "{hint}");
    }

    #[test]
    fn the_newest_copy_is_taken_unless_another_swarm_is_unrelated_or_wrote_at_the_same_time() {
        assert_eq!(chosen("aabb", None), Ok((40, None)));
        let refusal = chosen("aaba", None).unwrap_err();
        assert!(["33333333", "44444444", "--at ID"].iter().all(|it| refusal.contains(it)), "{refusal}");
        let refusal = chosen("aac", None).unwrap_err();
        assert!(["22222222", "33333333", "--at ID"].iter().all(|it| refusal.contains(it)), "{refusal}");
        assert!(chosen("", None).unwrap_err().contains("no good backup"));
    }

    #[test]
    fn an_earlier_copy_limits_the_copies_of_volumes() {
        assert_eq!(chosen("aaba", Some(Moment::Time(Timestamp(25)))), Ok((20, Some(25))));
        assert_eq!(chosen("aaba", Some("22222222".parse().unwrap())), Ok((20, Some(30))));
        assert_eq!(chosen("aaba", Some("33333333".parse().unwrap())), Ok((30, None)));
        assert!(chosen("a", Some(Moment::Time(Timestamp(5)))).unwrap_err().contains("oldest"));
    }
}
