//! Decides which labels a deployer may set.

use super::Labels;
use super::restricted::Restricted;
use skep_base::types::labels::*;
use skep_base::types::workload::volumes::{DIRECTORY_LABEL, STACK_LABEL};

/// The label that marks a secret or config as a version of another one. Its value is the name of the original.
pub(super) const VERSION_OF: &str = "skep.stack.version-of";

/// Returns whether a deployer may set this label on a service.
///
/// This looks only at the key. `Classifier::storage_labels` may still refuse the directory label and [`VOLUMES`].
pub(super) fn is_free_on_service(key: &str) -> bool {
    !has_special_prefix(key)
        || [STACK_LABEL, DIRECTORY_LABEL, "com.docker.stack.image"].contains(&key)
        || FREE.iter().any(|label| label.has_key(key))
}

/// Returns whether a deployer may set this label in a preview, although it is an admin's elsewhere.
pub(super) fn is_free_in_preview(key: &str) -> bool {
    FREE_IN_PREVIEWS.iter().any(|label| label.has_key(key))
}

/// Returns whether the label `key` gives the service's tasks access to their node. `labels` are all its labels.
pub(super) fn reaches_node(key: &str, labels: &Labels) -> bool {
    (key == PRIVILEGED.key && PRIVILEGED.of(labels)) || key == DEVICES.key
}

/// Returns the labels that only an admin may set on a container, volume, network, secret or config of `stack`.
///
/// [`VERSION_OF`] is never returned, because `check_data` checks that label.
pub(super) fn of_object(labels: &Labels, stack: &str) -> Vec<Restricted> {
    let mut settings = Vec::new();
    for (key, text) in labels {
        let names_own_stack = key == STACK_LABEL && text == stack;
        let is_free = !has_special_prefix(key) || names_own_stack || key.starts_with("skep.stack.");
        if !is_free {
            settings.push(restricted(key, text));
        }
    }
    settings
}

/// Describes a label as a setting that only an admin may write.
pub(super) fn restricted(key: &str, text: &str) -> Restricted {
    // In a Compose file, the user writes keys such as `privileged` and not these labels.
    // A refusal must name those keys.
    let compose_keys = [
        (PRIVILEGED.key, "privileged"),
        (DEVICES.key, "devices"),
        (PORT_ADDRESSES.key, "ports"),
        (FIREWALL.key, "ports"),
        (VIRTUAL_IPS.key, "ipv4_address"),
    ];
    let compose_key = match compose_keys.into_iter().find(|(label, _)| *label == key) {
        Some((_, compose_key)) => compose_key,
        None => "labels",
    };
    Restricted::new(compose_key, format!("the label {key:.80}")).with((key, text))
}

/// Returns whether skep or a well-known program acts on this label for the whole swarm.
///
/// The comparison ignores case, because Traefik does.
fn has_special_prefix(key: &str) -> bool {
    let key = key.trim().to_ascii_lowercase();
    SPECIAL_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

/// The prefixes of the label keys that skep or a well-known program acts on.
const SPECIAL_PREFIXES: [&str; 10] = [
    "skep.",
    "com.docker.",
    "io.containers.",
    "io.podman.",
    "traefik.",
    "caddy",
    "prometheus",
    "swarm.cronjob.",
    "ofelia.",
    "com.centurylinklabs.",
];

/// The labels of skep that a deployer may set. They affect only the service's own tasks.
const FREE: &[&Label] = &[
    &ASKS_FOR_ROLLBACK,
    // The image decides this label anyway, and no value of it leaves data out of the backups.
    &BACKUP_DATABASE,
    &COMPOSE_NAME,
    &RUN_ONLY,
    &CONCURRENT_VOLUMES,
    &DEPENDS_ON,
    &DISCONNECT_WAIT,
    &DNS_SELF,
    &DNS_UNREADY,
    &DRAIN,
    &EXCLUSIVE,
    &FILES_OWNER,
    // These three can only restrict. The manager replaces a uid that a spec names.
    &FILTERS_TASK_PORTS,
    &PROCESS_USER,
    &SOCKET_RO,
    &INTERNAL,
    &JOB_TIMEOUT,
    &KEEPS_UNHEALTHY,
    &KEPT_IMAGE,
    &PINNED_BY_SWARM,
    &PROBE,
    &PROXY_PROTOCOL,
    &RUN_AT_CREATION,
    &SCHEDULE,
    &SECRET_ARCHIVES,
    &SHM_SIZE,
    &STOPPED,
    &UP,
    &TIME_ZONE,
    &UPDATE_DEADLINE,
    &VOLUMES,
];

/// The labels that are an admin's only because they decide about backups. A preview has no backups.
const FREE_IN_PREVIEWS: &[&Label] = &[
    &BACKUP,
    &BACKUP_DUMP,
    &BACKUP_DUMP_VOLUME,
    &BACKUP_EXCLUDE,
    &BACKUP_KEEP,
    &BACKUP_LOAD,
    &BACKUP_MAX_PAUSE,
    &BACKUP_PATHS,
    &BACKUP_SCHEDULE,
    &BACKUP_TEST,
    &DISPOSABLE_VOLUMES,
    &REPLICATED_VOLUMES,
];

#[cfg(test)]
mod tests {
    use super::*;

    const OF_ADMINS: &[&Label] = &[
        &BACKUP,
        &BACKUP_DUMP,
        &BACKUP_DUMP_VOLUME,
        &BACKUP_EXCLUDE,
        &BACKUP_KEEP,
        &BACKUP_LOAD,
        &BACKUP_MAX_PAUSE,
        &BACKUP_PATHS,
        &BACKUP_SCHEDULE,
        &BACKUP_TEST,
        // The label gives the tasks a private key.
        &CERTIFICATE,
        &DEVICES,
        // This label decides what a restore brings back.
        &REPLICATED_VOLUMES,
        // A volume with this label gets no backup.
        &DISPOSABLE_VOLUMES,
        &DOCKER_SOCKET,
        &FIREWALL,
        // Maps belong to no stack.
        &MAPS,
        &PORT_ADDRESSES,
        &PRIVILEGED,
        &ROUTE,
        &SHARED_PATHS,
        &VIRTUAL_IPS,
    ];

    #[test]
    fn each_label_is_listed_as_free_or_as_an_admins() {
        for label in ALL {
            let is_of_admins = OF_ADMINS.iter().any(|listed| listed.key == label.key);
            assert_ne!(is_free_on_service(label.key), is_of_admins, "list {} in FREE or in OF_ADMINS", label.key);
        }
    }
}
