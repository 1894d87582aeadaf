//! Decides what a deployer may put into a spec.
//!
//! Each setting in a service's spec is either *free* or [`Restricted`]. A deployer may change a free setting. Only an
//! admin may add, change or remove a restricted setting. So a deployer's spec must have exactly the same restricted
//! settings as the spec that it replaces.
//!
//! There are two reasons to forbid even the removal. First, many restricted settings protect something: a constraint,
//! the address of a port, a route with `auth=`, or a read-only mount over a writable one. Second, a rollback would have
//! to add the setting again. With this rule, a deployer can undo each of its deploys, and a rollback never brings back
//! a setting that an admin has removed.
//!
//! Only the leader checks specs, although the nodes expand the templates in a spec later. That is safe, because a
//! deployer cannot influence what a restricted setting expands to:
//!
//! - A free mount may use only the slot and the service's name as templates.
//! - If a template in a restricted setting may read labels, all labels of the service become restricted.
//! - The template of a secret or config reads only the task's own files and variables, so it stays free.
//!
//! The nodes do not repeat the check. They would need to know the owner of each volume.
//!
//! | file | decides |
//! |---|---|
//! | `restricted.rs` | which fields of a spec are restricted; a new field does not compile without a decision |
//! | `labels.rs` | which labels are restricted; a new label under `skep.` is restricted until it is listed as free |
//! | `granted.rs` | which restricted settings a grant of hosts or a preview makes free |
//! | `logins.rs` | which services and routes would let a deployer decide who gets into a site |
//! | `names.rs` | which names are restricted on a stack's own network that another stack has joined |
//! | `volumes.rs` | which volumes belong to a stack |
//! | `certificates.rs` | what a deployer may not do to a service that mounts a certificate |
//! | `entering.rs` | which access to its node keeps a deployer out of a task |
//! | `images.rs` | which images and registry logins a deployer may use |
//!
//! Not here: which stack owns the object that a request names (`scope`), and whether a spec is valid (`control`).

pub mod certificates;
pub mod entering;
mod granted;
mod images;
mod labels;
mod logins;
mod names;
mod restricted;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use self::restricted::{Reason, Restricted};
use crate::{previews, records};
use skep_base::types::object::{Annotations, Driver, NetworkSpec, Service, ServiceSpec};
use skep_base::types::user::{User, UserRole};
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::network::MTU_OPTION;
use skep_base::types::workload::volumes::{Claim, PLACE_PREFIX, STACK_LABEL};
use skep_base::types::workload::{host_ports, tunnel};
use skep_base::types::{Code, Kind, ObjectId, Status};
use skep_consensus::store::State;

pub type Labels = BTreeMap<String, String>;

/// The refusal of one setting in a spec.
#[derive(Debug)]
pub struct Denial {
    /// The setting's key in a Compose file, such as `ports`.
    /// The audit log may record this key. It must not record the message in `status`, which quotes the spec's values.
    pub key: &'static str,
    pub status: Status,
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Self {
        denial.status
    }
}

/// What the checks know about the swarm.
///
/// The leader implements all methods from its store. A client implements only some. Its other methods return the empty
/// defaults, so the checks that depend on them are left to the leader.
pub trait Inventory {
    fn all_services(&self) -> Vec<&Service> {
        Vec::new()
    }

    /// Returns the name and the labels of a secret, config or network. It looks up `id`, or `name` if `id` is 0.
    fn object(&self, _kind: Kind, _id: ObjectId, _name: &str) -> Option<(&str, &Labels)> {
        None
    }

    /// Returns whether an image with this name has been pushed to the swarm.
    fn is_pushed(&self, _image: &str) -> bool {
        false
    }

    /// Returns whether the stack was created through a deployer's pattern.
    fn is_preview(&self, _stack: &str) -> bool {
        false
    }

    /// Returns the stacks that have claimed the volume `source`. If `source` is a template, all matching volumes count.
    fn claimants(&self, _source: &str) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn defaults(&self) -> ServiceDefaults {
        ServiceDefaults::default()
    }
}

/// Checks that `user` may create the service `new`, or replace `old` with it.
pub fn check_service(
    swarm: &dyn Inventory,
    user: &User,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
) -> Result<(), Denial> {
    let old_annotations = old.map(|spec| &spec.annotations);
    let Some(deployer) = Deployer::of(swarm, user, Kind::Service, old_annotations, &new.annotations)? else {
        // The user is an admin.
        return Ok(());
    };

    // Check the spec as it will be stored, which is with the swarm's defaults.
    let mut new = new.clone();
    crate::defaults::complete(&swarm.defaults(), old, &mut new);
    if let Some(old) = old {
        // With other ports the write is refused, and the refusal should name the port rather than the swarm's label for it.
        if has_same_ports(old, &new) {
            crate::exposure::complete(Some(old), &mut new);
        }
        let old_settings = granted::restricted_settings(&deployer, old);
        let new_settings = granted::restricted_settings(&deployer, &new);
        deployer.check_unchanged(&old_settings, &new_settings)?;
    } else {
        // A new service may have no admin-only settings, except those that it copies from a service of its stack.
        deployer.check_unchanged(&[], &deployer.unshared_settings(&new))?;
    }
    granted::check_inherited(&deployer, old, &new)?;
    logins::check(&deployer, old, &new)?;
    images::check(&deployer, &new)
}

fn has_same_ports(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let ports = |spec: &ServiceSpec| -> BTreeSet<_> {
        host_ports::of(spec).into_iter().map(|host_port| (host_port.port, host_port.addresses)).collect()
    };
    ports(old) == ports(new)
}

/// Checks that `user` may remove a service of its stack.
///
/// A deployer may not remove a service with settings that only an admin may write. It could not restore those settings
/// afterwards. It could also get rid of them, by creating the service again without them.
pub fn check_removal(swarm: &dyn Inventory, user: &User, spec: &ServiceSpec) -> Result<(), Denial> {
    let Some(deployer) = Deployer::of(swarm, user, Kind::Service, Some(&spec.annotations), &spec.annotations)? else {
        // The user is an admin.
        return Ok(());
    };
    let mut settings = deployer.unshared_settings(spec);
    if deployer.is_preview {
        // A preview must stay removable after an admin has changed the deployer's hosts.
        settings.retain(|setting| !granted::is_plain_route(&deployer, spec, setting));
    }
    let Some(Restricted { key, description, .. }) = settings.first() else { return Ok(()) };
    let message = format!("the deployer {} may not remove {}, which has {description}", user.name, deployer.object);
    Err(denied(key, &message, "an admin has given it that, so an admin removes it; a deployer can stop it"))
}

/// Checks that `user` may create a network.
pub fn check_network(swarm: &dyn Inventory, user: &User, spec: &NetworkSpec) -> Result<(), Denial> {
    // A deployer may set `attachable`. Compose's networks have it, and it affects only the stack's own network.
    let NetworkSpec { annotations, driver, ipam, ingress, config_from, attachable: _, internal: _, ipv6: _ } = spec;
    let Some(deployer) = Deployer::of(swarm, user, Kind::Network, None, annotations)? else { return Ok(()) };

    let mut settings = labels::of_object(&annotations.labels, deployer.stack);
    // A deployer may name any driver, because `control` refuses the drivers that skep does not support.
    if let Some(Driver { name: _, options }) = driver {
        for key in options.keys() {
            if ![MTU_OPTION, tunnel::OPTION].contains(&key.as_str()) {
                settings.push(Restricted::new("driver_opts", format!("the option {key:.80}")));
            }
        }
    }
    for config in ipam.iter().flat_map(|ipam| &ipam.configs) {
        if !config.subnet.is_empty() {
            settings.push(Restricted::new("ipam", format!("the subnet {:.80}", config.subnet)));
        }
    }
    if *ingress {
        settings.push(Restricted::new("ingress", "the role of the ingress network"));
    }
    if !config_from.is_empty() {
        settings.push(Restricted::new("config-from", "a configuration network"));
    }
    // A new network has no old settings, so this refuses the first of `settings`, if there is one.
    deployer.check_unchanged(&[], &settings)
}

/// Checks that `user` may create or update a secret or config.
///
/// `new` holds its name and labels. `old` holds its stored name and labels, and is `None` for a new object.
pub fn check_data(
    swarm: &dyn Inventory,
    user: &User,
    kind: Kind,
    old: Option<&Annotations>,
    new: &Annotations,
) -> Result<(), Denial> {
    let Some(deployer) = Deployer::of(swarm, user, kind, old, new)? else { return Ok(()) };
    let old_labels = old.map(|old| deployer.restricted_data_labels(kind, &old.labels)).unwrap_or_default();
    let new_labels = deployer.restricted_data_labels(kind, &new.labels);
    deployer.check_unchanged(&old_labels, &new_labels)
}

/// Returns the pair that identifies a secret or config across its versions: its original name and its stack.
/// The name is in lower case.
pub fn identity(name: &str, labels: &Labels) -> (String, Option<String>) {
    let original = labels.get(labels::VERSION_OF).map_or(name, String::as_str);
    (original.to_lowercase(), stack_of(labels).map(str::to_owned))
}

/// Returns whether the volume with this name belongs to one of the user's stacks.
pub fn owns_volume(swarm: &dyn Inventory, user: &User, name: &str) -> bool {
    user.stacks.iter().any(|stack| volumes::is_own(swarm, stack, name))
}

/// Returns whether the volume with this name belongs to the stack.
pub fn is_volume_of(swarm: &dyn Inventory, stack: &str, name: &str) -> bool {
    !name.contains("{{") && volumes::is_own(swarm, stack, name)
}

/// Describes the settings of a spec that give its tasks access to their node, such as `the bind mount /srv:/data`.
pub fn reaches_node(spec: &ServiceSpec) -> Vec<String> {
    struct EmptySwarm;
    impl Inventory for EmptySwarm {}

    let settings = restricted::of(&EmptySwarm, spec);
    settings.into_iter().filter(|setting| setting.reaches_node).map(|setting| setting.description).collect()
}

impl Inventory for State {
    fn all_services(&self) -> Vec<&Service> {
        self.services().collect()
    }

    fn object(&self, kind: Kind, id: ObjectId, name: &str) -> Option<(&str, &Labels)> {
        let stored = if id == ObjectId(0) { self.by_name(kind, name) } else { self.get(kind, id) }?;
        Some((stored.object.name()?, stored.object.labels()))
    }

    fn is_pushed(&self, image: &str) -> bool {
        crate::images::names::find(self, image).is_some()
    }

    fn is_preview(&self, stack: &str) -> bool {
        previews::is_preview(self, stack)
    }

    fn claimants(&self, source: &str) -> BTreeSet<String> {
        let mut stacks = BTreeSet::new();
        let has_template = source.contains("{{");
        if has_template {
            for claim in records::list::<Claim>(self) {
                if volumes::may_equal(source, claim.name.trim_start_matches(PLACE_PREFIX)) {
                    stacks.extend(claim.stack);
                }
            }
        } else if let Some(claim) = crate::volumes::history(self, source) {
            stacks.extend(claim.stack);
        }
        stacks
    }

    fn defaults(&self) -> ServiceDefaults {
        records::get(self, ServiceDefaults::KEY).unwrap_or_default()
    }
}

/// The context for checking one write by a deployer: who writes, to which object, and in which stack.
struct Deployer<'a> {
    swarm: &'a dyn Inventory,
    name: &'a str,
    /// The deployer's record, which has the hosts that an admin has granted.
    user: &'a User,
    stack: &'a str,
    is_preview: bool,
    /// The kind and the name of the object, such as `service shop_web`.
    object: String,
}

impl<'a> Deployer<'a> {
    /// Checks that `user` may write to the object's stack, and that a new object's name suits that stack.
    ///
    /// Returns `None` for an admin, who needs no further checks.
    fn of(
        swarm: &'a dyn Inventory,
        user: &'a User,
        kind: Kind,
        old: Option<&Annotations>,
        new: &'a Annotations,
    ) -> Result<Option<Self>, Denial> {
        let name = &user.name;
        let object = format!("{kind} {:.80}", new.name);
        match user.role {
            UserRole::Admin => return Ok(None),
            UserRole::Deployer => {}
            UserRole::Viewer => {
                let status = Status::new(Code::PermissionDenied, format!("the viewer {name} may not write {object}"));
                return Err(Denial { key: "", status: status.with_hint("ask an admin") });
            }
        }

        // The object must belong to one of the deployer's stacks, and must not move to another stack.
        let new_stack = stack_of(&new.labels);
        let changes_stack = old.is_some_and(|old| stack_of(&old.labels) != new_stack);
        let permitted_stack = match new_stack {
            Some(stack) if user.stacks.contains(stack) && !changes_stack => Some(stack),
            _ => None,
        };
        let Some(stack) = permitted_stack else {
            let stacks: Vec<&str> = user.stacks.union(&user.stack_patterns).map(String::as_str).collect();
            let stacks = stacks.join(", ");
            let message = format!("the deployer {name} may write {object} only as a part of its stacks ({stacks})");
            let hint = format!("a new object needs the label {STACK_LABEL}=STACK, and an object keeps that label");
            return Err(denied("labels", &message, &hint));
        };

        let is_preview = swarm.is_preview(stack);

        // The name of a new object must suit its stack.
        let has_new_name = old.is_none() && !is_version_of_own(swarm, stack, kind, new);
        if has_new_name && let Err(why) = check_name(swarm, stack, kind, &new.name) {
            let message = format!("the deployer {name} may not create {object}: {why}");
            let hint = if is_preview { "rename it".to_owned() } else { format!("rename it, or {ADMIN_HINT}") };
            return Err(denied("name", &message, &hint));
        }
        Ok(Some(Self { swarm, name, user, stack, is_preview, object }))
    }

    /// Returns the services of the stack that the deployer writes to.
    fn services(&self) -> impl Iterator<Item = &'a Service> + use<'a> {
        let stack = self.stack;
        let all = self.swarm.all_services().into_iter();
        all.filter(move |service| stack_of(&service.spec.annotations.labels) == Some(stack))
    }

    /// Returns the admin-only settings in `spec` that keep a deployer from creating or removing this service.
    ///
    /// A setting with [`Restricted::is_copyable`], such as a constraint, is left out if another service of the stack
    /// has it too.
    fn unshared_settings(&self, spec: &ServiceSpec) -> Vec<Restricted> {
        let mut settings = granted::restricted_settings(self, spec);
        // Skip the search of the stack's other services if it cannot change the result.
        if !settings.iter().any(|setting| setting.is_copyable) {
            return settings;
        }

        let mut settings_of_other_services = BTreeSet::new();
        for service in self.services() {
            if service.spec.annotations.name != spec.annotations.name {
                settings_of_other_services.extend(restricted::of_placement_and_files(self.swarm, &service.spec));
            }
        }
        let is_copied = |setting: &Restricted| setting.is_copyable && settings_of_other_services.contains(setting);
        settings.retain(|setting| !is_copied(setting));
        settings
    }

    /// Returns the labels of a secret or config that only an admin may set.
    fn restricted_data_labels(&self, kind: Kind, object_labels: &Labels) -> Vec<Restricted> {
        let mut settings = labels::of_object(object_labels, self.stack);
        let Some(original) = object_labels.get(labels::VERSION_OF) else { return settings };
        // A deployer may not declare this object a version of another stack's secret or config. That stack's services
        // may switch to the newest version.
        let is_foreign = match self.swarm.object(kind, ObjectId(0), original) {
            Some((_, original_labels)) => stack_of(original_labels) != Some(self.stack),
            // The original does not exist, so judge by its name.
            None => check_name(self.swarm, self.stack, kind, original).is_err(),
        };
        if is_foreign {
            settings.push(Restricted::new("labels", format!("the label {}={original:.80}", labels::VERSION_OF)));
        }
        settings
    }

    /// Refuses the write unless the old spec and the new spec have the same admin-only settings.
    fn check_unchanged(&self, old_settings: &[Restricted], new_settings: &[Restricted]) -> Result<(), Denial> {
        let old_set: BTreeSet<_> = old_settings.iter().collect();
        let new_set: BTreeSet<_> = new_settings.iter().collect();
        let first_added = new_settings.iter().find(|setting| !old_set.contains(setting));
        let removed_settings: Vec<_> = old_settings.iter().filter(|setting| !new_set.contains(setting)).collect();

        if let Some(added) = first_added {
            // A setting with a new value shows up as both added and removed, with the same description.
            let is_changed = removed_settings.iter().any(|removed| removed.description == added.description);
            let edit = if is_changed { Edit::Change } else { Edit::Add };
            return Err(self.refusal(edit, added));
        }
        if let Some(removed) = removed_settings.first() {
            return Err(self.refusal(Edit::Remove, removed));
        }
        Ok(())
    }

    fn refusal(&self, edit: Edit, setting: &Restricted) -> Denial {
        let Restricted { key, description, why, .. } = setting;
        let object = &self.object;
        let action = match edit {
            Edit::Add => format!("add {description} to {object}"),
            Edit::Change => format!("change {description} of {object}"),
            Edit::Remove => format!("remove {description} from {object}"),
        };
        let hint = if *why == Some(Reason::OutsideGrant) {
            format!(
                "`skep user ls` shows them, and an admin grants another with `skep user update {} --host-add`",
                self.name
            )
        } else if self.is_preview && *why == Some(Reason::UngrantedOption) {
            format!(
                "an admin gives them to all previews with `skep user update {} --host-add 'PATTERN,OPTIONS'`",
                self.name
            )
        } else if self.is_preview && *key == "image" {
            PREVIEW_IMAGE_HINT.to_owned()
        } else if self.is_preview {
            PREVIEW_HINT.to_owned()
        } else {
            ADMIN_HINT.to_owned()
        };
        let why = why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        denied(key, &format!("the deployer {} may not {action}{why}", self.name), &hint)
    }
}

/// What a write would do to a setting that only an admin may write.
#[derive(Clone, Copy)]
enum Edit {
    Add,
    Change,
    Remove,
}

/// Checks that the name of a new object begins with `STACK_`, and does not look like a name of another stack.
///
/// For example, the stack `shop` may not create `shop_db_data` if there is a stack `shop_db`. This only keeps the name
/// available for the other stack. A name does not prove who owns an object.
fn check_name(swarm: &dyn Inventory, stack: &str, kind: Kind, name: &str) -> Result<(), String> {
    // The secret for a mounted file is an exception. Its name begins with only the first 24 characters of the stack's
    // name, and ends in a hash that makes it unique.
    if kind == Kind::Secret && name.starts_with(&format!("{stack:.24}_")) && ends_in_hash(without_version(name)) {
        return Ok(());
    }
    if !name.starts_with(&format!("{stack}_")) {
        return Err(format!("the names of the stack begin with {stack}_"));
    }
    let name = name.to_lowercase();
    for service in swarm.all_services() {
        if let Some(other) = stack_of(&service.spec.annotations.labels)
            && other.len() > stack.len()
            && name.starts_with(&format!("{}_", other.to_lowercase()))
        {
            return Err("the names of another stack begin like that".to_owned());
        }
    }
    Ok(())
}

/// Returns whether the object is a new version of a secret or config that the stack already has.
///
/// A version's name is derived from the original's name, so it skips `check_name`.
/// That check could fail if a stack with a longer name has been created since the original.
fn is_version_of_own(swarm: &dyn Inventory, stack: &str, kind: Kind, new: &Annotations) -> bool {
    if ![Kind::Secret, Kind::Config].contains(&kind) {
        return false;
    }
    let Some(original) = new.labels.get(labels::VERSION_OF) else { return false };

    // The name must be the original's name with a suffix `.vN`. A long original name is cut short to make room for it.
    let stem = without_version(&new.name);
    let has_version_suffix = stem != new.name;
    let is_truncated = new.name.len() == MAX_DATA_NAME_BYTES && original.starts_with(stem);
    let is_named_after_original = has_version_suffix && (stem == original || is_truncated);
    if !is_named_after_original {
        return false;
    }

    // The original must exist, and belong to the stack.
    let Some((_, original_labels)) = swarm.object(kind, ObjectId(0), original) else { return false };
    stack_of(original_labels) == Some(stack)
}

/// Returns the name without a suffix such as `.v2`.
fn without_version(name: &str) -> &str {
    match name.rsplit_once(".v") {
        Some((stem, number)) if number.parse::<u32>().is_ok() => stem,
        _ => name,
    }
}

/// Returns whether the name ends in a hyphen and 12 hexadecimal digits.
fn ends_in_hash(name: &str) -> bool {
    let Some((_, hash)) = name.rsplit_once('-') else { return false };
    hash.len() == 12 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn stack_of(labels: &Labels) -> Option<&str> {
    labels.get(STACK_LABEL).map(String::as_str)
}

/// Returns the service's current spec, and then the spec that a rollback would bring back.
fn specs(service: &Service) -> impl Iterator<Item = &ServiceSpec> {
    std::iter::once(&service.spec).chain(service.previous_spec.as_deref())
}

fn denied(key: &'static str, message: &str, hint: &str) -> Denial {
    Denial { key, status: Status::new(Code::PermissionDenied, format!("{key}: {message}")).with_hint(hint) }
}

const ADMIN_HINT: &str = "let an admin deploy this once; a deployer then keeps it as it is";
const PREVIEW_HINT: &str = "a preview cannot have that; change it in a second Compose file, as with `ports: !reset []`";
const PREVIEW_IMAGE_HINT: &str =
    "give the service `build:`, or upload its image with `skep image push` as skep.alt/STACK/NAME";
/// The longest name of a secret or config.
const MAX_DATA_NAME_BYTES: usize = 64;
