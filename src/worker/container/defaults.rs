//! Completes the description of a container from its image, by Docker's rules. No I/O.

use std::path::Path;

use crate::base::types::ObjectId;
use crate::base::types::object::{Driver, Mount, MountKind};
use crate::base::types::workload::process::Rotation;
use crate::worker::executor::container::{Description, environment};
use crate::worker::executor::spec::DEFAULT_PATH;
use crate::worker::image::ImageConfig;

/// `hostname` is the default one.
pub fn apply(mut own: Description, image: &ImageConfig, hostname: &str) -> Result<Description, String> {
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
        return Err("neither the service nor its image has a command".to_owned());
    }
    let standard = [format!("PATH={DEFAULT_PATH}"), format!("HOSTNAME={}", own.hostname)];
    let standard = standard.into_iter().chain(own.tty.then(|| "TERM=xterm".to_owned()));
    own.env = environment(standard.chain(image.env.clone()).chain(own.env));
    own.labels = image.labels.clone().into_iter().chain(own.labels).collect();
    for target in image.volumes.iter().map(|path| Path::new("/").join(path)) {
        if own.mounts.iter().all(|mount| Path::new(&mount.target) != target) {
            own.mounts.push(Mount {
                kind: MountKind::Volume(Default::default()),
                source: String::new(),
                target: target.display().to_string(),
                read_only: false,
                consistency: Default::default(),
            });
        }
    }
    Ok(own)
}

/// A container keeps as much of its log as on an engine.
pub fn rotation(driver: Option<&Driver>) -> Result<Option<Rotation>, String> {
    let mut driver = driver.cloned().unwrap_or_default();
    if !["", "json-file", "local", "none"].contains(&driver.name.as_str()) {
        return Err(format!(
            "the log driver {:.80} needs a node with Docker; built-in containers have json-file, local and none",
            driver.name
        ));
    }
    for (option, default) in [("max-size", "10m"), ("max-file", "3")] {
        driver.options.entry(option.to_owned()).or_insert_with(|| default.to_owned());
    }
    Rotation::of(Some(&driver))
}

/// 64 hexadecimal digits, as tools for Docker expect.
pub fn container_id(task: ObjectId) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, &task.0.to_be_bytes());
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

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
    fn an_own_entrypoint_drops_the_command_of_the_image() {
        let check = |entrypoint: &[&str], args: &[&str]| {
            let own = Description { entrypoint: owned(entrypoint), args: owned(args), ..Description::default() };
            apply(own, &image(), "h").ok().map(|it| [it.entrypoint, it.args].concat().join(" "))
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
        assert_eq!(apply(own, &image(), "h").unwrap().env, ["HOSTNAME=h", "PATH=/bin", "B=3=4"]);
    }
}
