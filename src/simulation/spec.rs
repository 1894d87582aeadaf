//! Specs for tests.

use skep_base::types::object::*;
use skep_base::types::workload::volumes::STACK_LABEL;

/// What a pretended process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Program {
    /// Runs until it is stopped, and then takes `stop_ms`.
    Serve {
        stop_ms: u64,
    },
    Exit {
        after_ms: u64,
        code: i32,
    },
    /// Cannot be started.
    Missing,
    /// Passes its health check after this time.
    Healthy {
        after_ms: u64,
    },
    /// Fails its health check after this time.
    Unhealthy {
        after_ms: u64,
    },
    /// Runs, fails its health check after this time, and takes a minute to stop.
    Degrades {
        after_ms: u64,
    },
    /// Fails its health check after this time without ever having passed it, and is left running.
    NeverHealthy {
        after_ms: u64,
    },
    /// Never ends its start period.
    Hang,
}

pub const SERVE: Program = Program::Serve { stop_ms: 20 };
pub const GIB: i64 = 1 << 30;

impl Program {
    pub fn of(task: &Task) -> Self {
        task.spec.container().map_or(SERVE, |container| serde_json::from_str(&container.args[0]).unwrap())
    }
}

#[derive(Clone, Debug)]
pub struct Spec(pub ServiceSpec);

impl Spec {
    pub fn new(name: &str, mode: ServiceMode) -> Self {
        let annotations = Annotations { name: name.to_owned(), ..Annotations::default() };
        Self(ServiceSpec { annotations, mode, ..ServiceSpec::default() }).runs(SERVE)
    }

    pub fn replicated(name: &str, replicas: u64) -> Self {
        Self::new(name, ServiceMode::Replicated { replicas })
    }

    pub fn job(name: &str, total_completions: u64, max_concurrent: u64) -> Self {
        Self::new(name, ServiceMode::ReplicatedJob { max_concurrent, total_completions })
            .runs(Program::Exit { after_ms: 300, code: 0 })
    }

    pub fn with(mut self, change: impl FnOnce(&mut ServiceSpec)) -> Self {
        change(&mut self.0);
        self
    }

    pub fn container(self, change: impl FnOnce(&mut ContainerSpec)) -> Self {
        self.with(|spec| match &mut spec.task.runtime {
            Runtime::Container(container) => change(container),
            other => panic!("{other:?}"),
        })
    }

    pub fn runs(self, program: Program) -> Self {
        let has_check = !matches!(program, Program::Serve { .. } | Program::Exit { .. } | Program::Missing);
        self.container(|container| {
            container.image = "host".to_owned();
            container.args = vec![serde_json::to_string(&program).unwrap()];
            container.healthcheck =
                has_check.then(|| HealthConfig { test: vec!["CMD".into(), "x".into()], ..Default::default() });
        })
    }

    /// Call it after [`Self::runs`].
    pub fn in_container(self) -> Self {
        self.container(|container| container.image = "busybox".to_owned())
    }

    pub fn network(self, target: skep_base::types::ObjectId) -> Self {
        self.with(|spec| spec.task.networks.push(NetworkAttachmentConfig { target, ..Default::default() }))
    }

    pub fn env(self, entry: &str) -> Self {
        self.container(|container| container.env.push(entry.to_owned()))
    }

    pub fn volume(self, name: &str) -> Self {
        let kind = MountKind::Volume(VolumeOptions::default());
        let source = name.to_owned();
        let target = format!("/{name}");
        let mount = Mount { kind, source, target, read_only: false, consistency: MountConsistency::Default };
        self.container(|container| container.mounts.push(mount))
    }

    /// Adds a pinned volume that the stack `shop` declares. Without its label the volume would be an external one.
    pub fn volume_of_shop(self, name: &str) -> Self {
        self.label("skep.volumes", "pin").volume(name).container(|container| {
            if let Some(Mount { kind: MountKind::Volume(options), .. }) = container.mounts.last_mut() {
                options.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
            }
        })
    }

    pub fn secret(self, name: &str) -> Self {
        let target = Some(FileTarget { name: "key".to_owned(), mode: 0o444, ..FileTarget::default() });
        let secret = SecretReference { secret_name: name.to_owned(), target, ..SecretReference::default() };
        self.container(|container| container.secrets = vec![secret])
    }

    pub fn label(self, key: &str, value: &str) -> Self {
        self.with(|spec| drop(spec.annotations.labels.insert(key.to_owned(), value.to_owned())))
    }

    pub fn placement(self, change: impl FnOnce(&mut Placement)) -> Self {
        self.with(|spec| change(spec.task.placement.get_or_insert_default()))
    }

    pub fn constraint(self, text: &str) -> Self {
        self.placement(|placement| placement.constraints.push(text.to_owned()))
    }

    pub fn reserve(self, change: impl FnOnce(&mut ResourceReservations)) -> Self {
        self.with(|spec| change(spec.task.resources.get_or_insert_default().reservations.get_or_insert_default()))
    }

    pub fn memory(self, bytes: i64) -> Self {
        self.reserve(|reserved| reserved.memory_bytes = bytes)
    }

    pub fn cpus(self, count: i64) -> Self {
        self.reserve(|reserved| reserved.nano_cpus = count * 1_000_000_000)
    }

    pub fn generic(self, kind: &str, value: i64) -> Self {
        self.reserve(|reserved| reserved.generic = vec![GenericResource::Discrete { kind: kind.to_owned(), value }])
    }

    pub fn restart(self, condition: RestartCondition, delay_ms: u64, max_attempts: u64) -> Self {
        self.with(|spec| spec.task.restart = Some(RestartPolicy { condition, delay_ms, max_attempts, window_ms: 0 }))
    }

    /// Rollbacks take the same order and parallelism.
    pub fn updates(self, order: UpdateOrder, parallelism: u64, failure_action: FailureAction) -> Self {
        let config =
            UpdateConfig { order, parallelism, failure_action, monitor_ms: Some(2000), ..UpdateConfig::default() };
        let rollback = UpdateConfig { failure_action: FailureAction::Pause, ..config };
        self.with(|spec| {
            spec.update = Some(config);
            spec.rollback = Some(rollback);
        })
    }

    pub fn publish(self, publish_mode: PublishMode, published_port: u32) -> Self {
        let port = PortConfig { target_port: 80, published_port, publish_mode, ..PortConfig::default() };
        self.with(|spec| spec.endpoint.get_or_insert_default().ports.push(port))
    }
}
