//! Transfers, the store and its collection.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use serde_json::json;

use super::mock::{Mock, Reply};
use super::{Node, assert_fails};
use crate::image::layout::{DOWNLOADS, LAYERS, RECORDS, TMP};
use skep_base::image::digest::Digest;
use skep_base::image::error::PullError;
use skep_base::image::platform::Platform;
use skep_base::sys::files::entries;
use skep_base::sys::time::monotonic;
use skep_base::types::object::Sensitive;

const LAYER: &[u8] = &[7; 10_000];

fn ranges(registry: &Mock) -> Vec<String> {
    registry.requests(Digest::of(LAYER).hex()).iter().map(|it| it.header("range").to_owned()).collect()
}

#[test]
fn an_image_is_found_by_tag_digest_and_id_also_after_a_restart() {
    let registry = Mock::plain();
    let node = Node::new();
    let mut own = registry.put("", registry.image(&[b"a", b"a", b"bc"]).to_string().as_bytes());
    own["platform"] = json!(Platform::own());
    let other = json!({ "digest": Digest::of(b""), "size": 0, "platform": { "os": "plan9", "architecture": "mips" } });
    let index = |tag, entries| {
        let index = json!({ "schemaVersion": 2, "manifests": entries }).to_string();
        registry.put(&format!("manifests/{tag}"), index.as_bytes());
        (format!("{}/app:{tag}", registry.host), Digest::of(index.as_bytes()))
    };
    assert_fails(node.pull(&index("0", json!([other])).0), &["NotFound", "only for [plan9/mips]"]);
    let (name, digest) = index("1", json!([other, own]));
    node.store.collect(&BTreeSet::new());
    assert!(node.store.find(&name).is_none() && !node.store.dir.exists());
    let image = node.pull(&name).unwrap().clone();
    assert_eq!((image.layers.len(), image.size_bytes, &*image.config.cmd[0], node.count(DOWNLOADS)), (3, 4, "run", 0));
    let node = node.restart();
    for name in [name.clone(), format!("{name}0@{digest}"), image.id.to_string()] {
        assert_eq!(*node.store.find(&name).unwrap(), image);
    }
    assert!(node.store.find(&format!("{name}@{}", Digest::of(b""))).is_none());
    assert_eq!(*node.pull(&name).unwrap(), image);
    assert_eq!(registry.requests("").last().unwrap().method, "HEAD");
    let newer = node.pull(&registry.push("1", &[b"a", b"d"])).unwrap();
    assert_eq!((&node.store.find(&name).unwrap().id, node.unpacked(), node.store.list().len()), (&newer.id, 1, 2));
}

#[test]
fn a_cut_or_stalled_transfer_resumes() {
    let registry = Mock::new(|request, reply| Reply {
        cut: Some(4000),
        stalls: request.header("range") == "bytes=4000-",
        ..reply
    });
    Node::new().pull(&registry.push("1", &[LAYER])).unwrap();
    assert_eq!(ranges(&registry), ["", "bytes=4000-", "bytes=8000-"]);
}

#[test]
fn a_registry_that_ignores_the_range_sends_all_again() {
    let registry = Mock::new(|request, reply| match request.header("range") {
        "" => Reply { cut: Some(4000), ..reply },
        _ => Reply { status: 200, body: LAYER.to_vec(), ..Reply::default() },
    });
    Node::new().pull(&registry.push("1", &[LAYER])).unwrap();
}

#[test]
fn the_next_daemon_resumes_a_download_and_repairs_a_damaged_one() {
    for is_damaged in [false, true] {
        let is_up = std::sync::Arc::new(AtomicBool::new(false));
        let switch = is_up.clone();
        let registry = Mock::new(move |request, reply| match request.header("range") {
            _ if is_up.load(SeqCst) => reply,
            "" => Reply { cut: Some(4000), ..reply },
            _ => Reply { cut: Some(0), ..reply },
        });
        let name = registry.push("1", &[LAYER]);
        let node = Node::new();
        assert_fails(node.pull(&name), &["Unreachable"]);
        if is_damaged {
            fs::write(&entries(&node.store.dir.join(DOWNLOADS))[0], [0; 4000]).unwrap();
        }
        switch.store(true, SeqCst);
        node.restart().pull(&name).unwrap();
        assert_eq!(ranges(&registry).last().unwrap(), if is_damaged { "" } else { "bytes=4000-" });
    }
}

#[test]
fn content_with_a_wrong_digest_is_refused() {
    let registry = Mock::plain();
    let mut node = Node::new();
    let name = registry.push("1", &[b"a"]);
    let manifest = registry.image(&[b"a"]);
    let pinned = format!("{name}@{}", Digest::of(manifest.to_string().as_bytes()));
    let other = registry.image(&[b"b"]).to_string();
    for (path, bytes) in [
        (format!("blobs/{}", Digest::of(b"a")), "b"),
        (format!("blobs/{}", manifest["config"]["digest"].as_str().unwrap()), "{}"),
        (format!("manifests/{}", pinned.split_once('@').unwrap().1), &other),
    ] {
        registry.push("1", &[b"a"]);
        registry.put(&path, bytes.as_bytes());
        assert_fails(node.pull(&pinned), &["Invalid", "sent content with the digest"]);
        assert_eq!(node.unpacked(), 0);
        // The daemon keeps the manifest of a failed pull, and would not fetch the wrong one.
        node = node.restart();
    }
    registry.put("manifests/1", &vec![b' '; 5 << 20]);
    assert_fails(node.pull(&name), &["Invalid", "more than"]);
    assert_eq!((node.unpacked(), node.store.list().len()), (0, 0));
}

#[test]
fn concurrent_pulls_fetch_a_shared_layer_once() {
    let registry = Mock::plain();
    let node = Node::new();
    let names: Vec<_> =
        (0..4).map(|it| registry.push(&it.to_string(), &[&[LAYER], &[&b"b"[..]; 8][..], &[&[it]]].concat())).collect();
    std::thread::scope(|scope| {
        for name in names.iter().chain(&names) {
            scope.spawn(|| node.pull(name).unwrap());
        }
    });
    assert_eq!((ranges(&registry).len(), node.unpacked(), node.restart().store.list().len()), (1, 13, 4));
}

#[test]
fn a_pull_shows_progress_and_can_be_cancelled() {
    let registry = Mock::new(|_, reply| Reply { cut: Some(4000), stalls: true, ..reply });
    let name = registry.push("1", &[b"a", LAYER]);
    let node = Node::new();
    let result = node.store.pull(&name, &Sensitive::default(), &|text| text != "1 of 2 layers, 1 of 1 MiB");
    assert_eq!(result.unwrap_err(), PullError::Cancelled);
    let collect = |minutes: u64| {
        node.store.collect_at(monotonic() + Duration::from_secs(60 * minutes), &BTreeSet::new(), &|| false).unwrap();
        [LAYERS, DOWNLOADS, TMP].map(|dir| node.count(dir))
    };
    assert_eq!([collect(5), collect(61)], [[1, 1, 0], [0, 0, 0]]);
}

#[test]
fn a_layer_without_a_record_is_not_trusted_and_a_record_without_a_layer_is_forgotten() {
    for dir in [RECORDS, LAYERS] {
        let registry = Mock::plain();
        let node = Node::new();
        let name = registry.push("1", &[b"a", b"b"]);
        node.pull(&name).unwrap();
        fs::rename(&entries(&node.store.dir.join(dir))[0], node.dir.path().join("lost")).unwrap();
        let node = node.restart();
        assert!(node.store.find(&name).is_none());
        node.pull(&name).unwrap();
        assert_eq!(node.unpacked(), 2);
    }
}

#[test]
fn unused_images_are_collected_by_age_and_oldest_first_for_space() {
    let registry = Mock::plain();
    let node = Node::new();
    let pull = |tag: &str| node.pull(&registry.push(tag, &[b"base", tag.as_bytes()])).unwrap();
    let leased = pull("leased");
    let in_use = BTreeSet::from([pull("used").id.clone()]);
    drop([pull("old"), pull("new")]);
    let collect = |minutes: u64, fits: usize| {
        let now = monotonic() + Duration::from_secs(60 * minutes);
        node.store.collect_at(now, &in_use, &|| node.count(LAYERS) > fits).unwrap();
        let is_found = |tag: &&str| node.store.list().iter().any(|image| image.names[0].ends_with(tag));
        ["leased", "used", "old", "new"].into_iter().filter(is_found).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(collect(0, 0), "leased used old new");
    assert_eq!(collect(600, 9), "leased used old new");
    assert_eq!(collect(600, 4), "leased used new");
    assert_eq!(collect(8 * 24 * 60, 9), "leased used");
    drop(leased);
    assert_eq!(collect(8 * 24 * 60, 9), "used");
    assert_eq!([RECORDS, LAYERS, TMP].map(|dir| node.count(dir)), [1, 2, 0]);
}
