//! What runs the node's containers, and what it lacks.

use super::{Facts, Found, manager, ok, warn};
use skep_base::types::workload::wording::reports::{BUILTIN, is_of_builtin};

pub(super) fn engine(facts: &Facts) -> Vec<Found> {
    let machine = &facts.dir.containers;
    match &facts.dir.engine {
        _ if manager(facts).is_none() && facts.worker.is_none() => Vec::new(),
        None if !machine.lacks_engine && machine.has_runtime => {
            ok("this node runs no containers; for them, start its Docker or Podman, or give it `--containers builtin`")
        }
        None if !machine.lacks_engine => Vec::new(),
        None if !machine.has_runtime && facts.placement.expects_containers => warn(
            "this node runs no containers, because it has neither crun nor runc, and no Docker or Podman",
            "`skep install --install-packages` adds crun; for a node without containers, give it `--containers none`",
        ),
        None if !machine.has_runtime => {
            ok("this node runs no containers; for them, install crun or runc, and restart skep")
        }
        None if machine.has_old_defaults => ok("this node runs no containers; `--containers builtin` turns them on"),
        None => ok("this node runs no containers; unless a flag turns them off, a restart of skep turns them on"),
        Some(Ok(state)) if is_of_builtin(state) => builtin(facts),
        Some(Ok(engine)) => ok(engine.clone()),
        Some(Err(reason)) => warn(
            format!("this node cannot start containers, and gets no new ones: {reason}"),
            match is_of_builtin(reason) {
                true => "skep notices by itself when a package has been installed",
                false => {
                    "start Docker or Podman, or name its socket with `skep run --engine-socket`; skep keeps trying"
                }
            },
        ),
    }
}

pub(super) fn memory(facts: &Facts) -> Vec<Found> {
    if !facts.dir.lacks_memory_controller || manager(facts).is_none() && facts.worker.is_none() {
        return Vec::new();
    }
    warn(
        "the kernel's memory controller is off, so no task's memory limit is enforced",
        "add `cgroup_enable=memory` to the kernel's command line (on a Raspberry Pi: /boot/firmware/cmdline.txt), remove \
         any `cgroup_disable=memory` from it, and reboot",
    )
}

fn builtin(facts: &Facts) -> Vec<Found> {
    let machine = &facts.dir.containers;
    let init = if machine.lacks_init { "; `--init` needs the package catatonit or tini" } else { "" };
    let mut found = ok(format!("{BUILTIN}, without an engine{init}"));
    for flaw in &machine.runtime_flaws {
        let text = format!("{} is older than {}, which fixes {}", flaw.runtime, flaw.fixed_in, flaw.advisory);
        found.extend(warn(text, "install a newer crun or runc, unless your distribution has added that fix"));
    }
    if machine.lacks_apparmor_parser {
        found.extend(warn("containers run without an AppArmor profile", "install the package apparmor"));
    }
    if machine.lacks_filters {
        found.extend(warn("containers have no filters on their links, so a flush of the firewall interrupts their isolation",
"install the kernel modules sch_ingress and cls_bpf, and replace the tasks with `skep service update --force`"));
    }
    if machine.enforces_selinux {
        let hint = "for SELinux to confine them, install Podman or Docker, and use `--containers engine`";
        found.extend(warn("built-in containers get no SELinux label", hint));
    }
    found
}
