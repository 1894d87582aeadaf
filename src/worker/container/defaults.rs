//! Completes the description of a container from its image, by Docker's rules. No I/O.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::executor::container::{Description, environment};
use crate::executor::health::HealthCheck;
use crate::executor::ignored::Ignored;
use crate::executor::spec::DEFAULT_PATH;
use skep_base::image::config::ImageConfig;
use skep_base::sys::order::Order as _;
use skep_base::types::ObjectId;
use skep_base::types::object::{ContainerSpec, Driver, Mount, MountKind};
use skep_base::types::workload::docker_socket::clean;
use skep_base::types::workload::process::{LOG_DRIVERS, Rotation};
use skep_base::types::workload::volumes::system::is_reserved;

/// `hostname` is the default one.
pub fn apply(
    mut own: Description,
    image: &ImageConfig,
    hostname: &str,
    ignored: &mut Ignored,
) -> io::Result<Description> {
    for (field, default) in [
        (&mut own.hostname, hostname),
        (&mut own.user, &image.user),
        (&mut own.dir, &image.working_dir),
        (&mut own.stop_signal, &image.stop_signal),
    ] {
        if field.is_empty() {
            default.clone_into(field);
        }
    }
    // The image's command is meant for the image's entrypoint.
    if own.entrypoint.is_empty() {
        own.entrypoint.clone_from(&image.entrypoint);
        if own.args.is_empty() {
            own.args.clone_from(&image.cmd);
        }
    }
    if own.entrypoint == [""] {
        own.entrypoint.clear();
    }
    if own.entrypoint.is_empty() && own.args.is_empty() {
        bail!("neither the service nor its image has a command");
    }
    let standard = [format!("PATH={DEFAULT_PATH}"), format!("HOSTNAME={}", own.hostname)];
    let standard = standard.into_iter().chain(own.tty.then(|| "TERM=xterm".to_owned()));
    own.env = environment(standard.chain(image.env.clone()).chain(own.env));
    own.labels = inherited_labels(image, ignored).into_iter().chain(own.labels).collect();
    if image.volumes.len() > MAX_VOLUMES {
        bail!("the image declares {} volumes, and the limit is {MAX_VOLUMES}", image.volumes.len());
    }
    let mut has_reserved = false;
    for target in image.volumes.iter().map(|path| clean(&format!("/{path}"))) {
        if own.mounts.iter().any(|mount| Path::new(&mount.target) == target) || own.file_targets.contains(&target) {
            continue;
        }
        if is_reserved(&target) {
            has_reserved = true;
        } else if target == Path::new("/dev/shm") && own.host_access.shm_bytes.is_some() {
            ignored.add(true, "the image's VOLUME /dev/shm", "the service sets skep.shm-size");
        } else {
            own.mounts.push(Mount {
                kind: MountKind::Volume(Default::default()),
                source: String::new(),
                target: target.display().to_string(),
                read_only: false,
                consistency: Default::default(),
            });
        }
    }
    ignored.add(has_reserved, "a VOLUME of the image", "only the service may mount at / or in /dev, /proc and /sys");
    Ok(own)
}

/// Returns the labels that a container takes from its image: all of them, or else the smallest that fit the limits.
///
/// The image is not refused, because its program needs no label, and a service that already runs it must restart.
fn inherited_labels(image: &ImageConfig, ignored: &mut Ignored) -> BTreeMap<String, String> {
    let mut by_size: Vec<(&String, &String)> = image.labels.iter().collect();
    by_size.order_by_key(|(key, value)| key.len() + value.len());
    let mut labels = BTreeMap::new();
    let mut bytes = 0;
    for (key, value) in by_size {
        bytes += key.len() + value.len();
        if bytes > MAX_LABEL_BYTES || labels.len() == MAX_LABELS {
            let why =
                format!("a container takes at most {MAX_LABELS} labels and {} MiB from it", MAX_LABEL_BYTES >> 20);
            ignored.add(true, "a label of the image", &why);
            break;
        }
        labels.insert(key.clone(), value.clone());
    }
    labels
}

/// The runtime's work for a probe counts against no limit of the task, so only the service may ask for frequent ones.
pub fn paced(mut check: HealthCheck, spec: &ContainerSpec) -> HealthCheck {
    let own = spec.healthcheck.clone().unwrap_or_default();
    for (interval, own_ms) in
        [(&mut check.interval, own.interval_ms), (&mut check.start_interval, own.start_interval_ms)]
    {
        if own_ms == 0 {
            *interval = SHORTEST_INTERVAL.max(*interval);
        }
    }
    check
}

/// A container keeps as much of its log as on an engine.
pub fn rotation(driver: Option<&Driver>) -> io::Result<Option<Rotation>> {
    let mut driver = driver.cloned().unwrap_or_default();
    if !LOG_DRIVERS.contains(&driver.name.as_str()) {
        bail!(
            "the log driver {:.80} needs a node with Docker; built-in containers have json-file, local, journald and none",
            driver.name
        );
    }
    for (option, default) in [("max-size", "10m"), ("max-file", "3")] {
        driver.options.entry(option.to_owned()).or_insert_with(|| default.to_owned());
    }
    Rotation::of(Some(&driver)).map_err(io::Error::other)
}

/// 64 hexadecimal digits, as tools for Docker expect.
pub fn container_id(task: ObjectId) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, &task.0.to_be_bytes());
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Each may become a copy of most of the image.
const MAX_VOLUMES: usize = 32;
/// The daemon, the shim and the events hold a copy of each container's labels. Buildpacks store their metadata in labels,
/// so the limit is far above that of a service's own labels.
const MAX_LABEL_BYTES: usize = 1 << 20;
const MAX_LABELS: usize = 1000;
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::HealthConfig;

    fn owned(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    fn image() -> ImageConfig {
        ImageConfig {
            entrypoint: owned(&["entry"]),
            cmd: owned(&["cmd"]),
            env: owned(&["PATH=/bin", "A=1", "B=2"]),
            ..ImageConfig::default()
        }
    }

    #[test]
    fn an_image_has_a_limited_number_of_volumes_and_none_in_a_reserved_place() {
        let check = |volumes: &[&str]| {
            let image = ImageConfig { volumes: owned(volumes), ..image() };
            let mut ignored = Ignored(Vec::new());
            apply(Description::default(), &image, "h", &mut ignored).map(|it| (it.mounts.len(), ignored.0.len()))
        };
        assert_eq!(check(&["data", "/devices"]).unwrap(), (2, 0));
        assert_eq!(check(&["/", "dev", "/a/../../proc/", "/sys/fs/cgroup", "/dev/pts"]).unwrap(), (0, 1));
        assert!(check(&["/data"; 33]).unwrap_err().to_string().contains("declares 33 volumes"));
    }

    #[test]
    fn an_image_with_too_many_labels_runs_without_the_largest() {
        let check = |value_sizes: &[usize]| {
            let mut image = image();
            for (number, size) in value_sizes.iter().enumerate() {
                image.labels.insert(number.to_string(), "x".repeat(*size));
            }
            let mut ignored = Ignored(Vec::new());
            let labels = apply(Description::default(), &image, "h", &mut ignored).unwrap().labels;
            (labels.len(), ignored.0.concat().contains("at most 1000 labels and 1 MiB"))
        };
        assert_eq!(check(&[600_000, 300_000, 10]), (3, false));
        assert_eq!(check(&[7_000_000, 300_000, 10]), (2, true));
        assert_eq!(check(&[1; 1000]), (1000, false));
        assert_eq!(check(&[1; 1001]), (1000, true));
    }

    #[test]
    fn a_volume_at_dev_shm_gives_way_only_to_a_size_of_the_service() {
        let image = ImageConfig { volumes: owned(&["/dev/shm"]), ..image() };
        let check = |shm_bytes| {
            let mut own = Description::default();
            own.host_access.shm_bytes = shm_bytes;
            apply(own, &image, "h", &mut Ignored(Vec::new())).unwrap().mounts.len()
        };
        assert_eq!([None, Some(1 << 20)].map(check), [1, 0]);
    }

    #[test]
    fn only_the_service_can_ask_for_more_than_one_probe_a_second() {
        let config = HealthConfig { test: owned(&["CMD", "true"]), interval_ms: 300, ..HealthConfig::default() };
        let check = HealthCheck::new(&config).unwrap().unwrap();
        let specs = [None, Some(config)].map(|healthcheck| ContainerSpec { healthcheck, ..ContainerSpec::default() });
        assert_eq!(specs.map(|spec| paced(check.clone(), &spec).interval.as_millis()), [1000, 300]);
    }

    #[test]
    fn an_own_entrypoint_drops_the_command_of_the_image() {
        let check = |entrypoint: &[&str], args: &[&str]| {
            let own = Description { entrypoint: owned(entrypoint), args: owned(args), ..Description::default() };
            apply(own, &image(), "h", &mut Ignored(Vec::new()))
                .ok()
                .map(|it| [it.entrypoint, it.args].concat().join(" "))
        };
        assert_eq!(check(&[], &[]).unwrap(), "entry cmd");
        assert_eq!(check(&[], &["own"]).unwrap(), "entry own");
        assert_eq!(check(&["own"], &[]).unwrap(), "own");
        assert_eq!(check(&[""], &["sh"]).unwrap(), "sh");
        assert_eq!(check(&[""], &[]), None);
    }

    #[test]
    fn the_spec_replaces_and_unsets_the_variables_of_the_image() {
        let own = Description { env: owned(&["A", "B=3=4"]), ..Description::default() };
        assert_eq!(
            apply(own, &image(), "h", &mut Ignored(Vec::new())).unwrap().env,
            ["HOSTNAME=h", "PATH=/bin", "B=3=4"]
        );
    }
}
