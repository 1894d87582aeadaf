//! The archives and layouts that `skep image push` reads.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};

use serde_json::{Value, json};

use super::assert_fails;
use skep_base::image::digest::Digest;
use skep_base::image::saved::{Saved, SavedImage};

type Files = Vec<(String, Vec<u8>)>;

const LAYER: &[u8] = b"a layer";

fn config(architecture: &str) -> Vec<u8> {
    let rootfs = json!({ "diff_ids": [Digest::of(LAYER).to_string()] });
    json!({ "os": "linux", "architecture": architecture, "rootfs": rootfs }).to_string().into_bytes()
}

/// As Docker 20.10 saves two images that share a layer. A content that begins with `->` is a symbolic link.
fn docker_files() -> Files {
    let manifest = json!([
        { "Config": "a.json", "RepoTags": ["a:1", "a:latest"], "Layers": ["x/layer.tar"] },
        { "Config": "b.json", "RepoTags": null, "Layers": ["y/layer.tar"] },
    ]);
    let files = [
        ("./x/layer.tar", LAYER.to_vec()),
        ("y/layer.tar", b"->../x/layer.tar".to_vec()),
        ("a.json", config("amd64")),
        ("b.json", config("arm64")),
        ("manifest.json", manifest.to_string().into_bytes()),
    ];
    files.map(|(path, content)| (path.to_owned(), content)).into()
}

/// An index of three platforms and an attestation, of which only `saved` have their blobs.
fn layout_files(saved: &[&str]) -> Files {
    let mut files = Files::new();
    let mut put = |bytes: &[u8], is_saved: bool| {
        let digest = Digest::of(bytes);
        files.extend(is_saved.then(|| (format!("blobs/sha256/{}", digest.hex()), bytes.to_vec())));
        json!({ "digest": digest.to_string(), "size": bytes.len() })
    };
    let manifests = ["amd64", "arm64", "riscv64", "unknown"].map(|architecture| {
        let is_saved = saved.contains(&architecture);
        let config = put(&config(architecture), is_saved);
        let layer = put(LAYER, true);
        let manifest = json!({ "schemaVersion": 2, "config": config, "layers": [layer] });
        let mut entry = put(manifest.to_string().as_bytes(), is_saved);
        let os = architecture.strip_prefix("unknown");
        entry["platform"] = json!({ "os": os.map_or("linux", |_| "unknown"), "architecture": architecture });
        entry
    });
    let mut entry = put(json!({ "schemaVersion": 2, "manifests": manifests }).to_string().as_bytes(), true);
    entry["annotations"] = json!({ "io.containerd.image.name": "a:1", "org.opencontainers.image.ref.name": "1" });
    files.push(("index.json".to_owned(), json!({ "manifests": [entry] }).to_string().into_bytes()));
    files
}

fn tar(files: &Files) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        if let Some(target) = content.strip_prefix(b"->") {
            header.set_entry_type(tar::EntryType::Symlink);
            header.set_size(0);
            builder.append_link(&mut header, path, str::from_utf8(target).unwrap()).unwrap();
        } else {
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, path, &content[..]).unwrap();
        }
    }
    builder.into_inner().unwrap()
}

fn read(archive: &[u8]) -> io::Result<Vec<SavedImage>> {
    let mut file: File = tempfile::tempfile().unwrap();
    file.write_all(archive).and_then(|()| file.rewind()).unwrap();
    checked(Saved::archive(file, |_| {})?)
}

/// Each blob of the images must have the content of its digest.
fn checked(mut saved: Saved) -> io::Result<Vec<SavedImage>> {
    let images = saved.images()?;
    for blob in images.iter().flat_map(|image| &image.version.blobs) {
        let mut bytes = Vec::new();
        saved.open(&blob.digest).unwrap().read_to_end(&mut bytes).unwrap();
        assert_eq!((Digest::of(&bytes).to_string(), bytes.len() as u64), (blob.digest.clone(), blob.size));
    }
    Ok(images)
}

fn outline(images: &[SavedImage]) -> Value {
    images.iter().map(|it| json!([it.names, it.version.platforms, it.version.blobs.len()])).collect()
}

#[test]
fn an_archive_of_docker_means_the_same_however_it_is_compressed() {
    let plain = tar(&docker_files());
    let images = read(&plain).unwrap();
    assert_eq!(outline(&images), json!([[["a:1", "a:latest"], ["linux/amd64"], 3], [[], ["linux/arm64"], 3]]));
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).unwrap();
    assert_eq!(read(&gzip.finish().unwrap()).unwrap(), images);
    assert_eq!(read(&zstd::encode_all(&plain[..], 1).unwrap()).unwrap(), images);
}

#[test]
fn an_index_keeps_the_platforms_that_were_saved() {
    let check = |saved: &[&str], expected: Value| {
        let files = layout_files(saved);
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("blobs/sha256")).unwrap();
        for (path, content) in &files {
            fs::write(dir.path().join(path), content).unwrap();
        }
        let images = read(&tar(&files)).unwrap();
        assert_eq!(outline(&images), expected);
        assert_eq!(checked(Saved::layout(dir.path())).unwrap(), images);
    };
    check(&["arm64", "unknown"], json!([[["a:1"], ["linux/arm64"], 3]]));
    // An index, two manifests, two configurations, and the layer once.
    check(&["amd64", "riscv64"], json!([[["a:1"], ["linux/amd64", "linux/riscv64"], 6]]));
}

#[test]
fn the_keys_of_manifest_json_have_any_case() {
    let mut files = docker_files();
    let manifest = &mut files.iter_mut().find(|(path, _)| path == "manifest.json").unwrap().1;
    manifest.make_ascii_lowercase();
    assert_eq!(read(&tar(&files)).unwrap(), read(&tar(&docker_files())).unwrap());
}

#[test]
fn a_platform_that_was_saved_in_part_is_named() {
    let open = |saved: &[&str]| {
        let mut files = layout_files(saved);
        let mut file = tempfile::tempfile().unwrap();
        files.retain(|(_, content)| *content != config("arm64"));
        file.write_all(&tar(&files)).and_then(|()| file.rewind()).unwrap();
        Saved::archive(file, |_| {}).unwrap()
    };
    assert_fails(open(&["arm64"]).images(), &["for linux/arm64, it lacks the file", "build an image `FROM` this one"]);
    let mut saved = open(&["amd64", "arm64"]);
    assert_eq!(outline(&saved.images().unwrap()), json!([[["a:1"], ["linux/amd64"], 3]]));
    assert!(
        matches!(&saved.warnings[..], [only] if only.contains("left out: for linux/arm64")),
        "{:?}",
        saved.warnings
    );
}

#[test]
fn what_is_no_whole_image_is_refused_with_the_cause() {
    let without = |name: &str| tar(&docker_files().into_iter().filter(|(path, _)| path != name).collect());
    assert_fails(read(b""), &["it is empty"]);
    assert_fails(read(&without("manifest.json")), &["not with `docker export`"]);
    assert_fails(read(&without("a.json")), &["lacks the file a.json"]);
    assert_fails(read(&tar(&docker_files())[..515]), &["ends"]);
    assert_fails(read(&tar(&layout_files(&[]))), &["lacks the file blobs/sha256/"]);
    for mut files in [docker_files(), layout_files(&["amd64"])] {
        for (_, content) in files.iter_mut().filter(|(_, content)| content == LAYER) {
            content[0] ^= 1;
        }
        assert_fails(read(&tar(&files)), &["is damaged"]);
    }
}
