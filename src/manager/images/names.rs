//! The names of pushed images in the store: looking them up, listing them, and the operations that change them.

use std::collections::{BTreeMap, BTreeSet};

use crate::records::{self, Rules as _};
use skep_base::image::digest::Digest;
use skep_base::image::reference::Reference;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Task, TaskSpec};
use skep_base::types::record::Record as _;
use skep_base::types::workload::pull;
use skep_base::types::workload::pushed::{self, Blob, ImageSummary, PushedImage, Version};
use skep_base::types::workload::revision::StackHistory;
use skep_base::types::{Code, NodeId, ObjectId, Operation, Revision, Selector, Status};
use skep_consensus::store::State;

/// The pushed image with the name and tag of `reference`, whatever digest follows.
pub fn find(state: &State, reference: &str) -> Option<PushedImage> {
    records::get(state, &pushed::key(reference))
}

/// The digest of the pushed image that a task runs, if it runs one.
pub fn digest_of(state: &State, spec: &TaskSpec) -> Option<String> {
    let reference = &spec.container().filter(|it| records::may_exist(state) && !it.is_host())?.image;
    Some(find(state, reference)?.version(reference)?.digest.clone())
}

/// The task as it is sent to its node, which must never ask a registry for a pushed name.
pub fn labelled(state: &State, mut task: Task) -> Task {
    task.annotations.labels.extend(digest_of(state, &task.spec).map(|digest| (pushed::TASK_LABEL.to_owned(), digest)));
    task
}

/// Whether a task of this node that has not ended names the blob, or the update that is about to replace it. A task without a digest may have been sent an earlier
/// version of its name.
pub fn node_needs(state: &State, node: NodeId, digest: &str) -> bool {
    let tasks = state.tasks(Selector::Node(node.into())).filter(|task| !task.status.state.is_terminal());
    let next = |task: &Task| Some(&state.service(task.service_id?).filter(|it| pull::is_asked(task, it))?.spec.task);
    let specs = tasks.flat_map(|task| [Some(&task.spec), next(task)]).flatten();
    let references: BTreeSet<_> = specs.filter_map(|spec| Some(&spec.container()?.image)).collect();
    references.into_iter().any(|reference| {
        let pinned = reference.split_once('@').map(|(_, digest)| digest);
        let versions = find(state, reference).into_iter().flat_map(|image| image.versions);
        let mut blobs = versions.filter(|it| pinned.is_none_or(|pinned| pinned == it.digest)).flat_map(|it| it.blobs);
        blobs.any(|blob| blob.digest == digest)
    })
}

/// Changes whenever [`blobs`] may have.
pub fn fingerprint(state: &State) -> Vec<(ObjectId, Revision)> {
    records::of_kind(state, PushedImage::KIND).map(|stored| (stored.id(), stored.version())).collect()
}

/// The blobs of all images.
pub fn blobs(state: &State) -> BTreeSet<Blob> {
    records::list::<PushedImage>(state).flat_map(|it| it.versions).flat_map(|it| it.blobs).collect()
}

/// The versions of the first few names after `after`.
pub fn list(state: &State, after: &str) -> Vec<ImageSummary> {
    let mut images: Vec<_> = records::list::<PushedImage>(state).filter(|it| *it.name > *after).collect();
    images.order_by(|one, other| one.name.cmp(&other.name));
    images.truncate(PAGE_NAMES);
    let users = Users::of(state);
    let summary = |image: &PushedImage, version| ImageSummary {
        services: users.of_version(image, version).into_iter().take(MAX_NAMED_USERS).collect(),
        ..summary(image, version)
    };
    images.iter().flat_map(|image| image.versions.iter().map(|version| summary(image, version))).collect()
}

/// Without its services.
pub fn look_up(state: &State, reference: &str) -> Option<ImageSummary> {
    let image = find(state, reference)?;
    Some(summary(&image, image.version(reference)?))
}

/// Makes `version` the newest of a name. Of the others, those in use stay, and so does the one that it replaces: a
/// client may just have looked it up.
pub fn put(state: &State, name: &str, version: &Version, now_ms: u64) -> Result<Vec<Operation>, Status> {
    let name = check_name(name)?;
    check_version(version)?;
    let users = Users::of(state);
    let mut versions = vec![Version { pushed_ms: now_ms, ..version.clone() }];
    if let Some(old) = &find(state, &name) {
        let others = old.versions.iter().filter(|it| it.digest != version.digest).enumerate();
        versions
            .extend(others.filter(|(at, it)| *at == 0 || !users.of_version(old, it).is_empty()).map(|it| it.1.clone()));
    }
    if versions.len() > MAX_VERSIONS {
        let message = format!("services use {MAX_VERSIONS} versions of {name}, which is the limit");
        return Err(Status::new(Code::FailedPrecondition, message).with_hint(PushedImage::LIMIT.hint));
    }
    records::put(state, &PushedImage { name, versions })
}

/// Removes versions, each given as `NAME@DIGEST`.
pub fn remove(state: &State, references: &[String]) -> Result<Vec<Operation>, Status> {
    let users = Users::of(state);
    let mut changed = BTreeMap::new();
    for reference in references {
        let image = find(state, reference);
        let Some((image, version)) = image.as_ref().and_then(|image| Some((image, image.version(reference)?))) else {
            return Err(Status::new(Code::NotFound, format!("no image {reference:.300} was pushed")));
        };
        let names: Vec<_> = users.of_version(image, version).into_iter().take(MAX_NAMED_USERS).collect();
        if !names.is_empty() {
            return Err(Status::new(Code::FailedPrecondition, format!("it is in use by {}", names.join(", ")))
                .with_hint(
                    "remove those services, or update them twice: a service also keeps the image of its rollback; a stack keeps \
                     the images in `skep stack history` until `skep stack rm`",
                ));
        }
        let left = changed.entry(image.name.clone()).or_insert_with(|| image.clone());
        left.versions.retain(|other| other.digest != version.digest);
    }
    let write = |image: &PushedImage| -> Vec<_> {
        if image.versions.is_empty() {
            records::remove::<PushedImage>(state, &image.key()).into_iter().collect()
        } else {
            records::put_admitted(state, image)
        }
    };
    Ok(changed.values().flat_map(write).collect())
}

/// Returns the operations that remove the unused versions which the next push of their name would remove anyway. They
/// change at most one name, so that they fit into a change.
pub fn remove_outdated(state: &State) -> Vec<Operation> {
    let users = Users::of(state);
    for image in records::list::<PushedImage>(state) {
        let stays = |(at, version): &(usize, &Version)| *at < 2 || !users.of_version(&image, version).is_empty();
        let versions: Vec<_> = image.versions.iter().enumerate().filter(stays).map(|(_, it)| it.clone()).collect();
        if versions.len() < image.versions.len() {
            return records::put_admitted(state, &PushedImage { name: image.name, versions });
        }
    }
    Vec::new()
}

/// Returns the ids of the images that are used by a service whose name does not begin with `STACK_`.
pub fn used_outside(state: &State, stack: &str) -> BTreeSet<ObjectId> {
    let prefix = format!("{stack}_");
    let mut used = BTreeSet::new();
    for (id, references) in Users::of(state).0 {
        if references.iter().flat_map(|(_, services)| services).any(|service| !service.starts_with(&prefix)) {
            used.insert(id);
        }
    }
    used
}

/// Returns the name with its tag, as Docker shows it.
pub fn check_name(name: &str) -> Result<String, Status> {
    let invalid = |why: String| Status::new(Code::InvalidArgument, why);
    match Reference::parse(name).map_err(invalid)? {
        reference if reference.digest.is_some() => Err(invalid(format!("{name}: a pushed name has no digest"))),
        reference if reference.familiar() == "host:latest" => {
            Err(invalid("the name `host` means a process".to_owned()))
        }
        reference => Ok(reference.familiar()),
    }
}

pub fn check_blobs(blobs: &[Blob]) -> Result<(), Status> {
    let invalid = |why: String| Status::new(Code::InvalidArgument, why);
    if blobs.len() > MAX_BLOBS {
        return Err(invalid(format!("an image has at most {MAX_BLOBS} blobs")));
    }
    for blob in blobs {
        Digest::parse(&blob.digest).map_err(invalid)?;
    }
    Ok(())
}

fn check_version(version: &Version) -> Result<(), Status> {
    check_blobs(&version.blobs)?;
    match version.blobs.first() {
        Some(manifest) if manifest.digest == version.digest => Ok(()),
        _ => Err(Status::new(Code::InvalidArgument, "the first blob of an image must be its manifest")),
    }
}

fn summary(image: &PushedImage, version: &Version) -> ImageSummary {
    ImageSummary {
        name: image.name.clone(),
        digest: version.digest.clone(),
        media_type: version.media_type.clone(),
        manifest_bytes: version.blobs.first().map_or(0, |manifest| manifest.size),
        platforms: version.platforms.clone(),
        size_bytes: version.blobs.iter().fold(0, |sum: u64, blob| sum.saturating_add(blob.size)),
        pushed_ms: version.pushed_ms,
        is_replaced: image.versions.first() != Some(version),
        services: Vec::new(),
    }
}

/// The services that name each reference, in a spec, in a revision of their stack, or in a task that is meant to run.
struct Users(BTreeMap<ObjectId, Vec<(String, BTreeSet<String>)>>);

impl Users {
    fn of(state: &State) -> Self {
        let specs = state.services().flat_map(|service| {
            let specs = [Some(&service.spec), service.previous_spec.as_deref()].into_iter().flatten();
            specs.map(|spec| (&spec.task, &service.spec.annotations.name))
        });
        let tasks = state.all_tasks().filter(|task| task.is_wanted() && !task.status.state.is_terminal());
        let kept: Vec<_> = records::list::<StackHistory>(state).flat_map(|history| history.specs).collect();
        let mut services = BTreeMap::<&str, BTreeSet<&str>>::new();
        for (spec, service) in specs.chain(tasks.map(|task| (&task.spec, &task.service_annotations.name))) {
            if let Some(container) = spec.container() {
                services.entry(&container.image).or_default().insert(service);
            }
        }
        for spec in &kept {
            services.entry(&spec.image).or_default().insert(&spec.service);
        }
        let mut users = Self(BTreeMap::new());
        for (reference, names) in services {
            let names = names.into_iter().map(str::to_owned).collect();
            users.0.entry(pushed::id(reference)).or_default().push((reference.to_owned(), names));
        }
        users
    }

    fn of_version(&self, image: &PushedImage, version: &Version) -> BTreeSet<String> {
        let references = self.0.get(&pushed::id(&image.name)).into_iter().flatten();
        let users = references.filter(|(reference, _)| image.version(reference) == Some(version));
        users.flat_map(|(_, services)| services).cloned().collect()
    }
}

const MAX_VERSIONS: usize = 32;
const MAX_BLOBS: usize = 1024;
const MAX_NAMED_USERS: usize = 10;
const PAGE_NAMES: usize = 50;
