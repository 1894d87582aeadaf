//! `ContainerSpec`.

use super::error::{ApiError, Result};
use super::json::{Base64, Empty, Millis, Word, model, words};
use super::mount::Mount;
use super::{Labels, convert_all, parse_id};
use skep_base::types::object::{self as stored, Apparmor, Isolation, Sensitive};

model! {
    struct ContainerSpec {
        "Image" image: String,
        "Labels" labels: Labels,
        "Command" command: Vec<String>,
        "Args" args: Vec<String>,
        "Hostname" hostname: String,
        "Env" env: Vec<String>,
        "Dir" dir: String,
        "User" user: String,
        "Groups" groups: Vec<String>,
        "Privileges" privileges: Option<Privileges>,
        "Init" init: Option<bool>,
        "StopSignal" stop_signal: String,
        "TTY" tty: bool,
        "OpenStdin" open_stdin: bool,
        "ReadOnly" read_only: bool,
        "Mounts" mounts: Vec<Mount>,
        "StopGracePeriod" stop_grace_period: Option<Millis>,
        "Healthcheck" healthcheck: Option<Healthcheck>,
        "Hosts" hosts: Vec<String>,
        "DNSConfig" dns: Option<DnsConfig>,
        "Secrets" secrets: Vec<SecretReference>,
        "Configs" configs: Vec<ConfigReference>,
        "Isolation" isolation: Word<Isolation>,
        "Sysctls" sysctls: Labels,
        "CapabilityAdd" capability_add: Vec<String>,
        "CapabilityDrop" capability_drop: Vec<String>,
        "Ulimits" ulimits: Vec<Ulimit>,
        "OomScoreAdj" oom_score_adj: i64,
    }

    struct Privileges {
        "CredentialSpec" credential_spec: CredentialSpec,
        "SELinuxContext" selinux: Option<SelinuxContext>,
        "Seccomp" seccomp: Seccomp,
        "AppArmor" apparmor: AppArmor,
        "NoNewPrivileges" no_new_privileges: bool,
    }

    struct CredentialSpec {
        "Config" config: String,
        "File" file: String,
        "Registry" registry: String,
    }

    struct SelinuxContext {
        "Disable" disable: bool,
        "User" user: String,
        "Role" role: String,
        "Type" kind: String,
        "Level" level: String,
    }

    struct Seccomp {
        "Mode" mode: Word<SeccompMode>,
        "Profile" profile: Base64,
    }

    struct AppArmor {
        "Mode" mode: Word<Apparmor>,
    }

    struct Healthcheck {
        "Test" test: Vec<String>,
        "Interval" interval: Millis,
        "Timeout" timeout: Millis,
        "StartPeriod" start_period: Millis,
        "StartInterval" start_interval: Millis,
        "Retries" retries: u32,
    }

    struct DnsConfig {
        "Nameservers" nameservers: Vec<String>,
        "Search" search: Vec<String>,
        "Options" options: Vec<String>,
    }

    struct SecretReference {
        "File" file: Option<FileTarget>,
        "SecretID" id: String,
        "SecretName" name: String,
    }

    struct ConfigReference {
        "File" file: Option<FileTarget>,
        "Runtime" runtime: Option<Empty>,
        "ConfigID" id: String,
        "ConfigName" name: String,
    }

    struct FileTarget {
        "Name" name: String,
        "UID" uid: String,
        "GID" gid: String,
        "Mode" mode: u32,
    }

    struct Ulimit {
        "Name" name: String,
        "Hard" hard: Option<i64>,
        "Soft" soft: Option<i64>,
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum SeccompMode {
    Default,
    Unconfined,
    Custom,
}

words! {
    Isolation { "default" Default, "process" Process, "hyperv" Hyperv, }
    SeccompMode { "default" Default, "unconfined" Unconfined, "custom" Custom, }
    Apparmor { "default" Default, "disabled" Disabled, }
}

impl From<stored::ContainerSpec> for ContainerSpec {
    fn from(spec: stored::ContainerSpec) -> Self {
        let ulimit = |stored::Ulimit { name, hard, soft }| Ulimit { name, hard: Some(hard), soft: Some(soft) };
        Self {
            image: spec.image,
            labels: spec.labels,
            command: spec.command,
            args: spec.args,
            hostname: spec.hostname,
            env: spec.env,
            dir: spec.dir,
            user: spec.user,
            groups: spec.groups,
            privileges: spec.privileges.map(Privileges::from),
            init: spec.init,
            stop_signal: spec.stop_signal,
            tty: spec.tty,
            open_stdin: spec.open_stdin,
            read_only: spec.read_only,
            mounts: convert_all(spec.mounts),
            stop_grace_period: spec.stop_grace_period_ms.map(Millis),
            healthcheck: spec.healthcheck.map(Healthcheck::from),
            hosts: spec.hosts,
            dns: spec.dns.map(|it| DnsConfig { nameservers: it.nameservers, search: it.search, options: it.options }),
            secrets: convert_all(spec.secrets),
            configs: convert_all(spec.configs),
            isolation: spec.isolation.into(),
            sysctls: spec.sysctls,
            capability_add: spec.capability_add,
            capability_drop: spec.capability_drop,
            ulimits: spec.ulimits.into_iter().map(ulimit).collect(),
            oom_score_adj: spec.oom_score_adj,
        }
    }
}

impl ContainerSpec {
    pub fn into_stored(self) -> Result<stored::ContainerSpec> {
        let dns = |DnsConfig { nameservers, search, options }| stored::DnsConfig { nameservers, search, options };
        let ulimit =
            |it: Ulimit| stored::Ulimit { name: it.name, hard: it.hard.unwrap_or(0), soft: it.soft.unwrap_or(0) };
        Ok(stored::ContainerSpec {
            image: self.image,
            labels: self.labels,
            command: self.command,
            args: self.args,
            hostname: self.hostname,
            env: self.env,
            dir: self.dir,
            user: self.user,
            groups: self.groups,
            privileges: self.privileges.map(Privileges::into_stored).transpose()?,
            init: self.init,
            tty: self.tty,
            open_stdin: self.open_stdin,
            read_only: self.read_only,
            stop_signal: self.stop_signal,
            mounts: self.mounts.into_iter().map(Mount::into_stored).collect::<Result<_>>()?,
            stop_grace_period_ms: self.stop_grace_period.map(|period| period.0),
            registry_auth: Sensitive::default(),
            secrets: self.secrets.into_iter().map(SecretReference::into_stored).collect::<Result<_>>()?,
            configs: self.configs.into_iter().map(ConfigReference::into_stored).collect::<Result<_>>()?,
            hosts: self.hosts,
            dns: self.dns.map(dns),
            healthcheck: self.healthcheck.map(Healthcheck::into_stored),
            isolation: self.isolation.or_default(),
            // The API has this limit among the resources.
            pids_limit: 0,
            sysctls: self.sysctls,
            capability_add: self.capability_add,
            capability_drop: self.capability_drop,
            ulimits: self.ulimits.into_iter().map(ulimit).collect(),
            oom_score_adj: self.oom_score_adj,
        })
    }
}

impl From<stored::Privileges> for Privileges {
    fn from(privileges: stored::Privileges) -> Self {
        let none = CredentialSpec::default();
        let credential_spec = match privileges.credential_spec {
            None => none,
            Some(stored::CredentialSpec::Config(id)) => CredentialSpec { config: id.to_string(), ..none },
            Some(stored::CredentialSpec::File(file)) => CredentialSpec { file, ..none },
            Some(stored::CredentialSpec::Registry(registry)) => CredentialSpec { registry, ..none },
        };
        let (mode, profile) = match privileges.seccomp {
            None => (None, Vec::new()),
            Some(stored::Seccomp::Default) => (Some(SeccompMode::Default), Vec::new()),
            Some(stored::Seccomp::Unconfined) => (Some(SeccompMode::Unconfined), Vec::new()),
            Some(stored::Seccomp::Custom(profile)) => (Some(SeccompMode::Custom), profile),
        };
        let selinux = |stored::SelinuxContext { disable, user, role, kind, level }| SelinuxContext {
            disable,
            user,
            role,
            kind,
            level,
        };
        Self {
            credential_spec,
            selinux: privileges.selinux.map(selinux),
            seccomp: Seccomp { mode: Word(mode), profile: Base64(profile) },
            apparmor: AppArmor { mode: Word(privileges.apparmor) },
            no_new_privileges: privileges.no_new_privileges,
        }
    }
}

impl Privileges {
    fn into_stored(self) -> Result<stored::Privileges> {
        let CredentialSpec { config, file, registry } = self.credential_spec;
        let credential_spec = match (config.is_empty(), file.is_empty(), registry.is_empty()) {
            (true, true, true) => None,
            (false, true, true) => Some(stored::CredentialSpec::Config(parse_id("CredentialSpec.Config", &config)?)),
            (true, false, true) => Some(stored::CredentialSpec::File(file)),
            (true, true, false) => Some(stored::CredentialSpec::Registry(registry)),
            _ => return Err(ApiError::invalid("CredentialSpec: give only one of Config, File and Registry")),
        };
        let seccomp = match (self.seccomp.mode.0, self.seccomp.profile.0) {
            (Some(SeccompMode::Custom), profile) => Some(stored::Seccomp::Custom(profile)),
            (_, profile) if !profile.is_empty() => {
                return Err(ApiError::invalid("Seccomp: a Profile needs Mode custom"));
            }
            (Some(SeccompMode::Default), _) => Some(stored::Seccomp::Default),
            (Some(SeccompMode::Unconfined), _) => Some(stored::Seccomp::Unconfined),
            (None, _) => None,
        };
        let selinux = |SelinuxContext { disable, user, role, kind, level }| stored::SelinuxContext {
            disable,
            user,
            role,
            kind,
            level,
        };
        Ok(stored::Privileges {
            credential_spec,
            selinux: self.selinux.map(selinux),
            seccomp,
            apparmor: self.apparmor.mode.0,
            no_new_privileges: self.no_new_privileges,
        })
    }
}

impl From<stored::HealthConfig> for Healthcheck {
    fn from(check: stored::HealthConfig) -> Self {
        Self {
            test: check.test,
            interval: Millis(check.interval_ms),
            timeout: Millis(check.timeout_ms),
            start_period: Millis(check.start_period_ms),
            start_interval: Millis(check.start_interval_ms),
            retries: check.retries,
        }
    }
}

impl Healthcheck {
    fn into_stored(self) -> stored::HealthConfig {
        stored::HealthConfig {
            test: self.test,
            interval_ms: self.interval.0,
            timeout_ms: self.timeout.0,
            retries: self.retries,
            start_period_ms: self.start_period.0,
            start_interval_ms: self.start_interval.0,
        }
    }
}

impl From<stored::SecretReference> for SecretReference {
    fn from(it: stored::SecretReference) -> Self {
        Self { file: it.target.map(FileTarget::from), id: it.secret_id.to_string(), name: it.secret_name }
    }
}

impl SecretReference {
    fn into_stored(self) -> Result<stored::SecretReference> {
        let secret_id = parse_id("SecretID", &self.id)?;
        let target = self.file.map(FileTarget::into_stored);
        Ok(stored::SecretReference { secret_id, secret_name: self.name, target })
    }
}

impl From<stored::ConfigReference> for ConfigReference {
    fn from(it: stored::ConfigReference) -> Self {
        let runtime = it.target.is_none().then_some(Empty {});
        Self { file: it.target.map(FileTarget::from), runtime, id: it.config_id.to_string(), name: it.config_name }
    }
}

impl ConfigReference {
    fn into_stored(self) -> Result<stored::ConfigReference> {
        if self.file.is_some() == self.runtime.is_some() {
            return Err(ApiError::invalid(format!("Configs: give either File or Runtime for {:.80}", self.name)));
        }
        let config_id = parse_id("ConfigID", &self.id)?;
        let target = self.file.map(FileTarget::into_stored);
        Ok(stored::ConfigReference { config_id, config_name: self.name, target })
    }
}

impl From<stored::FileTarget> for FileTarget {
    fn from(stored::FileTarget { name, uid, gid, mode }: stored::FileTarget) -> Self {
        Self { name, uid, gid, mode }
    }
}

impl FileTarget {
    fn into_stored(self) -> stored::FileTarget {
        stored::FileTarget { name: self.name, uid: self.uid, gid: self.gid, mode: self.mode }
    }
}
