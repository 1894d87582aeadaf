//! Root rotation: validates the new root certificate, starts the rotation, and reports its progress.
//!
//! The rules are Docker Swarm's. The request must hold a single certificate and its key. The effect depends on the
//! certificate:
//!
//! - The current root cancels a rotation in progress.
//! - The target of the rotation in progress continues that rotation.
//! - Any other certificate is cross-signed by the current root, and becomes the target.
//!
//! A target must be valid for at least a year. Two roots of one swarm never share a key, because the key identifies the
//! root that signed a node's certificate.
//!
//! Not here: asking nodes to renew, and completing the rotation (`ca::rotation`).

use std::collections::BTreeSet;

use skep_base::codec::digest128;
use skep_base::pki::{self, JoinToken, PkiError, RootCa, RootFacts};
use skep_base::sys::entropy::Entropy;
use skep_base::sys::order::Order as _;
use skep_base::types::api::{MAX_ROTATION_NODES, NewRoot, RootCaReport, RootCertificate, RotationNode, RotationReport};
use skep_base::types::error::{Code, Status};
use skep_base::types::object::{
    Cluster, JoinTokens, Node, NodeState, RootRotation, RotationProgress, Sensitive, Standing, leaves_majority,
};
use skep_base::types::{ChangeId, Kind, MemberRole, NodeId, Object, Role, Timestamp};
use skep_consensus::store::State;

use super::write::{Reject, resolve};
use super::{Context, report};

/// Returns the cluster object, updated with the requested rotation.
pub(super) fn rotate(
    state: &State,
    root: &NewRoot,
    skip: &[String],
    resume: bool,
    change: ChangeId,
    now_ms: u64,
) -> Result<Cluster, Reject> {
    let successor = successor(root)?;
    let mut cluster = state.cluster().ok_or_else(|| Reject::Precondition(no_root_yet()))?.clone();
    let skip = nodes(state, skip)?;
    if resume {
        // `resume` only adds nodes to skip, and must never start a rotation. The node to skip may have just come back
        // and let the previous rotation finish. A new rotation that skips the node would lock it out.
        let message = "no root rotation is in progress, so there is no node to skip";
        let hint = "see `skep ca show`; start a rotation with `skep ca rotate`, then use `--skip` to leave a node out";
        let none = || Reject::Precondition(Status::new(Code::FailedPrecondition, message).with_hint(hint));
        let rotation = cluster.root_ca.rotation.as_mut().ok_or_else(none)?;
        rotation.skip.extend(skip);
        check_majority(state, &rotation.skip)?;
        return Ok(cluster);
    }
    let current =
        pki::root_facts(&cluster.root_ca.certificate).map_err(|error| Reject::Precondition(unusable_root(&error)))?;
    if current.iter().any(|current| current.pem == successor.facts.pem) {
        // Giving the current root cancels any rotation, and restores the root's key if it was lost.
        if !skip.is_empty() {
            let message = "the current root certificate needs no rotation, so there is no node to skip";
            return Err(Reject::Precondition(
                Status::new(Code::InvalidArgument, message).with_hint("leave out --skip"),
            ));
        }
        cluster.root_ca.rotation = None;
        cluster.root_ca.key = successor.key;
        return Ok(cluster);
    }
    successor.check_lifetime(now_ms)?;
    if current.iter().any(|current| current.issuer == successor.facts.issuer) {
        return Err(Reject::Precondition(identical_key("the current root certificate")));
    }
    if let Some(rotation) = &mut cluster.root_ca.rotation {
        if rotation.certificate == successor.facts.pem {
            rotation.key = successor.key;
            rotation.skip.extend(skip);
            check_majority(state, &rotation.skip)?;
            return Ok(cluster);
        }
        if rotation.issuer == successor.facts.issuer {
            return Err(Reject::Precondition(identical_key("the target of the rotation under way")));
        }
    }
    check_majority(state, &skip)?;
    let join_tokens = checked_tokens(&root.join_tokens, &successor.facts.pem)?;
    let cross_signed = cross_signed(&cluster, &successor, change, now_ms)?;
    // Docker's clients ask for a rotation by raising `ForceRotate`, and expect to read it back.
    cluster.root_ca.last_forced_rotation += 1;
    cluster.root_ca.rotation = Some(RootRotation {
        certificate: successor.facts.pem,
        key: successor.key,
        cross_signed_certificate: cross_signed,
        issuer: successor.facts.issuer,
        join_tokens,
        started_at: Timestamp(now_ms),
        skip,
    });
    Ok(cluster)
}

/// A candidate root that has passed the checks that do not depend on the swarm.
struct Successor {
    facts: RootFacts,
    /// The key, converted to PKCS#8 PEM.
    key: Sensitive,
}

fn successor(root: &NewRoot) -> Result<Successor, Status> {
    let invalid = |message: &str| Status::new(Code::InvalidArgument, message);
    match (root.certificate.is_empty(), root.key.0.is_empty()) {
        (false, false) => {}
        (true, false) => {
            let message = "if a signing CA key is provided, the signing CA cert must also be provided";
            return Err(invalid(message).with_hint("`skep ca rotate --cert FILE --key FILE` takes both"));
        }
        (false, true) => {
            let message = "the CA certificate was given without its key: external certificate authorities are not \
                 supported, so the swarm needs the key";
            return Err(invalid(message).with_hint("`skep ca rotate --cert FILE --key FILE` takes both"));
        }
        (true, true) => {
            return Err(
                invalid("no root certificate is given").with_hint("`skep ca rotate` without --cert generates one")
            );
        }
    }
    let facts = pki::root_facts(&root.certificate).map_err(Status::from)?;
    let Ok([facts]) = <[RootFacts; 1]>::try_from(facts) else {
        let message = "the desired CA certificate cannot contain multiple certificates";
        return Err(invalid(message).with_hint("give only the root certificate, without the rest of its chain"));
    };
    let loaded = load(&facts.pem, &root.key)?;
    let key = Sensitive(loaded.key().to_pem().as_bytes().to_vec());
    let successor = Successor { facts, key };
    if successor.facts.path_length == Some(0) {
        let message = "the CA certificate has path length 0, so it could not sign its successor: the swarm could \
             never rotate away from it";
        return Err(invalid(message).with_hint(PkiError::NoSuccessor.hint()));
    }
    Ok(successor)
}

fn load(certificate: &str, key: &Sensitive) -> Result<RootCa, Status> {
    let key = std::str::from_utf8(&key.0).map_err(|_| PkiError::Unreadable { what: "root key" })?;
    Ok(RootCa::load(certificate, key)?)
}

impl Successor {
    fn check_lifetime(&self, now_ms: u64) -> Result<(), Status> {
        let begin = Timestamp(self.facts.not_before_ms);
        let end = Timestamp(self.facts.not_after_ms);
        let (message, hint) = if begin.0 > now_ms {
            (
                format!("the CA certificate is not valid before {begin}, and it is {}", Timestamp(now_ms)),
                "compare the clocks of the manager and of the machine that created the certificate (`date -u`)",
            )
        } else if end.0 < now_ms.saturating_add(MIN_LIFETIME_MS) {
            (
                format!("CA certificate expires too soon: at {end}, and it must last for a year"),
                "create it with a validity of 20 years, as `skep ca rotate` does by default",
            )
        } else {
            return Ok(());
        };
        Err(Status::new(Code::InvalidArgument, message).with_hint(hint))
    }
}

/// Cross-signs the new root with the current one. Also issues and verifies a trial certificate, to detect a chain that
/// nodes would reject before the rotation starts.
fn cross_signed(cluster: &Cluster, successor: &Successor, change: ChangeId, now_ms: u64) -> Result<String, Reject> {
    let root_ca = &cluster.root_ca;
    let key = std::str::from_utf8(&root_ca.key.0).unwrap_or_default();
    let current =
        RootCa::load(&root_ca.certificate, key).map_err(|error| Reject::Precondition(unusable_root(&error)))?;
    let entropy = &mut DerivedEntropy { change, blocks: 0 };
    let next = load(&successor.facts.pem, &successor.key)?;
    let cross_signed = match current.cross_sign(&next, entropy) {
        Ok(cross_signed) => cross_signed,
        Err(PkiError::NoSuccessor) => {
            let message = "the current root certificate has path length 0, so it cannot sign its successor";
            let hint = "create a new swarm with `skep run` on an empty data directory, and join the nodes to it";
            return Err(Reject::Precondition(Status::new(Code::FailedPrecondition, message).with_hint(hint)));
        }
        Err(error) => return Err(Reject::Precondition(error.into())),
    };
    let rehearsed = next.succeeding(cross_signed.clone());
    rehearsed
        .rehearse(&root_ca.certificate, cluster.id, now_ms, entropy)
        .map_err(|error| Reject::Precondition(error.into()))?;
    Ok(cross_signed)
}

fn nodes(state: &State, references: &[String]) -> Result<BTreeSet<NodeId>, Reject> {
    let node = |reference: &String| Ok(NodeId(resolve(state, Kind::Node, reference)?.object.id().0));
    references.iter().map(node).collect()
}

/// Checks that the voters outside `skip` are a majority. Skipped nodes are locked out when the rotation ends, so the
/// swarm would otherwise lose its quorum.
fn check_majority(state: &State, skip: &BTreeSet<NodeId>) -> Result<(), Reject> {
    let voters = voters(state);
    let lost = skip.intersection(&voters).count();
    let all = voters.len();
    if leaves_majority(all, lost) {
        return Ok(());
    }
    let left = all - lost;
    let majority = all / 2 + 1;
    let message = format!(
        "skipping {lost} of {all} voting managers would leave {left}, and {majority} are needed: the swarm would stop"
    );
    Err(Reject::Precondition(
        Status::new(Code::FailedPrecondition, message).with_hint("start those managers again, and skip fewer"),
    ))
}

fn checked_tokens(tokens: &JoinTokens, root_pem: &str) -> Result<JoinTokens, Status> {
    let fits = |text: &str| text.parse::<JoinToken>().is_ok_and(|token| token.verify_root(root_pem).is_ok());
    if fits(&tokens.worker) && fits(&tokens.manager) && !pki::same_secret(&tokens.worker, &tokens.manager) {
        return Ok(tokens.clone());
    }
    let message = "the request does not hold two different join tokens for the new root";
    Err(Status::new(Code::InvalidArgument, message).with_hint("use the same version of skep as the manager"))
}

fn identical_key(whose: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("Cannot update to a cert with an identical key: it is that of {whose}"))
        .with_hint("create a new key for the new certificate")
}

fn unusable_root(error: &PkiError) -> Status {
    let message = format!("the swarm's root key or certificate is unusable, so it cannot sign its successor: {error}");
    Status::new(Code::FailedPrecondition, message)
        .with_hint("`skep ca rotate --cert FILE --key FILE` with the current certificate restores the swarm's key")
}

fn no_root_yet() -> Status {
    Status::new(Code::FailedPrecondition, "the swarm has no root certificate yet")
        .with_hint("`skep status` shows this manager's progress")
}

/// Builds the report for `skep ca show`.
pub(super) fn report(state: &State, context: &Context) -> Result<RootCaReport, Status> {
    let root_ca = &state.cluster().ok_or_else(no_root_yet)?.root_ca;
    let rotation = root_ca.rotation.as_ref().map(|rotation| {
        let progress = progress(state, rotation);
        Ok::<_, Status>(RotationReport {
            root: facts(&rotation.certificate)?.into_iter().next().ok_or_else(no_root_yet)?,
            started_at: rotation.started_at,
            total: progress.total,
            converged: progress.converged,
            waiting: progress.waiting.len() as u64,
            waiting_for: describe_nodes(state, context, rotation, &progress.waiting),
            skipped: describe_nodes(state, context, rotation, &progress.skipped),
        })
    });
    Ok(RootCaReport {
        digest: root_ca.digest.clone(),
        roots: facts(&root_ca.certificate)?,
        has_key: !root_ca.key.0.is_empty(),
        rotation: rotation.transpose()?,
    })
}

/// A line for `skep status` while a rotation is under way.
pub(super) fn warning(state: &State, context: &Context) -> Option<String> {
    let rotation = state.cluster()?.root_ca.rotation.as_ref()?;
    let progress = progress(state, rotation);
    let mut names: Vec<String> = describe_nodes(state, context, rotation, &progress.waiting)
        .into_iter()
        .take(MAX_WARNED)
        .map(|node| if node.connected == Some(false) { format!("{} (not reachable)", node.name) } else { node.name })
        .collect();
    if progress.waiting.len() > names.len() {
        names.push(format!("{} more", progress.waiting.len() - names.len()));
    }
    let waiting = if names.is_empty() { String::new() } else { format!(", waiting for {}", names.join(", ")) };
    Some(format!(
        "a root rotation has been in progress since {}: {} of {} nodes have certificates of the new root{waiting}; \
         see `skep ca show`",
        rotation.started_at, progress.converged, progress.total
    ))
}

fn progress(state: &State, rotation: &RootRotation) -> RotationProgress {
    rotation.progress(state.iter(Kind::Node).filter_map(|stored| node_of(&stored.object)), &voters(state))
}

/// Describes at most [`MAX_ROTATION_NODES`] nodes of `list`, which may hold every node of the swarm.
fn describe_nodes(
    state: &State,
    context: &Context,
    rotation: &RootRotation,
    list: &[(NodeId, Standing)],
) -> Vec<RotationNode> {
    let known = |id: NodeId| node_of(&state.get(Kind::Node, id.into())?.object);
    let since = |node: &Node, standing: Standing| match standing {
        Standing::NotAsked => rotation.started_at,
        _ => node.meta.updated_at.max(rotation.started_at),
    };
    let in_order = list.iter().filter_map(|(id, standing)| {
        let node = known(*id)?;
        let is_there = connected(state, context, node) != Some(false);
        Some((node.role != Role::Manager, is_there, since(node, *standing), *id, *standing))
    });
    let mut in_order: Vec<_> = in_order.collect();
    in_order.order_by_key(|(worker, is_there, since, id, _)| (*worker, *is_there, *since, *id));
    let first = in_order.into_iter().take(MAX_ROTATION_NODES);
    let in_words = first.filter_map(|(_, _, since, id, standing)| {
        let node = known(id)?;
        Some(RotationNode {
            node_id: id,
            name: report::name(state, context, id),
            role: node.role,
            standing,
            since,
            connected: connected(state, context, node),
            error: match standing {
                Standing::Failed => node.certificate.error.clone(),
                _ => String::new(),
            },
            in_skip_list: rotation.skip.contains(&id),
        })
    });
    in_words.collect()
}

fn connected(state: &State, context: &Context, node: &Node) -> Option<bool> {
    if state.member_of(node.id).is_some() {
        return Some(node.id == context.node_id || context.raft.reachable.contains(&node.id));
    }
    match node.status.state {
        NodeState::Ready => Some(true),
        NodeState::Down | NodeState::Disconnected => Some(false),
        NodeState::Unknown => None,
    }
}

fn facts(roots_pem: &str) -> Result<Vec<RootCertificate>, Status> {
    let roots = pki::root_facts(roots_pem).map_err(|error| unusable_root(&error))?;
    let described = roots.into_iter().map(|facts| RootCertificate {
        digest: pki::root_digest(&facts.pem),
        issuer: facts.issuer,
        subject: facts.subject,
        not_before: Timestamp(facts.not_before_ms),
        not_after: Timestamp(facts.not_after_ms),
        certificate: facts.pem,
    });
    Ok(described.collect())
}

fn voters(state: &State) -> BTreeSet<NodeId> {
    let members = state.members().values();
    members.filter(|member| member.role == MemberRole::Voter).map(|member| member.node_id).collect()
}

fn node_of(object: &Object) -> Option<&Node> {
    match object {
        Object::Node(node) => Some(node),
        _ => None,
    }
}

/// Deterministic bytes derived from a change id, so that deciding a write needs no randomness. They provide the
/// certificate's serial number, which must be unique but need not be secret.
struct DerivedEntropy {
    change: ChangeId,
    blocks: u64,
}

impl Entropy for DerivedEntropy {
    fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(16) {
            let block = digest128(&[b"rotation", &self.change.0.to_le_bytes(), &self.blocks.to_le_bytes()]);
            self.blocks += 1;
            chunk.copy_from_slice(&block.to_le_bytes()[..chunk.len()]);
        }
    }
}

/// The minimum remaining validity of a new root: one year, as in Docker Swarm.
const MIN_LIFETIME_MS: u64 = 365 * 86_400_000;

/// The maximum number of nodes named in the warning of `skep status`.
const MAX_WARNED: usize = 5;
