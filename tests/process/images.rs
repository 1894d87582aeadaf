//! Pushed images on the managers. `builtin` runs them.

use std::fs;

use serde_json::{Value, json};

use super::reach::ask_as;
use super::swarm::{Manager, eventually};
use super::workloads::{Cluster, run_on};

/// An archive as `docker save` writes it. A layer that no node unpacks may hold anything.
pub fn archive(name: &str, layers: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let digests: Vec<_> = layers.iter().map(digest).collect();
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({ "os": "linux", "architecture": architecture, "rootfs": { "diff_ids": digests } }).to_string();
    let manifest = json!([{ "Config": "config", "RepoTags": [name], "Layers": digests }]).to_string();
    let files = digests.iter().map(String::as_str).zip(layers.iter().map(AsRef::as_ref));
    let mut builder = tar::Builder::new(Vec::new());
    for (path, content) in files.chain([("config", config.as_bytes()), ("manifest.json", manifest.as_bytes())]) {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, path, content).unwrap();
    }
    builder.into_inner().unwrap()
}

fn digest(content: impl AsRef<[u8]>) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, content.as_ref());
    digest.as_ref().iter().fold("sha256:".to_owned(), |text, byte| format!("{text}{byte:02x}"))
}

#[track_caller]
fn push(node: &Manager, name: &str, layers: &[&str]) -> Value {
    node.skep_with_input(&archive(name, layers), &["--json", "image", "push", "-"]).json()[0].clone()
}

fn has(node: &Manager, layer: &str) -> bool {
    fs::read(node.dir.join("blobs").join(&digest(layer)[7..])).is_ok_and(|bytes| bytes == layer.as_bytes())
}

#[test]
fn a_push_needs_a_majority_and_a_returning_manager_catches_up() {
    let mut cluster = Cluster::start(3, 0);
    let base = "base".repeat(100_000);
    cluster.node_mut("m3").kill();
    cluster.swarm.leader();
    let first = push(cluster.manager(), "app", &[&base, "one"]);
    assert!(first["sent_bytes"] == first["size_bytes"] && has(cluster.node("m2"), &base), "{first}");
    let second = push(cluster.node("m2"), "app", &[&base, "two"]);
    assert!(second["sent_bytes"].as_u64() < Some(2000), "{second}");
    cluster.node_mut("m3").start();
    eventually("m3 has both versions", || {
        [&base, "one", "two"].iter().all(|it| has(cluster.node("m3"), it)).then_some(())
    });

    let backup = cluster.run(&format!("backup save --unencrypted {}/backup", cluster.swarm.path().display()));
    assert!(backup.stderr.contains("pushed images"), "{backup:?}");
    for name in &["m2", "m3"] {
        cluster.node_mut(name).kill();
    }
    let refused = cluster.manager().skep_with_input(&archive("lone", &["lone"]), &["image", "push", "-"]);
    refused.refused_with_hint(4, &["2 managers must have the image, and it has reached 1"]);
    assert_eq!(cluster.run("--stale image ls -q").ok().lines().count(), 2);
}

#[test]
fn an_image_stays_while_a_service_or_its_rollback_uses_it() {
    let cluster = Cluster::start(1, 1);
    let node = cluster.manager();
    let worker = cluster.node("w1");
    cluster.run("service create -d --name old --replicas 0 app").ok();
    let shadowing = node.skep_with_input(&archive("app", &["one"]), &["image", "push", "-"]);
    assert!(shadowing.stderr.contains("also for the next deploy of old"), "{shadowing:?}");
    cluster.run("service rm old").ok();
    cluster.run("service create -d --name web --replicas 0 app").ok();
    assert!(cluster.run("service inspect web").ok().contains(shadowing.ok().split_once('@').unwrap().1));
    push(node, "docker.io/library/app:latest", &["two"]);
    cluster.run("service update -d --image app web").ok();
    for layer in &["three", "four", "five"] {
        let _ = push(node, "app", &[layer]);
    }
    let users = || cluster.rows("image ls").iter().map(|row| row["services"].clone()).collect::<Value>();
    assert_eq!(users(), json!([[], [], ["web"], ["web"]]));

    // `Request::Blob`.
    let request: [&[u8]; 4] = [&[5, 0, 0, 0], &71_u64.to_le_bytes(), &digest("one").into_bytes(), &[0; 8]];
    assert!(ask_as(worker, node, &request).contains("no task of this node names"));
    cluster.run("image rm app").refused_with_hint(3, &["in use by web"]);
    cluster.run("image rm other").refused_with_hint(3, &["no such image"]);
    cluster.run("image prune --all").ok();
    assert_eq!(users(), json!([[], ["web"], ["web"]]));
    eventually("the blobs of the pruned version are gone", || (!has(node, "four")).then_some(()));
    assert!(["one", "two", "five"].iter().all(|layer| has(node, layer)));
    cluster.run("service rm web").ok();
    cluster.run("image rm app").ok();
    eventually("no blob is left", || (fs::read_dir(node.dir.join("blobs")).unwrap().count() == 0).then_some(()));
    assert_eq!(run_on(node, "resource ls -q").ok(), "");
}
