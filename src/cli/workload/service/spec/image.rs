//! Adapts a single service to the platforms and volumes of its new image, by the same rules as a deploy
//! (`deploy::stack::images`).

use skep_base::types::Code;
use skep_base::types::object::{ContainerSpec, MountKind, Node, ServiceMode, ServiceSpec};
use skep_base::types::workload::image::{IMAGE_LABEL, without_digest};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::stack::Swarm;
use skep_deploy::stack::images::volumes::{self, Difference};
use skep_deploy::stack::images::{KnownImages, image_of, placement};
use skep_manager::constraint::has_platform;

/// Gives `spec` the platforms and the new volumes of its image, unless `old` has the same image. Returns warnings.
pub fn follow(
    context: &mut CommandContext,
    old: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
    asks_registries: bool,
) -> Result<Vec<String>, Failure> {
    if old.is_some_and(|old| image_of(old) == image_of(spec)) {
        return Ok(Vec::new());
    }
    let mut known = KnownImages::new();
    // This removes the platforms of the former image, which must not apply to the new one.
    placement::limit(spec, None, &known)?;
    let warnings = read(context, spec.task.container().cloned().as_slice(), asks_registries, &mut known)?;
    if known.is_empty() {
        return Ok(warnings);
    }
    let nodes = Swarm { client: &mut context.client, timeout: context.timeout }.nodes()?;
    placement::limit(spec, None, &known)?;
    placement::check(spec, &nodes, placement::OTHER_IMAGE)?;
    check_nodes_of_data(context, spec, &nodes)?;
    if let Some(old) = old.filter(|old| volumes::is_guarded(old)) {
        follow_volumes(context, old, spec, asks_registries, known)?;
    }
    Ok(warnings)
}

/// Notes in a label whether the user has written the digest behind the tag. Once the tag is resolved, the image itself
/// no longer shows that, and `skep image outdated` must not offer to replace such a digest.
///
/// In a stack the label stays as it is, because the next deploy compares it with the file.
pub fn note_written_digest(spec: &mut ServiceSpec) {
    if spec.annotations.labels.contains_key(STACK_LABEL) {
        return;
    }
    let written = image_of(spec).to_owned();
    if without_digest(&written) == written {
        spec.annotations.labels.remove(IMAGE_LABEL);
    } else {
        spec.annotations.labels.insert(IMAGE_LABEL.to_owned(), written);
    }
}

/// Calls [`Swarm::read_images`] on the command's connection.
fn read(
    context: &mut CommandContext,
    containers: &[ContainerSpec],
    asks_registries: bool,
    known: &mut KnownImages,
) -> Result<Vec<String>, Failure> {
    let mut swarm = Swarm { client: &mut context.client, timeout: context.timeout };
    Ok(swarm.read_images(containers, asks_registries, known)?)
}

/// Refuses an image that cannot run on a node to which the service's data is pinned. The update would stop the task
/// there, and then find no node for the next one.
fn check_nodes_of_data(context: &mut CommandContext, spec: &ServiceSpec, nodes: &[Node]) -> Result<(), Failure> {
    let unfit: Vec<&Node> = nodes.iter().filter(|node| !has_platform(&spec.task, node)).collect();
    if unfit.is_empty() || volumes::mounts(spec).is_empty() {
        return Ok(());
    }
    for volume in context.client.volumes(false, context.timeout)? {
        let claim = &volume.claim;
        if volume.services.contains(&spec.annotations.name) && unfit.iter().any(|node| node.id == claim.node) {
            let why = format!("{} is pinned to {}, which cannot run the image", claim.name, claim.hostname);
            let hint = format!("use an image for that node, or run `skep volume move {} NODE` first", claim.name);
            return Err(Failure::refused(Code::FailedPrecondition, why).with_hint(hint));
        }
    }
    Ok(())
}

/// Compares the volumes that the old and the new image declare. It refuses an update that would leave data behind or
/// hide it, and gives a service from a Compose file named volumes for the new paths.
fn follow_volumes(
    context: &mut CommandContext,
    old: &ServiceSpec,
    spec: &mut ServiceSpec,
    asks_registries: bool,
    mut known: KnownImages,
) -> Result<(), Failure> {
    let next = volumes::declared(&known, spec).unwrap_or_default().to_vec();
    let old = &volumes::with_given_names(old);
    let unlisted = volumes::unlisted(spec, &next);
    if unlisted.is_empty() {
        return Ok(());
    }
    read(context, old.task.container().cloned().as_slice(), asks_registries, &mut known)?;
    let difference = Difference::new(old, volumes::declared(&known, old), &next, &unlisted);
    if let Some(left) = difference.left.first() {
        let kind = if matches!(left.kind, MountKind::Bind(_)) { "type=bind," } else { "" };
        let hint = format!(
            "if the new version can read that data, add `--mount-rm {} --mount-add '{kind}src={},dst={path}'`; to start \
             empty, add `--mount-add src={}-new,dst={path}`",
            left.target,
            left.source,
            spec.annotations.name,
            path = difference.added[0]
        );
        return Err(Failure::refused(Code::FailedPrecondition, difference.reason(spec, left)).with_hint(hint));
    }
    if let Some(hidden) = difference.hidden(old, spec).first() {
        let hint = format!(
            "to keep those files, mount its directory {} at {path} too; to start empty there, add \
             `--mount-add src={}-new,dst={path}`",
            hidden.rest.display(),
            spec.annotations.name,
            path = hidden.path
        );
        return Err(Failure::refused(Code::FailedPrecondition, hidden.reason(spec)).with_hint(hint));
    }
    if spec.is_of_compose() && matches!(spec.mode, ServiceMode::Replicated { .. }) {
        volumes::add_named(spec, &difference.added);
    }
    Ok(())
}
