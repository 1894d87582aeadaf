//! Applies the flags with a single value. A flag that was not given leaves its field alone.

use super::flags::{ContainerFlags, HealthFlags, ProcessFlags, SchedulingFlags, SettingFlags};
use super::{container_of, edit, edit_access, invalid};
use skep_base::types::object::{
    ContainerSpec, Driver, EndpointSpec, HealthConfig, Placement, ResourceLimits, ResourceRequirements,
    ResourceReservations, RestartPolicy, ServiceMode, ServiceSpec, UpdateConfig,
};
use skep_deploy::command::exit::Failure;
use skep_deploy::images::credentials;

impl SettingFlags {
    pub(super) fn apply(&self, spec: &mut ServiceSpec) -> Result<(), Failure> {
        self.scheduling.apply_to_mode(&mut spec.mode)?;
        self.scheduling.apply(spec);
        self.apply_policies(spec);
        self.process.apply(container_of(spec)?);
        self.health.apply(&mut container_of(spec)?.healthcheck);
        self.container.apply(spec)
    }

    fn apply_policies(&self, spec: &mut ServiceSpec) {
        let Self { restart, update, rollback, .. } = self;
        edit(&mut spec.task.restart, RestartPolicy::default(), |policy| {
            set(&mut policy.condition, &restart.restart_condition);
            set(&mut policy.delay_ms, &restart.restart_delay);
            set(&mut policy.max_attempts, &restart.restart_max_attempts);
            set(&mut policy.window_ms, &restart.restart_window);
        });
        let defaults = UpdateConfig { parallelism: 1, monitor_ms: Some(5000), ..UpdateConfig::default() };
        edit(&mut spec.update, defaults, |config| {
            set(&mut config.parallelism, &update.update_parallelism);
            set(&mut config.delay_ms, &update.update_delay);
            set(&mut config.failure_action, &update.update_failure_action);
            set(&mut config.max_failure_ratio, &update.update_max_failure_ratio);
            set(&mut config.order, &update.update_order);
            config.monitor_ms = update.update_monitor.or(config.monitor_ms);
        });
        edit(&mut spec.rollback, defaults, |config| {
            set(&mut config.parallelism, &rollback.rollback_parallelism);
            set(&mut config.delay_ms, &rollback.rollback_delay);
            set(&mut config.failure_action, &rollback.rollback_failure_action);
            set(&mut config.max_failure_ratio, &rollback.rollback_max_failure_ratio);
            set(&mut config.order, &rollback.rollback_order);
            config.monitor_ms = rollback.rollback_monitor.or(config.monitor_ms);
        });
    }
}

impl SchedulingFlags {
    fn apply_to_mode(&self, mode: &mut ServiceMode) -> Result<(), Failure> {
        let misplaced = |flag: &str, name: &str, hint: &str| {
            Err(invalid(format!("{flag} does not apply to a service of mode {name}")).with_hint(hint))
        };
        match mode {
            ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
                // A job that ran all its tasks at once goes on doing so, unless `--max-concurrent` is given too.
                if max_concurrent == total_completions {
                    set(max_concurrent, &self.replicas);
                }
                set(max_concurrent, &self.max_concurrent);
                set(total_completions, &self.replicas);
            }
            _ if self.max_concurrent.is_some() => {
                return misplaced("--max-concurrent", mode.name(), "it needs --mode replicated-job");
            }
            ServiceMode::Replicated { replicas } => set(replicas, &self.replicas),
            _ if self.replicas.is_some() => {
                return misplaced(
                    "--replicas",
                    mode.name(),
                    "it has one task on each node; choose them with constraints",
                );
            }
            ServiceMode::Global | ServiceMode::GlobalJob => {}
        }
        Ok(())
    }

    fn apply(&self, spec: &mut ServiceSpec) {
        edit(&mut spec.task.placement, Placement::default(), |placement| {
            set(&mut placement.max_replicas, &self.replicas_max_per_node);
        });
        edit(&mut spec.task.resources, ResourceRequirements::default(), |resources| {
            edit(&mut resources.limits, ResourceLimits::default(), |limits| {
                set(&mut limits.nano_cpus, &self.limit_cpu);
                set(&mut limits.memory_bytes, &self.limit_memory);
                // In a spec, 0 means no limit. The flag also accepts -1 for that, as Docker does.
                set(&mut limits.pids, &self.limit_pids.map(|pids| if pids == -1 { 0 } else { pids }));
            });
            edit(&mut resources.reservations, ResourceReservations::default(), |reservations| {
                set(&mut reservations.nano_cpus, &self.reserve_cpu);
                set(&mut reservations.memory_bytes, &self.reserve_memory);
            });
        });
    }
}

impl ProcessFlags {
    fn apply(&self, container: &mut ContainerSpec) {
        set(&mut container.command, &self.entrypoint.clone().map(|words| words.0));
        set(&mut container.user, &self.user);
        set(&mut container.dir, &self.workdir);
        set(&mut container.stop_signal, &self.stop_signal);
        set(&mut container.oom_score_adj, &self.oom_score_adj);
        container.stop_grace_period_ms = self.stop_grace_period.or(container.stop_grace_period_ms);
    }
}

impl HealthFlags {
    fn apply(&self, check: &mut Option<HealthConfig>) {
        if self.no_healthcheck {
            *check = Some(HealthConfig { test: vec!["NONE".to_owned()], ..HealthConfig::default() });
            return;
        }
        edit(check, HealthConfig::default(), |check| {
            match self.health_cmd.as_deref() {
                Some("") => check.test.clear(),
                Some(command) => check.test = vec!["CMD-SHELL".to_owned(), command.to_owned()],
                None => {}
            }
            set(&mut check.interval_ms, &self.health_interval);
            set(&mut check.timeout_ms, &self.health_timeout);
            set(&mut check.retries, &self.health_retries);
            set(&mut check.start_period_ms, &self.health_start_period);
            set(&mut check.start_interval_ms, &self.health_start_interval);
        });
    }
}

impl ContainerFlags {
    fn apply(&self, spec: &mut ServiceSpec) -> Result<(), Failure> {
        edit(&mut spec.endpoint, EndpointSpec::default(), |endpoint| set(&mut endpoint.mode, &self.endpoint_mode));
        if let Some(name) = &self.log_driver {
            spec.task.log_driver = (!name.is_empty()).then(|| Driver { name: name.clone(), ..Driver::default() });
        }
        if !self.log_opt.is_empty() {
            // If no driver is set, one without a name is added. It stands for the default driver of the node's
            // executor.
            spec.task.log_driver.get_or_insert_default().options.extend(self.log_opt.iter().cloned());
        }
        edit_access(spec, |access| {
            set(&mut access.is_privileged, &self.privileged);
            set(&mut access.shm_bytes, &self.shm_size.map(|bytes| bytes.try_into().ok().filter(|bytes| *bytes > 0)));
        });
        let container = container_of(spec)?;
        set(&mut container.hostname, &self.hostname);
        set(&mut container.tty, &self.tty);
        set(&mut container.read_only, &self.read_only);
        set(&mut container.isolation, &self.isolation);
        container.init = self.init.or(container.init);
        if self.credential_spec.is_some() {
            container.privileges.get_or_insert_default().credential_spec.clone_from(&self.credential_spec);
        }
        if self.with_registry_auth && !container.is_host() {
            container.registry_auth = credentials::for_image(&container.image)?;
        }
        Ok(())
    }
}

/// Sets `field` to the value of `flag`, if the flag was given.
fn set<T: Clone>(field: &mut T, flag: &Option<T>) {
    if let Some(value) = flag {
        field.clone_from(value);
    }
}
