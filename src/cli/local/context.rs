//! The key of the user `local`, with which the user's terminals reach any manager of a local cluster.

use std::os::unix::fs::{MetadataExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{env, fs};

use super::cluster::{Cluster, Done, OrFail as _, is_dir_named, quoted, read_line, write_line, write_secret_line};
use super::node::Node;
use skep_deploy::command::context::CONTEXT_CLUSTER_VARIABLE;
use skep_deploy::command::exit::{Failure, refusal};

/// Gives the user `local` a new key, unless the one that it has works and names all managers.
pub fn renew(manager: &Node<'_>) -> Done {
    let cluster = manager.cluster;
    let file = cluster.setting("context");
    let mut flags = "--ttl 3650d".to_owned();
    for node in cluster.managers().iter().take(MAX_MANAGERS) {
        flags += &format!(" --manager {}", node.endpoint());
    }
    if read_line(&cluster.setting("context.flags")).as_ref() == Some(&flags)
        && read_line(&file).is_some_and(|line| works(cluster, &line))
    {
        return Ok(());
    }

    let ask = |words: &str| manager.ask(&words.split(' ').chain(flags.split(' ')).collect::<Vec<_>>());
    // Terminals that have the former key go on working for a week.
    let line = ask("user add local --role admin").or_else(|_| ask("user renew local --overlap 7d")).map_err(|_| {
        Failure::internal("cannot make a key for the user local")
            .with_hint(format!("`{} status` shows whether the swarm has a leader", cluster.name()))
    })?;
    fs::create_dir_all(cluster.settings_dir()).or_fail("cannot create the cluster's directory")?;
    write_secret_line(&file, line.trim_end())?;
    write_line(&cluster.setting("context.flags"), &flags)?;
    chown(&file, cluster.sudo_uid, None).or_fail("cannot give the key to its user")
}

/// Returns the line of shell that points skep at the cluster.
pub fn shell_line(cluster: &Cluster) -> Done<String> {
    cluster.require_nodes()?;
    let file = cluster.setting("context");
    if read_line(&file).is_none() && cluster.may_control() {
        let hint = format!("start the cluster with `{} up`", cluster.name());
        renew(&cluster.require_manager().map_err(|failure| failure.with_hint(hint))?)?;
    }
    let Some(context) = read_line(&file) else {
        return Err(refusal("the cluster belongs to another user", format!("run `{} env`", cluster.as_root())));
    };
    let path = missing_path(cluster).map(|dir| format!(" PATH={}:\"$PATH\"", quoted(dir))).unwrap_or_default();
    let place =
        if is_dir_named() { format!(" {CONTEXT_CLUSTER_VARIABLE}={}", quoted(&cluster.dir)) } else { String::new() };
    Ok(format!("unset SKEP_SOCKET SKEP_DATA_DIR; export{path}{place} SKEP_CONTEXT={context}"))
}

/// Returns the directory to add to the `PATH`, if the binary is outside of it or has another name than `skep`.
fn missing_path(cluster: &Cluster) -> Option<PathBuf> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let found = env::split_paths(&env::var_os("PATH").unwrap_or_default()).find_map(|dir| identity(&dir.join("skep")));
    if found == identity(&cluster.binary) {
        return None;
    }
    if cluster.binary.ends_with("skep") {
        return cluster.binary.parent().map(Path::to_owned);
    }
    let dir = cluster.setting("path");
    fs::create_dir_all(&dir).ok()?;
    let _ = fs::remove_file(dir.join("skep"));
    symlink(&cluster.binary, dir.join("skep")).ok()?;
    Some(dir)
}

fn works(cluster: &Cluster, context: &str) -> bool {
    let mut command = cluster.command(&cluster.binary);
    command.args(["members", "--timeout", "3s"]).env("SKEP_CONTEXT", context).stdin(Stdio::null());
    command.output().is_ok_and(|output| output.status.success())
}

/// A context names no more than this.
const MAX_MANAGERS: usize = 32;
