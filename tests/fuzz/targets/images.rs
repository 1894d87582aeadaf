//! Images: their names, the answers of registries, and the archives of layers.

use skep_cli::fuzz::image;

use super::{PLAIN, Target, numbered};

pub(super) fn targets() -> Vec<Target> {
    let text = Target { name: "image_text", run: text, seeds: text_seeds, words: TEXT_WORDS, ..PLAIN };
    let json = Target { name: "image_json", run: image::document, seeds: json_seeds, words: JSON_WORDS, ..PLAIN };
    let tar = Target { name: "image_tar", run: tar, seeds: tar_seeds, words: TAR_WORDS, ..PLAIN };
    // A few bytes become a node of a tree.
    let parsers = [text, json, tar].map(|target| Target { bytes_per_byte: 256, bytes_besides: 256 << 10, ..target });
    let saved = Target { name: "image_saved", run: saved, seeds: saved_seeds, words: JSON_WORDS, runs: 2000, ..PLAIN };
    // It has large buffers.
    parsers.into_iter().chain([Target { bytes_per_byte: 256, bytes_besides: 4 << 20, ..saved }]).collect()
}

const TEXT_WORDS: &[&str] = &["docker.io/", "library/", "localhost", "[::1]", "@sha256:", "://", "/../", "=\"", "\\"];
const JSON_WORDS: &[&str] = &["null", "{}", "[]", "\"\"", "-1", "18446744073709551615", "\"manifests\":[],"];
const TAR_WORDS: &[&str] = &["../", ".wh.", "77777777777", "10 size=1\n", "13 mtime=-.9\n", "\0\0\0\0"];

fn text(input: &[u8]) {
    image::text(&String::from_utf8_lossy(input));
}

/// An archive means the same in whatever pieces it arrives. Checksums are repaired, or few mutated headers would be read.
fn tar(input: &[u8]) {
    for archive in [input, &sealed(input)] {
        assert_eq!(image::archive(archive, 7), image::archive(archive, 8192));
    }
}

fn saved(input: &[u8]) {
    image::saved(&sealed(input));
}

fn sealed(input: &[u8]) -> Vec<u8> {
    let mut sealed = input.to_vec();
    for block in sealed.as_chunks_mut::<512>().0 {
        if block[257..].starts_with(b"ustar") {
            seal(block);
        }
    }
    sealed
}

fn seal(header: &mut [u8]) {
    header[148..156].fill(b' ');
    let sum: u32 = header.iter().copied().map(u32::from).sum();
    header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
}

fn text_seeds() -> Vec<(String, Vec<u8>)> {
    let pinned = format!("registry.test:5000/team/a__b:1.0@sha256:{}", "a".repeat(64));
    let challenge = r#"Basic realm=r, Bearer realm="https://auth.test/token",service="a\"b""#;
    numbered(["nginx", &pinned, challenge, "https://blobs.test/a?b=c"].map(Vec::from))
}

fn json_seeds() -> Vec<(String, Vec<u8>)> {
    let seeds = [
        r#"{"schemaVersion":2,"manifests":[{"digest":"@","size":1,"platform":{"os":"linux","architecture":"arm","variant":"v7"}}]}"#,
        r#"{"schemaVersion":2,"config":{"digest":"@","size":1},"layers":[{"digest":"@","size":2}]}"#,
        r#"{"os":"linux","rootfs":{"diff_ids":["@"]},"config":{"Cmd":"a","Env":["A=b"],"Volumes":{"/a":{}},"Shell":["sh"],
"Labels":null,"Healthcheck":{"Test":["CMD-SHELL","true"],"Interval":1000000000,"Retries":3}}}"#,
    ];
    numbered(seeds.map(|seed| seed.replace('@', &format!("sha256:{}", "a".repeat(64))).into_bytes()))
}

fn entry(kind: &str, path: &str, content: &str) -> Vec<u8> {
    let mut bytes = vec![0; 512];
    let size = format!("{:011o}", content.len());
    for (offset, field) in [(0, path), (100, "0000644"), (124, &size), (156, kind), (157, "a"), (257, "ustar\x0000")] {
        bytes[offset..][..field.len()].copy_from_slice(field.as_bytes());
    }
    seal(&mut bytes);
    bytes.extend(content.as_bytes());
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

fn saved_seeds() -> Vec<(String, Vec<u8>)> {
    let digest = "sha256:dac1d7cfa95021764849fd102524e141488c5e3a90f861dbb5a12d9ac8584f85";
    let config = format!(r#"{{"os":"linux","architecture":"arm","rootfs":{{"diff_ids":["{digest}"]}}}}"#);
    let manifest = r#"[{"Config":"c","RepoTags":["app:1"],"Layers":["l"]}]"#;
    let files = [entry("0", "a", "layer"), entry("2", "l", ""), entry("0", "c", &config)].concat();
    numbered([[files, entry("0", "manifest.json", manifest), vec![0; 1024]].concat()])
}

fn tar_seeds() -> Vec<(String, Vec<u8>)> {
    let records = "12 path=b/c\n13 mtime=1.5\n10 size=3\n27 SCHILY.xattr.user.a=b\nc\n";
    numbered([
        [entry("5", "./b/", ""), entry("x", "pax", records), entry("0", "c", "abc")].concat(),
        [entry("L", "long", "d/../e\0"), entry("2", "e", ""), entry("3", "null", "")].concat(),
    ])
}
