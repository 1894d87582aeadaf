//! Checks the plan of a deployer, who is a user with the right to change only certain stacks. The client runs the
//! leader's own checks, so that a forbidden plan is refused before its first write.
//!
//! A deployer does not see the whole swarm. These checks assume that an invisible object belongs to the stack. The
//! leader makes the final decision.

use std::collections::BTreeSet;
use std::time::Duration;

use super::node::{Location, Warnings};
use super::plan::{DeployPlan, Existing};
use super::step::{Operation, Step};
use super::storage::DIRECTORY_LABEL;
use super::{NAMESPACE_LABEL, Stack};
use skep_base::types::object::{Mount, MountKind, Runtime, Service, ServiceSpec};
use skep_base::types::user::User;
use skep_base::types::workload::https::route;
use skep_base::types::{Code, Kind, ObjectId, Status};
use skep_manager::users::fields::{self, Denial, Inventory, Labels};
use skep_transport::client::{Client, ClientError};

/// Removes the registry logins from the specs that a deployer is about to write, and adds a warning.
///
/// A login is not an error, because CI jobs pass `--with-registry-auth` out of habit. A deployed service keeps its
/// stored login anyway.
pub(super) fn drop_logins(user: &User, stack: &mut Stack, warnings: &mut Warnings) {
    for spec in stack.specs_mut() {
        let Runtime::Container(container) = &mut spec.task.runtime else { continue };
        let login = std::mem::take(&mut container.registry_auth);
        if !login.0.is_empty() {
            warnings.push(format!(
                "--with-registry-auth has no effect for the deployer {}: a service keeps the login that an admin has given it",
                user.name
            ));
        }
    }
}

/// Gives each route of a preview the login and the `tls=front` that its host is granted with.
pub(super) fn inherit_options(user: &User, stack: &mut Stack) {
    if user.pattern_for(&stack.name).is_none() {
        return;
    }
    for spec in stack.specs_mut() {
        let labels = &mut spec.annotations.labels;
        for declared in route::of(labels) {
            if let Some(options) = user.options_for(&declared.host)
                && let Some(text) = labels.get_mut(&route::key(&declared.name))
            {
                *text = options.add_to(text);
            }
        }
    }
}

/// Adds a hint to a "not found" error if `user` is a deployer. The object might exist, but be hidden from that user.
pub(super) fn explain_missing(user: Option<&User>, status: Status) -> Status {
    let Some(user) = user else { return status };
    if status.code != Code::NotFound {
        return status;
    }
    let mut hint = format!("the deployer {} sees only what its stacks have", user.name);
    if !user.stacks.is_empty() {
        hint += "; to use another's, let an admin deploy this once";
    }
    if !user.stack_patterns.is_empty() {
        hint += "; a preview needs its own, so replace `external` in a second Compose file";
    }
    status.with_hint(hint)
}

/// Checks that `user` may take each step of a deploy. See [`check_steps`].
pub(super) fn check(user: &User, stack: &Stack, existing: &Existing, plan: &mut DeployPlan) -> Result<(), Denial> {
    check_steps(user, &stack.name, Some(stack), existing, plan)
}

/// Reports a denial to a manager, so that it appears in the audit log. Returns the denial as an error.
pub(super) fn report(client: &mut Client, stack: &str, denial: Denial, timeout: Duration) -> ClientError {
    client.report_denial(stack, denial.key, timeout);
    ClientError::Refused(denial.status)
}

/// Checks that `user` is allowed to take each step of `plan`.
///
/// The function also changes `plan`: an updated service with bind mounts keeps its deployed directory label. See
/// `keep_directory`.
///
/// `files` is the stack as its files declare it, so that an error can name a file and a line. It is `None` for a
/// rollback.
pub(super) fn check_steps(
    user: &User,
    stack: &str,
    files: Option<&Stack>,
    existing: &Existing,
    plan: &mut DeployPlan,
) -> Result<(), Denial> {
    for step in &mut plan.steps {
        if let Some(old) = deployed_spec(existing, step)
            && let Operation::UpdateService(new) = &mut step.operation
        {
            keep_directory(old, &mut new.spec);
        }
    }

    // The leader decides whether the pattern covers the stack.
    let is_preview = user.pattern_for(stack).is_some();
    let mut user = user.clone();
    if is_preview {
        user.stacks.insert(stack.to_owned());
    }

    let stack_labels = [(NAMESPACE_LABEL.to_owned(), stack.to_owned())].into();
    let visible = VisibleSwarm { stack, is_preview, existing, steps: &plan.steps, stack_labels };
    for step in &plan.steps {
        check_step(&visible, &user, files, step)?;
    }
    Ok(())
}

/// Checks that `user` is allowed to take one step. `files` serves to name a file and a line in the error.
fn check_step(visible: &VisibleSwarm<'_>, user: &User, files: Option<&Stack>, step: &Step) -> Result<(), Denial> {
    match &step.operation {
        Operation::CreateService(new) | Operation::UpdateService(new) => {
            let old = deployed_spec(visible.existing, step);
            if let Err(mut denial) = fields::check_service(visible, user, old, &new.spec) {
                denial.status = explain_checkout(files, old, &new.spec, denial.status);
                return Err(located(denial, Some(&new.location)));
            }
        }
        Operation::CreateNetwork(spec) => {
            let location = files.and_then(|stack| network_location(stack, step));
            fields::check_network(visible, user, spec).map_err(|denial| located(denial, location))?;
        }
        Operation::CreateData(spec) => {
            let location = files.and_then(|stack| data_location(stack, step));
            fields::check_data(visible, user, step.kind, None, &spec.annotations)
                .map_err(|denial| located(denial, location))?;
        }
        Operation::Remove => {
            if let Some(spec) = deployed_spec(visible.existing, step) {
                fields::check_removal(visible, user, spec)?;
            }
        }
        Operation::Keep | Operation::Relabel { .. } | Operation::OfLeader(_) => {}
    }
    Ok(())
}

/// Returns where the files declare the network that `step` creates.
fn network_location<'a>(stack: &'a Stack, step: &Step) -> Option<&'a Location> {
    let network = stack.networks.iter().find(|network| network.name == step.name)?;
    Some(&network.location)
}

/// Returns where the files declare the secret or config that `step` creates.
fn data_location<'a>(stack: &'a Stack, step: &Step) -> Option<&'a Location> {
    let data = stack.data.iter().find(|data| data.kind == step.kind && data.name == step.name)?;
    Some(&data.location)
}

/// Returns the spec of the deployed service that `step` is about, if there is one.
fn deployed_spec<'a>(existing: &'a Existing, step: &Step) -> Option<&'a ServiceSpec> {
    existing.services.iter().find(|service| Some(service.id) == step.id).map(|service| &service.spec)
}

/// Improves the hint of a denial if the project was checked out into a new directory.
///
/// A mount of code such as `./src:/app:ro` then has a new absolute source. Asking an admin to deploy would not help,
/// because the next CI run uses yet another directory.
fn explain_checkout(files: Option<&Stack>, old: Option<&ServiceSpec>, new: &ServiceSpec, status: Status) -> Status {
    let Some(stack) = files else { return status };
    let Some(old_container) = old.and_then(|spec| spec.task.container()) else { return status };
    let Some(new_container) = new.task.container() else { return status };
    for mount in &new_container.mounts {
        // A mount holds code if it is read-only, or if it is the project's whole directory.
        let holds_code = mount.read_only || stack.directory.as_ref() == Some(&mount.source);
        let is_relative_in_file = stack.relative_sources.contains(&mount.source);
        if !holds_code || !is_relative_in_file {
            continue;
        }

        let has_other_source = |deployed: &&Mount| deployed.target == mount.target && deployed.source != mount.source;
        let Some(deployed) = old_container.mounts.iter().find(has_other_source) else { continue };
        let is_deployed_from_path = deployed.source.starts_with('/');
        if is_deployed_from_path {
            return status.with_hint(format!(
                "the mount at {} follows the checkout; write its deployed source {} in the file",
                mount.target, deployed.source
            ));
        }
    }
    status
}

/// Copies the directory label from `old` to `new`, if `old` has bind mounts. The label names the project's directory.
///
/// Backups save the bind mounts below the project's directory. So the label must stay the same, even though each CI
/// run deploys from another directory.
fn keep_directory(old: &ServiceSpec, new: &mut ServiceSpec) {
    let Some(old_container) = old.task.container() else { return };
    let has_bind_mount = old_container.mounts.iter().any(|mount| matches!(mount.kind, MountKind::Bind(_)));
    if !has_bind_mount {
        return;
    }
    new.annotations.labels.remove(DIRECTORY_LABEL);
    if let Some(stored) = old.annotations.labels.get(DIRECTORY_LABEL) {
        new.annotations.labels.insert(DIRECTORY_LABEL.to_owned(), stored.clone());
    }
}

/// Prefixes the message of a denial with the file and line in `location`, if there is one.
fn located(mut denial: Denial, location: Option<&Location>) -> Denial {
    if let Some(location) = location {
        denial.status.message = format!("{location}: {}", denial.status.message);
    }
    denial
}

/// The objects that the client can see in the swarm, plus the secrets and configs that the plan will create.
struct VisibleSwarm<'a> {
    stack: &'a str,
    is_preview: bool,
    existing: &'a Existing,
    steps: &'a [Step],
    /// The label that names the stack. An object that the client cannot see is assumed to have this label.
    stack_labels: Labels,
}

impl Inventory for VisibleSwarm<'_> {
    fn all_services(&self) -> Vec<&Service> {
        self.existing.services.iter().collect()
    }

    fn object(&self, kind: Kind, id: ObjectId, name: &str) -> Option<(&str, &Labels)> {
        // The id 0 stands for an object that the plan creates. Such an object is found by its name.
        let is_sought_by_name = id == ObjectId(0);
        let is_sought = |other_kind: Kind, other_id: ObjectId, other_name: &str| {
            if other_kind != kind {
                return false;
            }
            if is_sought_by_name { other_name.eq_ignore_ascii_case(name) } else { other_id == id }
        };
        for network in &self.existing.networks {
            let annotations = &network.spec.annotations;
            if is_sought(Kind::Network, network.id, &annotations.name) {
                return Some((&annotations.name, &annotations.labels));
            }
        }
        for data in &self.existing.data {
            if is_sought(data.kind, data.id, &data.annotations.name) {
                return Some((&data.annotations.name, &data.annotations.labels));
            }
        }
        for step in self.steps {
            if let Operation::CreateData(spec) = &step.operation
                && is_sought(step.kind, ObjectId(0), &spec.annotations.name)
            {
                return Some((&spec.annotations.name, &spec.annotations.labels));
            }
        }
        // The client cannot see the object, so the object is assumed to belong to the stack.
        Some(("", &self.stack_labels))
    }

    fn is_preview(&self, _stack: &str) -> bool {
        self.is_preview
    }

    /// Assumes that only this stack has claimed the volume. The leader makes the final decision.
    fn claimants(&self, _source: &str) -> BTreeSet<String> {
        BTreeSet::from([self.stack.to_owned()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::tests::load;
    use skep_base::types::user::UserRole;

    /// Plans `after` as a deployer, from another directory than that in which an admin has deployed `before`.
    fn plan(before: &str, after: &str) -> Result<DeployPlan, Status> {
        let planned = |text: &str, directory: &str, existing: &Existing| {
            let stack = Stack { directory: Some(directory.to_owned()), ..load(&[text]).unwrap().0 };
            (DeployPlan::new(&stack, existing, true, &mut Warnings::default()).unwrap(), stack)
        };
        let (first, _) = planned(before, "/srv/app", &Existing::default());
        let specs = first.steps.iter().filter_map(Step::created).cloned();
        let services =
            specs.zip(1..).map(|(spec, id)| Service { id: ObjectId(id), spec, ..Service::default() }).collect();
        let existing = Existing { services, ..Existing::default() };
        let (mut plan, stack) = planned(after, "/builds/7", &existing);
        check(&User::for_test("ci", UserRole::Deployer, &["s"]), &stack, &existing, &mut plan)?;
        Ok(plan)
    }

    #[test]
    fn only_a_preview_inherits_the_options_of_its_host() {
        let user = User {
            stack_patterns: ["pr-*".to_owned()].into(),
            host_options: [("*.a.test".to_owned(), "tls=front".to_owned())].into(),
            ..User::for_test("ci", UserRole::Deployer, &["shop"])
        };
        let file = "services: {a: {image: nginx, deploy: {labels: {skep.route: 'x.a.test:80'}}}}";
        for (name, expected) in [("pr-1", "host=x.a.test,port=80,tls=front"), ("shop", "x.a.test:80")] {
            let mut stack = Stack { name: name.to_owned(), ..load(&[file]).unwrap().0 };
            inherit_options(&user, &mut stack);
            assert_eq!(stack.services[0].spec.annotations.labels[route::LABEL], expected);
        }
    }

    #[test]
    fn a_refusal_names_the_line_and_what_the_plan_creates_is_the_stacks_own() {
        let before = "services:\n  a: {image: nginx, ports: ['80:80']}\n";
        let refusal = |after: &str| plan(before, after).err().map(|status| (status.code, status.message));
        let denied = |message: &str| Some((Code::PermissionDenied, message.to_owned()));
        let more = "  b: {image: redis, secrets: [k], volumes: ['d:/d']}\nsecrets: {k: {file: key}}\nvolumes: {d: }";
        assert_eq!(refusal(&format!("{before}{more}")), None);
        assert_eq!(
            refusal(&format!("{before}  b: {{image: redis, cap_add: [NET_ADMIN]}}")),
            denied("1, line 3: b: cap_add: the deployer ci may not add the capability CAP_NET_ADMIN to service s_b")
        );
        assert_eq!(
            refusal("services: {b: {image: redis}}"),
            denied("ports: the deployer ci may not remove service s_a, which has the port 80:80/tcp")
        );
    }

    #[test]
    fn a_service_with_a_bind_mount_keeps_the_directory_of_the_admins_deploy() {
        let file = |tag: u8| format!("services: {{a: {{image: 'nginx:{tag}', volumes: ['/srv/app/data:/d']}}}}");
        let plan = plan(&file(1), &file(2)).unwrap();
        let Operation::UpdateService(new) = &plan.steps.last().unwrap().operation else { panic!("it is an update") };
        assert_eq!(new.spec.annotations.labels[DIRECTORY_LABEL], "/srv/app");
    }
}
