//! Volume claims and pushed images: their hidden resources in the store, and the blobs on a manager's disk.

use std::path::Path;
use std::{fs, io};

use serde_json::{Value, json};

use super::{RELEASES, Sample, check_written, directory, hex, recorded};
use crate::spec::Spec;
use crate::world::World;
use skep_base::codec::envelope;
use skep_base::types::api::OLDEST_LEVEL;
use skep_base::types::object::{Cluster, Meta};
use skep_base::types::workload::pushed::{Blob, Version};
use skep_base::types::workload::wire::{WorkloadRead, WorkloadWrite};
use skep_base::types::{Kind, NodeId, Object, Operation};
use skep_manager::images::blobs::Blobs;

#[test]
fn claims_and_images_are_stored_with_the_ids_and_bytes_of_the_releases() {
    check_written("resources", &resources());
}

#[test]
fn the_claims_and_images_of_a_release_are_listed_and_found() {
    for release in RELEASES {
        let world = holding(&recorded(release, "resources"));
        for listing in recorded(release, "listings") {
            listing.check_meaning(&json!(world.read(&envelope::decode_v2(&listing.bytes).unwrap()).unwrap()));
        }
    }
}

#[test]
fn the_claims_and_places_of_a_release_lead_tasks_to_their_data() {
    let cases = [("unknown", 1), ("used", 2), ("slot-{{.Task.Slot}}", 3), ("moved", 3), ("loose", 3), ("released", 2)];
    for release in RELEASES {
        for (volume, node) in cases {
            let mut world = holding(&recorded(release, "resources"));
            world.create(&mounting("a", volume));
            world.settle();
            assert_eq!(world.spread("a")[node - 1], 1, "{volume} of {release}");
        }
    }
}

#[test]
fn blobs_have_the_files_of_the_releases() {
    let new = tempfile::tempdir().unwrap();
    write_blobs(new.path());
    for old in RELEASES.map(directory) {
        let blobs = Blobs::open(&old);
        for content in BLOBS {
            assert!(blobs.has(&blob(content)), "{content}");
            assert_eq!(io::read_to_string(blobs.read(&blob(content).digest).unwrap()).unwrap(), content);
        }
        for file in fs::read_dir(old.join("blobs")).unwrap().map(|entry| entry.unwrap().path()) {
            assert_eq!(fs::read(new.path().join(file.strip_prefix(&old).unwrap())).unwrap(), fs::read(file).unwrap());
        }
    }
}

/// Pushed images, and every sort of claim, each named by its id.
pub fn resources() -> Vec<Sample> {
    let mut world = swarm();
    push(&mut world, "app", BLOBS[0]);
    push(&mut world, "docker.io/library/app:latest", BLOBS[1]);
    push(&mut world, "registry.test:5000/team/tool:1.2", BLOBS[0]);

    let pinned = |name, volume| mounting(name, volume).label("skep.volumes", "pin");
    for name in ["used", "moved", "released"] {
        world.create(&pinned(name, name).constraint("node.hostname==n2"));
    }
    world.create(&pinned("slots", "slot-{{.Task.Slot}}").constraint("node.hostname==n3"));
    world.create_unpinned(&mounting("loose", "loose").constraint("node.hostname==n3"));
    world.settle();
    for (name, node) in [("moved", Some(NodeId(3).to_string())), ("released", None)] {
        world.scale(name, 0);
        world.settle();
        world.try_write(WorkloadWrite::ReleaseVolume { name: name.to_owned(), node }).unwrap();
    }
    world.state().iter(Kind::Resource).map(|stored| sample(stored.object.clone())).collect()
}

/// Reads, each with the answer of a swarm that holds only the [`resources`].
pub fn listings() -> Vec<Sample> {
    let replaced = format!("app@{}", blob(BLOBS[0]).digest);
    let references = ["app", "library/app:latest", &replaced, "registry.test:5000/team/tool:1.2", "app:other"];
    let reads = [
        ("volumes", WorkloadRead::Volumes { after: String::new() }),
        ("images", WorkloadRead::Images { after: String::new() }),
        ("found-images", WorkloadRead::FindImages(references.map(str::to_owned).into())),
    ];
    let world = holding(&resources());
    reads.map(|(name, read)| Sample::new(name, envelope::encode_v2(&read), json!(world.read(&read).unwrap()))).into()
}

pub fn write_blobs(data_dir: &Path) {
    let blobs = Blobs::open(data_dir);
    for content in BLOBS {
        let blob = blob(content);
        let mut incoming = blobs.write(&blob).unwrap();
        incoming.append(content.as_bytes()).unwrap();
        incoming.finish().unwrap();
    }
}

/// It has the oldest feature level, whose managers must be able to read what it stores.
fn swarm() -> World {
    let mut world = World::new(1, 3);
    let cluster = Cluster { feature_level: OLDEST_LEVEL, ..world.state().cluster().unwrap().clone() };
    world.commit(vec![Operation::Update(cluster.into())]);
    world
}

fn holding(resources: &[Sample]) -> World {
    let create = |it: &Sample| Operation::Create(envelope::decode(&it.bytes, it.bytes.len()).unwrap());
    let mut world = swarm();
    world.commit(resources.iter().map(create).collect());
    world
}

fn sample(mut object: Object) -> Sample {
    // The version and the times depend on how many steps the controllers take.
    *object.meta_mut() = Meta::default();
    let Object::Resource(resource) = &object else { panic!("{object:?}") };
    let payload: Value = serde_json::from_slice(resource.payload()).unwrap();
    Sample::new(&object.id().to_string(), envelope::encode(&object), json!([resource.kind(), payload]))
}

fn mounting(service: &str, volume: &str) -> Spec {
    Spec::replicated(service, 1).in_container().volume(volume)
}

fn push(world: &mut World, name: &str, manifest: &str) {
    let version = Version {
        digest: blob(manifest).digest,
        media_type: "application/vnd.oci.image.index.v1+json".to_owned(),
        platforms: vec!["linux/amd64".to_owned(), "linux/arm/v7".to_owned()],
        blobs: vec![blob(manifest), blob(BLOBS[2])],
        pushed_ms: 0,
    };
    world.try_write(WorkloadWrite::PutImage { name: name.to_owned(), version }).unwrap();
}

fn blob(content: &str) -> Blob {
    let digest = ring::digest::digest(&ring::digest::SHA256, content.as_bytes());
    Blob { digest: format!("sha256:{}", hex(digest.as_ref())), size: content.len() as u64 }
}

const BLOBS: [&str; 3] = ["first manifest\n", "second manifest\n", "layer\n"];
