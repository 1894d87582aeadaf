//! Classifies each field of a service's spec as free (a deployer may change it) or restricted (only an admin may).
//!
//! Every struct is destructured in full, so a new field does not compile until it is classified.
//! A field that is bound to `_` is free.

use std::fmt::Debug;

use super::names::ForeignNames;
use super::{Inventory, certificates, labels, stack_of, volumes};
use crate::volumes::mounts;
use skep_base::types::labels::VOLUMES;
use skep_base::types::object::*;
use skep_base::types::workload::archive;
use skep_base::types::workload::docker_socket::clean;
use skep_base::types::workload::https::{mounted, route};
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_base::types::workload::volumes::paths::has_parent_step;
use skep_base::types::workload::volumes::{DIRECTORY_LABEL, system};
use skep_base::types::{Kind, ObjectId};

/// A setting in a spec that only an admin may write, such as one published port or one bind mount.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Restricted {
    /// The setting's key in a Compose file, such as `ports`.
    pub key: &'static str,
    /// How a refusal names the setting, such as `the port 8080:80`.
    pub description: String,
    /// The setting's value, used only to detect a change. It is never shown, because it may contain a password.
    value: String,
    /// Why this setting needs an admin although similar settings do not. It is `None` if no explanation is needed.
    pub why: Option<Reason>,
    /// Whether the setting gives a task access to its node.
    pub reaches_node: bool,
    /// Whether a deployer may give this setting to a new service if another service of the same stack already has it.
    pub is_copyable: bool,
    /// The key of the service's label, if the setting is one. Otherwise it is empty.
    pub label: String,
}

/// Why a setting needs an admin. A reason has a variant if it has a hint of its own.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Reason {
    #[error("its host is a wildcard, or is not among the user's hosts")]
    OutsideGrant,
    #[error("forward-auth= and tls=front are an admin's options")]
    UngrantedOption,
    #[error("{0}")]
    Other(&'static str),
}

impl From<&'static str> for Reason {
    fn from(why: &'static str) -> Self {
        Self::Other(why)
    }
}

impl Restricted {
    pub fn new(key: &'static str, description: impl Into<String>) -> Self {
        Self { key, description: description.into(), ..Self::default() }
    }

    /// Sets the value that a deployer must leave unchanged. A refusal does not show the value.
    pub fn with(self, value: impl Debug) -> Self {
        Self { value: format!("{value:?}"), ..self }
    }

    pub fn because(self, why: impl Into<Reason>) -> Self {
        Self { why: Some(why.into()), ..self }
    }

    /// Marks the setting as one that gives a task access to its node.
    fn on_node(self) -> Self {
        Self { reaches_node: true, ..self }
    }
}

/// Returns the settings in a spec that only an admin may write. A refusal names the first one that has changed.
pub(super) fn of(swarm: &dyn Inventory, spec: &ServiceSpec) -> Vec<Restricted> {
    let ServiceSpec { annotations, task, networks: deprecated, endpoint, mode: _, update: _, rollback: _ } = spec;
    // A deployer may set `indices`, because the leader discards what a client sends in it.
    let Annotations { labels, name: _, indices: _ } = annotations;
    let TaskSpec {
        runtime,
        resources,
        placement,
        log_driver,
        networks,
        resource_references,
        restart: _,
        force_update: _,
    } = task;

    let mut classifier = Classifier::new(swarm, annotations);
    classifier.service_labels();
    if let Some(endpoint) = endpoint {
        classifier.endpoint(endpoint);
    }
    // The deprecated list of networks in the service's spec counts only if the task's spec has no networks.
    let attachments = if networks.is_empty() { deprecated } else { networks };
    for attachment in attachments {
        classifier.network(attachment);
    }
    if let Some(resources) = resources {
        classifier.resources(resources);
    }
    if let Some(driver) = log_driver {
        classifier.log_driver(driver);
    }
    for reference in resource_references {
        classifier.add(Restricted::new("resources", "a reference").with(reference));
    }
    match runtime {
        Runtime::Container(container) => classifier.container(container),
        Runtime::Generic { .. } | Runtime::Attachment { .. } => {
            classifier.add(Restricted::new("runtime", "a runtime other than containers").with(runtime).on_node());
        }
    }
    // Classify the placement after the mounts.
    // `--compose` adds a constraint for a bind mount, and a refusal should name the mount and not that constraint.
    if let Some(placement) = placement {
        classifier.placement(placement);
    }
    if classifier.reads_labels {
        let setting = Restricted::new("labels", "the labels").with(labels);
        classifier.add(setting.because("a template in a field that an admin has set may read them"));
    }
    classifier.settings
}

/// Returns the admin-only settings among a spec's constraints, secrets and configs. No other kind of setting can have
/// [`Restricted::is_copyable`].
///
/// A caller that needs only the copyable settings should call this function instead of [`of`]. That function also
/// checks the mounts, and the check of one mount may read every service of the swarm.
pub(super) fn of_placement_and_files(swarm: &dyn Inventory, spec: &ServiceSpec) -> Vec<Restricted> {
    let mut classifier = Classifier::new(swarm, &spec.annotations);
    if let Some(placement) = &spec.task.placement {
        classifier.placement(placement);
    }
    if let Some(container) = spec.task.container() {
        classifier.files(&container.secrets, &container.configs);
    }
    classifier.settings
}

/// Collects the settings of one spec that only an admin may write. Most methods handle the field with their name.
struct Classifier<'a> {
    swarm: &'a dyn Inventory,
    service: &'a Annotations,
    stack: &'a str,
    /// Whether the service is on a network that does not belong to its stack.
    shares_network: bool,
    /// The DNS names that other stacks rely on. There is one item for each of the service's networks that its own stack
    /// owns and another stack has joined.
    foreign_names: Vec<ForeignNames>,
    /// Whether an admin-only setting contains a template that may read the service's labels.
    reads_labels: bool,
    settings: Vec<Restricted>,
}

impl<'a> Classifier<'a> {
    fn new(swarm: &'a dyn Inventory, service: &'a Annotations) -> Self {
        let stack = stack_of(&service.labels).unwrap_or_default();
        Self {
            swarm,
            service,
            stack,
            shares_network: false,
            foreign_names: Vec::new(),
            reads_labels: false,
            settings: Vec::new(),
        }
    }

    fn add(&mut self, setting: Restricted) {
        self.settings.push(setting);
    }

    /// Restricts each label of the service that a deployer may not set.
    fn service_labels(&mut self) {
        let service_labels = &self.service.labels;
        for (key, text) in service_labels {
            if labels::is_free_on_service(key) {
                continue;
            }
            let data = if route::name_in(key).is_some() { route::syntax::data(text) } else { Vec::new() };
            let mut setting = if data.is_empty() {
                labels::restricted(key, text.trim())
            } else {
                // Compare a route by the identities of its secret and its config, and not by their names. A deployer can
                // then switch the route to another version of them.
                let mut without_names = text.clone();
                let mut identities = Vec::new();
                for (kind, name) in data {
                    identities.push(self.identity(kind, ObjectId(0), &name));
                    without_names = route::syntax::with_data(&without_names, kind, "_");
                }
                labels::restricted(key, "").with((without_names, identities))
            };
            setting.label.clone_from(key);
            setting.reaches_node = labels::reaches_node(key, service_labels);
            self.add(setting);
        }
    }

    /// Restricts every published port.
    fn endpoint(&mut self, endpoint: &EndpointSpec) {
        let EndpointSpec { ports, mode: _ } = endpoint;
        for PortConfig { protocol, target_port, published_port, publish_mode, name: _ } in ports {
            let protocol = format!("{protocol:?}").to_lowercase();
            let mode = if *publish_mode == PublishMode::Host { " in host mode" } else { "" };
            self.add(Restricted::new("ports", format!("the port {published_port}:{target_port}/{protocol}{mode}")));
        }
    }

    /// Restricts the admin-only parts of the service's attachment to one network.
    fn network(&mut self, attachment: &NetworkAttachmentConfig) {
        let NetworkAttachmentConfig { target, aliases, addresses, driver_options } = attachment;
        if *target == HOST_NETWORK_ID {
            self.add(Restricted::new("networks", "the network host").on_node());
            return;
        }

        let network = self.swarm.object(Kind::Network, *target, "");
        // Messages name an unknown network by its id.
        let name = network.map_or_else(|| target.to_string(), |(name, _)| name.to_owned());
        let is_own = network.is_some_and(|(_, labels)| stack_of(labels) == Some(self.stack));
        if !is_own {
            // Only an admin may attach the service to a network outside its stack.
            self.shares_network = true;
            let setting = Restricted::new("networks", format!("the network {name}")).with((target, aliases));
            self.add(setting.because("it is not the stack's own, and aliases count there"));
        } else if let Some(foreign_names) = ForeignNames::of(self.swarm, self.stack, *target) {
            // The network is the stack's own, but services of other stacks have joined it. Those services may rely on
            // certain DNS names. Only an admin may give this service such a name, as its name or as an alias.
            for alias in aliases.iter().chain([&self.service.name]) {
                if foreign_names.may_include(alias) {
                    let setting = Restricted::new("networks", format!("the name {alias:.80} on the network {name}"));
                    self.add(setting.with(alias).because(USED_BY_OTHER_STACK));
                }
            }
            self.foreign_names.push(foreign_names);
        }

        if !addresses.is_empty() || !driver_options.is_empty() {
            let setting = Restricted::new("driver_opts", format!("the options for the network {name}"));
            self.add(setting.with((addresses, driver_options)));
        }
    }

    fn placement(&mut self, placement: &Placement) {
        let Placement { constraints, preferences: _, platforms: _, max_replicas: _ } = placement;
        for text in constraints {
            let setting = Restricted::new(CONSTRAINTS, format!("the constraint {text:.120}")).with(text);
            self.add(Restricted { is_copyable: true, ..setting });
        }
    }

    /// Only an admin may reserve generic resources. A deployer may set CPU and memory, because skep has no quotas.
    fn resources(&mut self, resources: &ResourceRequirements) {
        let ResourceRequirements { limits, reservations, swap_bytes: _, memory_swappiness: _ } = resources;
        // This line restricts nothing. It makes a new field of the limits fail to compile until it is classified.
        let ResourceLimits { nano_cpus: _, memory_bytes: _, pids: _ } = limits.unwrap_or_default();
        let Some(ResourceReservations { generic, nano_cpus: _, memory_bytes: _ }) = reservations else { return };
        for resource in generic {
            let (GenericResource::Discrete { kind, .. } | GenericResource::Named { kind, .. }) = resource;
            self.add(Restricted::new("generic_resources", format!("the resource {kind:.80}")).with(resource));
        }
    }

    /// Restricts the log drivers outside `LOG_DRIVERS`, and the options outside `LOG_OPTIONS`.
    /// They need an admin, because an engine runs a log driver on the host.
    fn log_driver(&mut self, driver: &Driver) {
        let Driver { name, options } = driver;
        if !LOG_DRIVERS.contains(&name.as_str()) {
            self.add(Restricted::new("logging", format!("the log driver {name:.80}")).with(driver));
        } else if let Some(option) = options.keys().find(|key| !LOG_OPTIONS.contains(&key.as_str())) {
            self.add(Restricted::new("logging", format!("the log option {option:.80}")).with(driver));
        }
    }

    fn container(&mut self, container: &ContainerSpec) {
        let ContainerSpec {
            labels: own_labels,
            hostname,
            privileges,
            mounts,
            secrets,
            configs,
            dns,
            sysctls,
            capability_add,
            oom_score_adj,
            // `confinement` restricts these three fields if the service's tasks have access to their node.
            user: _,
            groups: _,
            capability_drop: _,
            // The module `images` checks the image and its login.
            image: _,
            registry_auth: _,
            command: _,
            args: _,
            env: _,
            dir: _,
            init: _,
            tty: _,
            open_stdin: _,
            read_only: _,
            stop_signal: _,
            stop_grace_period_ms: _,
            hosts: _,
            healthcheck: _,
            isolation: _,
            pids_limit: _,
            ulimits: _,
        } = container;

        if container.is_host() {
            self.add(Restricted::new("image", "the image host").on_node());
        }
        self.settings.extend(labels::of_object(own_labels, self.stack));
        for mount in mounts {
            self.mount(mount);
        }
        self.storage_labels(container);
        self.files(secrets, configs);
        if mounted::is_mounted(&self.service.labels) {
            // The module `certificates` restricts these fields, so a label must not change what they expand to.
            for text in container.command.iter().chain(&container.args).chain(&container.env) {
                self.note_templates(text);
            }
        }
        if let Some(dns) = dns {
            self.dns(dns);
        }
        self.hostname(hostname);
        if *oom_score_adj < 0 {
            self.add(Restricted::new("oom_score_adj", format!("the score {oom_score_adj}")));
        }
        for (name, value) in sysctls.iter().filter(|(name, _)| !SYSCTLS.contains(&name.as_str())) {
            self.add(Restricted::new("sysctls", format!("the sysctl {name:.80}")).with(value));
        }
        for name in capability_add.iter().filter(|name| !is_default_capability(name)) {
            self.add(Restricted::new("cap_add", format!("the capability {name:.40}")).on_node());
        }
        if let Some(privileges) = privileges {
            self.privileges(privileges);
        }
        if self.settings.iter().any(|setting| setting.reaches_node) {
            self.confinement(container);
        }
    }

    /// Restricts the container's host name if tasks of another stack could resolve it, and mistake it for another host.
    fn hostname(&mut self, hostname: &str) {
        if hostname.is_empty() {
            return;
        }
        let why = if self.shares_network {
            "it is a name on a network that is not the stack's own"
        } else if self.foreign_names.iter().any(|names| names.may_include(hostname)) {
            USED_BY_OTHER_STACK
        } else {
            return;
        };
        self.add(Restricted::new("hostname", format!("the host name {hostname:.80}")).with(hostname).because(why));
        self.note_templates(hostname);
    }

    /// Restricts the fields that confine a task, such as its user and its capabilities.
    ///
    /// It is called if an admin has given the task access to its node. These fields limit what the task can do there.
    fn confinement(&mut self, container: &ContainerSpec) {
        let ContainerSpec { user, groups, capability_add, capability_drop, privileges, sysctls, .. } = container;
        let no_new_privileges = privileges.as_ref().is_some_and(|privileges| privileges.no_new_privileges);
        for setting in [
            Restricted::new("user", "the user").with(user),
            Restricted::new("group_add", "the groups").with(groups),
            Restricted::new("cap_drop", "the capabilities").with((capability_add, capability_drop)),
            Restricted::new("security_opt", "no-new-privileges").with(no_new_privileges),
            Restricted::new("sysctls", "the sysctls").with(sysctls),
        ] {
            self.add(setting.because("the service reaches its node"));
        }
        self.note_templates(user);
    }

    fn privileges(&mut self, privileges: &Privileges) {
        // `confinement` restricts `no_new_privileges` if the service's tasks have access to their node.
        let Privileges { credential_spec, selinux, seccomp, apparmor, no_new_privileges: _ } = privileges;
        if credential_spec.is_some() {
            self.add(Restricted::new("credential_spec", "a credential spec").with(credential_spec).on_node());
        }
        if selinux.as_ref().is_some_and(|context| *context != SelinuxContext::default()) {
            self.add(Restricted::new("security_opt", "SELinux options").with(selinux).on_node());
        }
        if !matches!(seccomp, None | Some(Seccomp::Default)) {
            self.add(Restricted::new("security_opt", "a seccomp option").with(seccomp).on_node());
        }
        if !matches!(apparmor, None | Some(Apparmor::Default)) {
            self.add(Restricted::new("security_opt", "an AppArmor option").with(apparmor).on_node());
        }
    }

    fn dns(&mut self, dns: &DnsConfig) {
        let DnsConfig { nameservers, search, options } = dns;
        // Only an admin may set a name server, because the node may connect to that server from the node's own network.
        for server in nameservers {
            self.add(Restricted::new("dns", format!("the server {server:.80}")));
        }
        // Refuse control characters too. A line break would add a line to `resolv.conf`, which could name a server.
        for value in search.iter().chain(options) {
            if value.contains(char::is_control) {
                self.add(Restricted::new("dns", "a value with a control character").with(value));
            }
        }
    }

    /// Restricts a mount if its kind, its source, its options or its target need an admin.
    fn mount(&mut self, mount: &Mount) {
        let Mount { kind, source, target, read_only: _, consistency: _ } = mount;
        let setting = match self.restriction_by_kind(mount) {
            Some(setting) => setting,
            None if has_reserved_target(mount) => mount_setting("mount", mount).because(RESERVED).on_node(),
            None => return,
        };
        self.add(setting);

        // The mount needs an admin. If its templates read labels, a deployer must not change the labels either.
        self.note_templates(source);
        self.note_templates(target);
        if let MountKind::Volume(volume) = kind {
            let driver_options = volume.driver.iter().flat_map(|driver| driver.options.values());
            for text in volume.labels.values().chain(driver_options) {
                self.note_templates(text);
            }
        }
    }

    /// Describes the mount if its kind, source or options need an admin. Returns `None` if a deployer may set them.
    fn restriction_by_kind(&self, mount: &Mount) -> Option<Restricted> {
        match &mount.kind {
            MountKind::Bind(_) if is_time_zone(mount) => Some(mount_setting("bind mount", mount)),
            MountKind::Bind(_) => Some(mount_setting("bind mount", mount).on_node()),
            MountKind::Npipe | MountKind::Cluster => Some(mount_setting("mount", mount).on_node()),
            MountKind::Tmpfs(TmpfsOptions { options, size_bytes: _, mode: _ }) => {
                if are_plain_options(options) {
                    return None;
                }
                Some(Restricted::new("tmpfs", format!("the options of {:.120}", mount.target)).with(mount).on_node())
            }
            MountKind::Volume(VolumeOptions { labels, driver, no_copy: _, subpath: _ }) => {
                if driver.as_ref().is_some_and(|driver| !mounts::is_plain(driver)) {
                    Some(mount_setting("volume", mount).because("it has a driver or driver_opts").on_node())
                } else if !mount.source.is_empty() && !self.is_own(mount) {
                    Some(mount_setting("volume", mount).because(volumes::NOT_OWN))
                } else if certificates::has_volume(self.swarm, &self.service.name, &volumes::name(self.service, mount))
                {
                    Some(mount_setting("volume", mount).because("a service with a certificate has it too"))
                } else if !labels::of_object(labels, self.stack).is_empty() {
                    Some(mount_setting("volume", mount).because("others trust its labels"))
                } else {
                    None
                }
            }
        }
    }

    /// Returns whether the mounted volume belongs to the service's stack.
    fn is_own(&self, volume: &Mount) -> bool {
        mounts::stack(self.service, volume) == Some(self.stack)
            && volumes::is_own(self.swarm, self.stack, &volumes::name(self.service, volume))
    }

    /// Restricts two labels if they affect storage that is not the stack's own.
    ///
    /// `VOLUMES` is restricted if it pins another owner's volume. `DIRECTORY_LABEL` is restricted if a bind mount is
    /// below the directory that it names.
    fn storage_labels(&mut self, container: &ContainerSpec) {
        let labels = &self.service.labels;
        if VOLUMES.of(labels) && !container.local_volumes().all(|volume| self.is_own(volume)) {
            self.add(labels::restricted(VOLUMES.key, "").because("it pins a volume that is not the stack's own"));
        }

        let Some(directory) = labels.get(DIRECTORY_LABEL) else { return };
        for mount in &container.mounts {
            if matches!(mount.kind, MountKind::Bind(_)) && std::path::Path::new(&mount.source).starts_with(directory) {
                let setting = labels::restricted(DIRECTORY_LABEL, &mount.source);
                self.add(setting.because("backups save the bind mounts below that directory"));
            }
        }
    }

    fn files(&mut self, secrets: &[SecretReference], configs: &[ConfigReference]) {
        for SecretReference { secret_id, secret_name, target } in secrets {
            self.file(Kind::Secret, *secret_id, secret_name, target.as_ref());
        }
        for ConfigReference { config_id, config_name, target } in configs {
            self.file(Kind::Config, *config_id, config_name, target.as_ref());
        }
    }

    /// Classifies one secret or config of the service: who owns it, and the path and mode of its file in the task.
    fn file(&mut self, kind: Kind, id: ObjectId, name: &str, target: Option<&FileTarget>) {
        let key = if kind == Kind::Secret { "secrets" } else { "configs" };
        let (original, stack) = self.identity(kind, id, name);
        if stack.as_deref() != Some(self.stack) {
            let setting = Restricted::new(key, format!("the {kind} {original:.80}")).with(stack);
            self.add(Restricted { is_copyable: true, ..setting.because("it is not one of the stack's own") });
        }

        let Some(FileTarget { name: path, mode, uid: _, gid: _ }) = target else { return };
        // A secret can hold one part of a directory tree. Its target is then the directory and a part number, and only
        // the directory is checked.
        let path = archive::split_target(path).map_or(path.as_str(), |(directory, _)| directory);
        let full_path = if kind == Kind::Secret && !path.starts_with('/') {
            format!("/run/secrets/{path}")
        } else {
            path.to_owned()
        };
        if is_reserved(&full_path) {
            self.add(Restricted::new(key, format!("a {kind} at {path:.120}")).because(RESERVED).on_node());
        }
        // Restrict modes above 0777. The files of a process task are on the node, where such a mode could create a
        // setuid-root program.
        if *mode > 0o777 {
            self.add(Restricted::new(key, format!("the mode {mode:o} for {path:.120}")).on_node());
        }
    }

    /// Looks up a secret or config, and returns its [`super::identity`]. An unknown one belongs to no stack.
    fn identity(&self, kind: Kind, id: ObjectId, name: &str) -> (String, Option<String>) {
        match self.swarm.object(kind, id, name) {
            Some((name, labels)) => super::identity(name, labels),
            None => (name.to_lowercase(), None),
        }
    }

    /// Sets `reads_labels` if `text` has a template that may read the service's labels.
    /// `text` is from an admin-only field.
    ///
    /// Only a template that consists of one of [`FIXED_FIELDS`] is known not to read labels.
    fn note_templates(&mut self, text: &str) {
        for template in text.split("{{").skip(1) {
            let is_fixed = template.split_once("}}").is_some_and(|(field, _)| FIXED_FIELDS.contains(&field.trim()));
            if !is_fixed {
                self.reads_labels = true;
            }
        }
    }
}

/// Describes a mount as a setting that only an admin may write, such as `the volume data:/srv`.
fn mount_setting(noun: &str, mount: &Mount) -> Restricted {
    Restricted::new("volumes", format!("the {noun} {:.120}:{:.120}", mount.source, mount.target)).with(mount)
}

/// Returns whether a bind mount only lets the task read the node's time zone. That gives no access to the node.
fn is_time_zone(mount: &Mount) -> bool {
    let source = std::path::Path::new(&mount.source);
    let is_plain = !mount.source.contains("{{") && !mount.target.contains("{{") && !has_parent_step(source);
    let is_of_zones = TIME_ZONE_PATHS.iter().any(|path| source.starts_with(path));
    mount.read_only && is_plain && is_of_zones && !has_reserved_target(mount)
}

const TIME_ZONE_PATHS: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo"];

pub(super) fn has_reserved_target(mount: &Mount) -> bool {
    mount.target.contains("{{") || is_reserved(&mount.target)
}

/// Returns whether a path in a container is in `/dev`, `/proc` or `/sys`.
fn is_reserved(target: &str) -> bool {
    system::is_reserved(&clean(&format!("/{target}")))
}

fn is_default_capability(name: &str) -> bool {
    CAPABILITIES.contains(&name.to_ascii_uppercase().trim_start_matches("CAP_"))
}

/// Returns whether each word in the options of a tmpfs is a number or is in `TMPFS_OPTIONS`.
///
/// Other options could turn the tmpfs into another kind of mount. `options` is JSON, or a list with commas.
fn are_plain_options(options: &str) -> bool {
    let mut words = options.split(['[', ']', '"', ',', '=']).filter(|word| !word.is_empty());
    words.all(|word| word.starts_with(|c: char| c.is_ascii_digit()) || TMPFS_OPTIONS.contains(&word))
}

/// The [`Restricted::key`] of a constraint.
pub(super) const CONSTRAINTS: &str = "constraints";
const USED_BY_OTHER_STACK: &str = "another stack has joined the network, and may mean something else by that name";
const RESERVED: &str = "its target is a template, or in /dev, /proc or /sys";
/// The template fields whose values a deployer cannot change through labels.
const FIXED_FIELDS: [&str; 7] =
    [".Task.Slot", ".Task.ID", ".Task.Name", ".Service.Name", ".Service.ID", ".Node.ID", ".Node.Hostname"];
const TMPFS_OPTIONS: [&str; 12] =
    ["null", "exec", "noexec", "nosuid", "nodev", "noatime", "ro", "rw", "size", "mode", "uid", "gid"];
const LOG_DRIVERS: [&str; 4] = ["", "json-file", "local", "none"];
const LOG_OPTIONS: [&str; 8] = ["max-size", "max-file", "compress", "tag", "labels", "env", "mode", "max-buffer-size"];
/// The sysctls that a deployer may set. Each affects only the container's own network namespace.
const SYSCTLS: [&str; 10] = [
    "net.core.somaxconn",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_syncookies",
    "net.ipv6.conf.all.disable_ipv6",
];
/// The capabilities that a container has by default (Docker's `oci/caps/defaults.go`).
///
/// A deployer may add these, because Compose files often drop all capabilities and then add some of these again.
const CAPABILITIES: [&str; 14] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
