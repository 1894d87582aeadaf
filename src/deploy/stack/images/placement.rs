//! Limits a service to the platforms of its image, and refuses an image that no node can run.

use std::collections::BTreeSet;

use super::{KnownImages, image_of, keeps_image};
use crate::stack::node::Warnings;
use crate::stack::{ServiceDefinition, Stack, Swarm, keep_digest};
use skep_base::image::platform::Platform;
use skep_base::types::api::Filter;
use skep_base::types::object::{self, Node, Service, ServiceMode, ServiceSpec};
use skep_base::types::workload::image::{is_pinned, without_digest};
use skep_base::types::{Code, Kind, Object, Status};
use skep_manager::constraint::{Constraint, has_platform, platforms};
use skep_transport::client::ClientError;

impl Swarm<'_> {
    /// Reads all nodes of the swarm.
    pub fn nodes(&mut self) -> Result<Vec<Node>, ClientError> {
        let as_node = |object| if let Object::Node(node) = object { Some(*node) } else { None };
        let nodes = self.client.list_as(Kind::Node, &Filter::default(), false, self.timeout, as_node)?;
        Ok(nodes.into_iter().flatten().collect())
    }
}

/// Limits each service of a stack to the platforms that can run it.
pub fn limit_stack(
    stack: &mut Stack,
    deployed: &[Service],
    nodes: &[Node],
    warnings: &mut Warnings,
) -> Result<(), Status> {
    for service in &mut stack.services {
        let chosen = stack.image_keys.get(&service.spec.annotations.name).and_then(|keys| keys.platform.as_ref());
        let old_with_same_image = deployed_with_same_image(deployed, &service.spec);
        if let Some(old) = old_with_same_image {
            keep_digest(old, &mut service.spec);
        }

        limit_service(service, old_with_same_image, chosen, nodes, &stack.known_images, warnings)?;
    }
    Ok(())
}

/// Returns the deployed spec of the service `new`, if deploying `new` leaves that service on its image.
fn deployed_with_same_image<'a>(deployed: &'a [Service], new: &ServiceSpec) -> Option<&'a ServiceSpec> {
    let service = deployed.iter().find(|service| service.spec.annotations.name == new.annotations.name)?;
    keeps_image(&service.spec, new).then_some(&service.spec)
}

/// Limits one service to the platforms that can run it. `chosen` is the value of the key `platform`.
/// `old_with_same_image` is the deployed spec, or `None` if the service is new or gets another image.
fn limit_service(
    service: &mut ServiceDefinition,
    old_with_same_image: Option<&ServiceSpec>,
    chosen: Option<&Platform>,
    nodes: &[Node],
    known: &KnownImages,
    warnings: &mut Warnings,
) -> Result<(), Status> {
    // A service that keeps its image also keeps its platforms, unless the key `platform` might have changed.
    if let Some(old) = old_with_same_image
        && keeps_old_platforms(old, &service.spec, chosen, nodes, known)
    {
        set(&mut service.spec, platforms::of_spec(&old.task).to_vec());
        let key_excludes_a_node = chosen.is_some_and(|chosen| excludes_a_node(chosen, nodes));
        if key_excludes_a_node && !is_limited(old) {
            warnings.add(&service.location, "platform limits the nodes from the service's next image on");
        }
        return Ok(());
    }

    let result = set_new_platforms(&mut service.spec, old_with_same_image, chosen, nodes, known);
    let Err(refusal) = result else { return Ok(()) };

    // The error gets the service's location in the file, and keeps its code and its hint.
    let mut located = service.location.error(refusal.message);
    located.code = refusal.code;
    Err(located.with_hint(refusal.hint))
}

/// Limits a spec to the `chosen` platform or to the platforms of its image, and checks that some node can run it.
/// `old_with_same_image` is the deployed spec, or `None` if the service is new or gets another image.
fn set_new_platforms(
    spec: &mut ServiceSpec,
    old_with_same_image: Option<&ServiceSpec>,
    chosen: Option<&Platform>,
    nodes: &[Node],
    known: &KnownImages,
) -> Result<(), Status> {
    limit(spec, chosen, known)?;

    // A service that is already deployed with this image and these platforms is not checked again.
    if let Some(old) = old_with_same_image
        && platforms::of_spec(&old.task) == platforms::of_spec(&spec.task)
    {
        return Ok(());
    }
    let remedy = if chosen.is_some() { "remove `platform` from the service" } else { OTHER_IMAGE };
    check(spec, nodes, remedy)
}

/// Returns whether a service with an unchanged image keeps the platforms of its deployed spec `old`. `chosen` is the
/// value of the key `platform`.
fn keeps_old_platforms(
    old: &ServiceSpec,
    new: &ServiceSpec,
    chosen: Option<&Platform>,
    nodes: &[Node],
    known: &KnownImages,
) -> bool {
    // If `platform` is not set, only the image can supply new platforms. So an unreadable image changes nothing.
    let image = image_of(new);
    let is_image_unreadable = is_pinned(image) && !known.contains_key(image);
    if chosen.is_none() && is_image_unreadable {
        return true;
    }
    !may_change(old, chosen, nodes)
}

/// Limits a spec to the `chosen` platform, or to the platforms of its image if `chosen` is `None`. It fails if the
/// image does not exist for the chosen platform.
pub fn limit(spec: &mut ServiceSpec, chosen: Option<&Platform>, known: &KnownImages) -> Result<(), Status> {
    let image = image_of(spec);
    // Only an image with a digest limits the platforms. A bare tag can later point to an image with other platforms.
    let declared = if is_pinned(image) { known.get(image) } else { None };
    let offered = declared.map(|declared| declared.platforms.as_slice()).unwrap_or_default();
    let mut entries = Vec::new();
    for platform in offered {
        if !entries.contains(&platform.entry()) && entries.len() < MAX_PLATFORMS {
            entries.push(platform.entry());
        }
    }
    // The spec gets the image's platforms even if a platform is chosen. The error below reads them from the spec.
    set(spec, entries);

    let Some(chosen) = chosen else { return Ok(()) };
    let offers_chosen = offered.iter().any(|platform| chosen.rank(platform).is_some());
    if !offered.is_empty() && !offers_chosen {
        let image = without_digest(image_of(spec));
        let why = format!("platform is {chosen}, and {image} exists only for {}", platforms::describe(&spec.task));
        return Err(Status::new(Code::FailedPrecondition, why).with_hint("remove `platform` from the service"));
    }
    set(spec, vec![chosen.entry()]);
    Ok(())
}

/// Refuses a spec if none of the nodes that meet its constraints has a suitable platform. The error's hint begins with
/// `remedy`.
pub fn check(spec: &ServiceSpec, nodes: &[Node], remedy: &str) -> Result<(), Status> {
    let constraints = Constraint::of(&spec.task);
    let mut allowed_nodes = Vec::new();
    for node in nodes {
        if constraints.iter().all(|constraint| constraint.holds(node)) {
            allowed_nodes.push(node);
        }
    }
    let has_no_tasks = spec.mode == ServiceMode::Replicated { replicas: 0 };
    if has_no_tasks || allowed_nodes.iter().any(|node| has_platform(&spec.task, node)) {
        return Ok(());
    }

    let node_platforms = allowed_nodes.into_iter().filter_map(platforms::of_node);
    let present: BTreeSet<String> = node_platforms.map(|platform| platform.to_string()).collect();
    // If no allowed node has a known platform, the image is not what keeps the service from running.
    if present.is_empty() {
        return Ok(());
    }
    let why = format!(
        "{} needs {}, and the nodes that may run {} are {}",
        without_digest(image_of(spec)),
        platforms::describe(&spec.task),
        spec.annotations.name,
        present.into_iter().collect::<Vec<_>>().join(" and ")
    );
    let hint = format!("{remedy}; or install qemu-user-static on a node, and restart skep there");
    Err(Status::new(Code::FailedPrecondition, why).with_hint(hint))
}

/// Returns whether the key `platform` might have been added, changed or removed since `old` was deployed. `chosen` is
/// the key's present value.
///
/// The answer is false if `old` lists no platforms, as when an earlier release has deployed the service. Adding
/// platforms could move the service's tasks. So the service gets platforms only when its image changes.
pub(super) fn may_change(old: &ServiceSpec, chosen: Option<&Platform>, nodes: &[Node]) -> bool {
    if !is_limited(old) {
        return false;
    }
    let entries = platforms::of_spec(&old.task);
    match chosen {
        Some(chosen) => entries != [chosen.entry()],
        // `platform` is not set now. If `old` lists exactly one platform, the user may have just removed the key.
        // The removal matters only if the listed platform excludes a node.
        None => entries.len() == 1 && nodes.iter().any(|node| !has_platform(&old.task, node)),
    }
}

/// Returns whether the spec is limited to certain platforms.
fn is_limited(spec: &ServiceSpec) -> bool {
    platforms::of_spec(&spec.task).iter().any(|entry| Platform::of_entry(entry).is_some())
}

/// Returns whether some node cannot run an image that is built for the `chosen` platform.
fn excludes_a_node(chosen: &Platform, nodes: &[Node]) -> bool {
    // `rank` returns `None` if the node cannot run an image for the `chosen` platform.
    nodes.iter().filter_map(platforms::of_node).any(|node_platform| node_platform.rank(chosen).is_none())
}

/// Sets the platforms of a spec. A spec that already has these platforms is left alone, so that it does not gain an
/// empty `placement`.
fn set(spec: &mut ServiceSpec, entries: Vec<object::Platform>) {
    if platforms::of_spec(&spec.task) != entries {
        spec.task.placement.get_or_insert_default().platforms = entries;
    }
}

/// The remedy to suggest if no node can run an image.
pub const OTHER_IMAGE: &str = "use an image that is built for those nodes";
/// The most platforms that a spec lists. There is a limit because each task has a copy of the list, and an image's
/// index may have any length.
const MAX_PLATFORMS: usize = 32;
