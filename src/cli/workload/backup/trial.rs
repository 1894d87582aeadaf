//! Tests that every node which needs the repository can use it. `skep backup enable` runs this test, the *trial*,
//! before it stores the settings.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::key::KeyFile;
use super::source::local_path;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Node, NodeState};
use skep_base::types::workload::backup::order::{Access, Job, Outcome};
use skep_base::types::workload::backup::repository::{Location, Part};
use skep_base::types::workload::backup::status::BackupStatus;
use skep_base::types::workload::backup::{Cause, Fault, Limits};
use skep_base::types::{Code, Role};
use skep_deploy::command::backup_jobs::{self, Runner, failure_on};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Ui;
use skep_manager::volumes::search::may_have_volumes;

/// A test of whether the nodes can use a repository.
pub struct Trial<'a> {
    /// The location to test. If `key` is `None`, the location has only the new credentials, and the manager takes the
    /// address and the key from the stored settings.
    pub location: &'a Location,
    pub key: Option<&'a KeyFile>,
    pub limits: Limits,
    /// Whether `--force` was given. With `--force`, the test passes if at least one node can use the repository.
    pub is_forced: bool,
    pub ui: Ui,
}

/// A node from which the repository is tested, with its result.
struct Tried {
    runner: Runner,
    /// Whether the test fails if this node cannot use the repository. That is so for a node that is up, and is a
    /// manager or has a volume to save.
    is_needed: bool,
    /// The node's answer, or `None` if the node has not been asked yet.
    answer: Option<Result<Reached, Fault>>,
}

/// The answer of a node that can use the repository.
struct Reached {
    restic_version: String,
    repository_id: String,
}

impl Trial<'_> {
    /// Tests the repository from the nodes, and returns each node's result as JSON. Also creates the repository if it
    /// is missing, and the key file if the key is new.
    pub fn run(&self, context: &mut CommandContext, status: &BackupStatus) -> Result<Vec<Value>, Failure> {
        let mut nodes = nodes_to_try(context, status)?;
        // A command without a key names no repository either, and tests the stored address.
        let address = match &status.settings {
            Some(stored) if self.key.is_none() => &stored.location.shown,
            _ => &self.location.shown,
        };

        // One node goes first, so that the repository is created only once.
        let repository_exists = self.create(&mut nodes, status)?;
        if repository_exists {
            self.probe_others(&mut nodes);
        }

        check_is_shared(&nodes, address)?;
        self.check_faults(&nodes)?;
        let successful_nodes = nodes.iter().filter(|node| node.reached().is_some()).count();
        if local_path(address).is_some() && successful_nodes == 1 {
            let risk = "unless another machine has the disk, the backups are lost with this one";
            self.ui.warn(&format!("{address} is a directory of the node: {risk}"));
        }
        Ok(nodes.iter().map(Tried::to_json).collect())
    }

    /// Asks the nodes one after another to open or create the repository, until a node succeeds. Returns whether a node
    /// has succeeded. Without `--force`, fails at the first fault that is not specific to one node.
    fn create(&self, nodes: &mut [Tried], status: &BackupStatus) -> Result<bool, Failure> {
        let mut is_key_checked = false;
        for node in nodes.iter_mut().filter(|node| node.answer.is_none()) {
            self.ui.note(format!("trying the repository from {}", node.runner.hostname));

            // The key is checked once, by the first node that is able to check it.
            let mut key_check_fault = None;
            if !is_key_checked && let Some(key) = self.key {
                key_check_fault = self.check_key(&node.runner, key, status)?;
                is_key_checked = key_check_fault.is_none();
            }
            // A node that could not check the key must not create the repository.
            let answer = match key_check_fault {
                Some(fault) => Err(fault),
                None => self.probe(&node.runner, Job::Probe { creates: true }),
            };

            match answer {
                Ok(reached) => {
                    node.answer = Some(Ok(reached));
                    return Ok(true);
                }
                Err(fault) => {
                    let may_try_next_node = self.is_forced || is_specific_to_node(&fault);
                    if !may_try_next_node {
                        return Err(failure_on(&node.runner.hostname, self.with_advice(fault)));
                    }
                    node.answer = Some(Err(fault));
                }
            }
        }
        Ok(false)
    }

    /// Asks one node whether the key opens the repository, and fails if the key is wrong. If the key is new and no
    /// repository exists yet, creates the key file.
    ///
    /// Returns `Some(fault)` if the node could not check the key, and `None` if the key is fine.
    fn check_key(&self, runner: &Runner, key: &KeyFile, status: &BackupStatus) -> Result<Option<Fault>, Failure> {
        let outcome = match runner.run(Job::Find, self.access(&Job::Find)) {
            Ok(outcome) => outcome,
            Err(fault) if fault.cause == Cause::WrongKey => return Err(self.wrong_key_failure(key, status)),
            Err(fault) => return Ok(Some(fault)),
        };

        let repository_exists = outcome == Outcome::Found(true);
        if repository_exists {
            self.warn_of_other_swarm(runner, status);
        } else if key.is_new {
            key.create()?;
            self.ui.note(format!("created {} with a new recovery key", key.path.display()));
        }
        Ok(None)
    }

    /// Warns if the repository has copies that another swarm has made. Says nothing if the copies cannot be listed.
    fn warn_of_other_swarm(&self, runner: &Runner, status: &BackupStatus) {
        let job = Job::List { part: Part::swarm() };
        let copies = runner.list(&Part::swarm(), self.access(&job)).unwrap_or_default();
        // The copies are listed oldest first, so the search from the end finds the newest foreign copy.
        let Some(foreign_copy) = copies.iter().rfind(|copy| copy.lineage != status.lineage) else { return };
        let note =
            "they are kept, and `skep backup restore --from` on an empty machine lists both swarms and restores either";
        self.ui.warn(&format!("the repository has backups of another swarm, up to {}; {note}", foreign_copy.time));
    }

    /// Returns the error for a key that does not open the existing repository.
    fn wrong_key_failure(&self, key: &KeyFile, status: &BackupStatus) -> Failure {
        let path = key.path.display();
        let why = if key.is_new {
            format!("the repository is in use already, and {path} does not exist")
        } else {
            format!("the key in {path} does not open the repository")
        };
        let is_current_repository =
            status.settings.as_ref().is_some_and(|stored| stored.location.shown == self.location.shown);
        let hint = if is_current_repository {
            "name the key file that it was created with; `skep backup key FILE` writes it out again"
        } else {
            "name the key file that it was created with, or an empty place for the backups"
        };
        Failure::refused(Code::FailedPrecondition, why).with_hint(hint)
    }

    /// Tests the repository from all nodes that have not been asked yet, several nodes at a time.
    fn probe_others(&self, nodes: &mut [Tried]) {
        let mut unasked_nodes: Vec<_> = nodes.iter_mut().filter(|node| node.answer.is_none()).collect();
        for batch in unasked_nodes.chunks_mut(MAX_ASKED) {
            self.probe_concurrently(batch);
        }
        // Concurrent tests can disturb each other: restic 0.14 keeps asking S3 for a lock that another node has just
        // removed. So nodes that were tested together get a second try.
        if unasked_nodes.len() > 1 {
            self.retry_unreachable(unasked_nodes);
        }
    }

    /// Tests the repository from all these nodes at once, and stores each node's answer.
    fn probe_concurrently(&self, nodes: &mut [&mut Tried]) {
        let hostnames: Vec<_> = nodes.iter().map(|node| node.runner.hostname.as_str()).collect();
        self.ui.note(format!("trying the repository from {}", hostnames.join(", ")));
        std::thread::scope(|scope| {
            for node in nodes {
                // The thread overwrites this answer, so it remains only if the thread cannot start.
                node.answer = Some(Err(Fault::new(Cause::Other, "cannot start a thread to ask it")));
                let ask = move || node.answer = Some(self.probe(&node.runner, Job::Probe { creates: false }));
                let _ = std::thread::Builder::new().name("probe".to_owned()).spawn_scoped(scope, ask);
            }
        });
    }

    /// Tests the repository again, one node at a time, from the nodes that could not reach it. Stops at the first node
    /// that fails again.
    fn retry_unreachable(&self, nodes: Vec<&mut Tried>) {
        for node in nodes {
            let was_unreachable = node.fault().is_some_and(|fault| fault.cause == Cause::Unreachable);
            if !was_unreachable {
                continue;
            }
            self.ui.note(format!("trying the repository again from {}", node.runner.hostname));
            node.answer = Some(self.probe(&node.runner, Job::Probe { creates: false }));
            if node.fault().is_some() {
                break;
            }
        }
    }

    /// Asks one node to open the test repository [`Part::probe`] and write to it. `job` must be a [`Job::Probe`].
    fn probe(&self, runner: &Runner, job: Job) -> Result<Reached, Fault> {
        let access = self.access(&job);
        match runner.run(job, access)? {
            Outcome::Probed { version, repository } => {
                Ok(Reached { restic_version: version, repository_id: repository })
            }
            _ => Err(Fault::new(Cause::Other, "it sent an unexpected answer")),
        }
    }

    /// Decides whether the test has passed. It fails if no node can use the repository. Without `--force`, it also
    /// fails if a node with `is_needed` cannot. Prints a warning for every other node that has failed.
    fn check_faults(&self, nodes: &[Tried]) -> Result<(), Failure> {
        // List the nodes that have failed, with the needed nodes first.
        let mut failed_nodes = Vec::new();
        for node in nodes {
            if let Some(fault) = node.fault() {
                failed_nodes.push((node, fault));
            }
        }
        failed_nodes.order_by_key(|(node, _)| !node.is_needed);
        let Some(&(first_node, first_fault)) = failed_nodes.first() else { return Ok(()) };

        let has_any_success = nodes.iter().any(|node| node.reached().is_some());
        let has_passed = has_any_success && (self.is_forced || !first_node.is_needed);
        if has_passed {
            self.warn_of_faults(&failed_nodes);
            return Ok(());
        }

        // The first node's fault becomes the error, and the other faults become warnings.
        self.warn_of_faults(&failed_nodes[1..]);
        let mut fault = self.with_advice(first_fault.clone());
        if has_any_success {
            let force_hint = "--force enables backups although this node makes none";
            fault.hint = match fault.hint {
                Some(hint) => Some(format!("{hint}; {force_hint}")),
                None => Some(force_hint.to_owned()),
            };
        }
        Err(failure_on(&first_node.runner.hostname, fault))
    }

    /// Prints a warning for each of these nodes, with the reason why it cannot use the repository.
    fn warn_of_faults(&self, failed_nodes: &[(&Tried, &Fault)]) {
        for (node, fault) in failed_nodes {
            let hint = fault.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
            self.ui.warn(&format!("node {} cannot make backups: {}{hint}", node.runner.hostname, fault.message));
        }
    }

    /// Replaces the fault's hint if the user has made a common mistake with S3: an `s3://` address, or no credentials.
    fn with_advice(&self, fault: Fault) -> Fault {
        let Location { shown, environment, files, .. } = self.location;
        let is_about_s3 = shown.starts_with("s3:") && !is_specific_to_node(&fault);
        if !is_about_s3 {
            return fault;
        }
        if shown.starts_with("s3://") {
            return fault
                .with_hint("restic needs the server in the address: s3:https://s3.REGION.amazonaws.com/BUCKET");
        }

        let mut variables = environment.keys().chain(files.keys());
        let has_credentials =
            variables.any(|name| name.ends_with("_ACCESS_KEY") || name == "AWS_SHARED_CREDENTIALS_FILE");
        if has_credentials {
            return fault;
        }
        fault.with_hint("no credentials were given: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in --env-file")
    }

    /// Returns the location, passwords and limits to send with a job. If the command has no key, the passwords are
    /// empty, and the manager adds them from the swarm's settings.
    fn access(&self, job: &Job) -> Option<Access> {
        let mut passwords = BTreeMap::new();
        if let Some(file) = self.key {
            for part in job.parts() {
                let password = file.key.password(&part);
                passwords.insert(part, password);
            }
        }
        Some(Access { location: self.location.clone(), passwords, limits: self.limits })
    }
}

impl Tried {
    fn reached(&self) -> Option<&Reached> {
        self.answer.as_ref()?.as_ref().ok()
    }

    fn fault(&self) -> Option<&Fault> {
        self.answer.as_ref()?.as_ref().err()
    }

    fn to_json(&self) -> Value {
        let restic_version = self.reached().map(|reached| &reached.restic_version);
        json!({ "name": self.runner.hostname, "restic": restic_version, "error": self.fault() })
    }
}

/// Returns the nodes from which the repository is tested: the managers, and the nodes that have or may get volumes.
fn nodes_to_try(context: &mut CommandContext, status: &BackupStatus) -> Result<Vec<Tried>, Failure> {
    let nodes_with_data: BTreeSet<_> = status.saved().filter_map(|part| part.node).collect();
    let mut chosen_nodes = Vec::new();
    for node in backup_jobs::nodes(context)? {
        let makes_backups = node.role == Role::Manager || nodes_with_data.contains(&node.id);
        if !makes_backups && !may_have_volumes(&node) {
            continue;
        }
        chosen_nodes.push(Tried {
            runner: Runner::new(context, node.id, &node.description.hostname),
            is_needed: makes_backups && node.status.state != NodeState::Down,
            // A node that cannot be asked gets the reason as its answer.
            answer: obstacle(&node).map(Err),
        });
    }
    Ok(chosen_nodes)
}

/// Whether a fault concerns only the node that has reported it, and says nothing about the repository.
fn is_specific_to_node(fault: &Fault) -> bool {
    matches!(fault.cause, Cause::NoRestic | Cause::Interrupted)
}

/// Fails if the address leads to different storage on two nodes. `--force` does not override this, because a volume
/// that is saved to its own node's disk cannot be restored on another node.
fn check_is_shared(nodes: &[Tried], shown: &str) -> Result<(), Failure> {
    // Compare all nodes with the first node that has reached the repository.
    let Some(first_node) = nodes.iter().find(|node| node.reached().is_some()) else { return Ok(()) };
    let first_id = first_node.reached().map(|reached| &reached.repository_id);
    let is_local_path = local_path(shown).is_some();

    for node in nodes {
        let sees_other_storage = match &node.answer {
            Some(Ok(reached)) => Some(&reached.repository_id) != first_id,
            // At a local path, a missing or foreign repository means that the node has another disk there.
            Some(Err(fault)) => is_local_path && matches!(fault.cause, Cause::NoRepository | Cause::WrongKey),
            None => false,
        };
        if sees_other_storage {
            let why = format!(
                "{shown} is not the same place on {} and on {}",
                first_node.runner.hostname, node.runner.hostname
            );
            return Err(Failure::refused(Code::FailedPrecondition, why).with_hint(
                "name a server that all nodes reach, or mount one network file system at this path on each",
            ));
        }
    }
    Ok(())
}

/// Returns a fault for a node that cannot take part in the test, because it is down.
fn obstacle(node: &Node) -> Option<Fault> {
    let is_down = node.status.state == NodeState::Down;
    is_down.then(|| Fault::new(Cause::NodeDown, "it is down").with_hint("`skep backup enable` tries all nodes again"))
}

/// The largest number of nodes that are asked at the same time. Each needs a stream, and a manager limits its streams.
const MAX_ASKED: usize = 16;
