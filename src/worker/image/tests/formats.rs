//! Names, platforms, configurations, manifests, challenges and archives.

use serde_json::json;

use super::{assert_fails, entry, file, pax};
use crate::executor::health::HealthCheck;
use crate::image::fuzz;
use skep_base::image::archive::Archive;
use skep_base::image::challenge;
use skep_base::image::config::ImageConfig;
use skep_base::image::digest::Digest;
use skep_base::image::manifest::{ConfigBlob, Manifest};
use skep_base::image::platform::Platform;
use skep_base::image::reference::Reference;
use skep_base::types::object::{ContainerSpec, HealthConfig};

#[test]
fn a_name_is_completed_as_docker_does() {
    let pinned = format!("a/b:1@{}", Digest::of(b""));
    for (name, full, familiar) in [
        ("nginx", "docker.io/library/nginx:latest", "nginx:latest"),
        ("index.docker.io/library/a__b:1.0", "docker.io/library/a__b:1.0", "a__b:1.0"),
        ("localhost:5000", "docker.io/library/localhost:5000", "localhost:5000"),
        ("localhost/a", "localhost/a:latest", "localhost/a:latest"),
        ("[::1]:5000/a/b--c:X", "[::1]:5000/a/b--c:X", "[::1]:5000/a/b--c:X"),
        ("docker.io/a.b/c", "docker.io/a.b/c:latest", "docker.io/a.b/c:latest"),
        (&pinned, &format!("docker.io/{pinned}"), &pinned),
    ] {
        let reference = Reference::parse(name).unwrap();
        assert_eq!((&*reference.to_string(), &*reference.familiar()), (full, familiar));
        fuzz::text(name);
    }
    for name in ["", "Nginx", "a:", "a//b", "r.test/../b", "../b", "a@sha256:../x", "r.test:x/a", "a:b?c", "a..b"] {
        assert_fails(Reference::parse(name), &["no name of an image"]);
    }
}

#[test]
fn the_best_platform_that_runs_is_chosen() {
    let platform = |text: &str| {
        let mut parts = text.split('/').map(str::to_owned);
        Platform { os: parts.next().unwrap(), architecture: parts.next().unwrap(), variant: parts.next() }
    };
    for (own, offered, expected) in [
        ("linux/amd64", "unknown/unknown windows/amd64 linux/386 linux/amd64/v3 linux/amd64", Some("linux/amd64")),
        ("linux/amd64/v3", "linux/386 linux/amd64 linux/amd64/v2 linux/amd64/v4", Some("linux/amd64/v2")),
        ("linux/amd64/v2", "linux/386 linux/amd64/v1 linux/amd64/v3", Some("linux/amd64/v1")),
        ("linux/arm64", "linux/arm/v7 linux/arm64/v8", Some("linux/arm64/v8")),
        ("linux/arm/v7", "linux/arm64 linux/arm/v5 linux/arm/v6", Some("linux/arm/v6")),
        ("linux/arm/v6", "linux/arm linux/arm/v7", None),
    ] {
        let ranked = offered.split(' ').filter_map(|it| Some((platform(own).rank(&platform(it))?, it)));
        assert_eq!(ranked.min().map(|(_, it)| it), expected);
    }
}

#[test]
fn a_config_may_have_nulls_and_its_health_check_fills_that_of_the_spec() {
    let config = json!({
        "User": null, "Cmd": "run", "Entrypoint": null, "Labels": null, "Volumes": { "/b": {}, "/a": null },
        "Shell": ["bash", "-c"], "Healthcheck": { "Test": ["CMD-SHELL", "true"], "Interval": 2_000_000_000, "Retries": 5 },
    });
    fuzz::document(json!({ "config": config }).to_string().as_bytes());
    let config: ImageConfig = serde_json::from_value(config).unwrap();
    assert_eq!((config.cmd.join(" "), config.volumes.join(" ")), ("run".into(), "/a /b".into()));
    let own = HealthConfig { retries: 1, ..HealthConfig::default() };
    let test = ["CMD", "bash", "-c", "true"].map(str::to_owned).into();
    let merged = HealthConfig { test, interval_ms: 2000, ..own.clone() };
    let spec = ContainerSpec { healthcheck: Some(own), ..ContainerSpec::default() };
    assert_eq!(
        format!("{:?}", HealthCheck::new(&config.health_config(&spec))),
        format!("{:?}", HealthCheck::new(&merged))
    );
}

#[test]
fn the_fields_of_a_config_have_any_case_and_its_labels_keep_theirs() {
    let read = |blob: serde_json::Value| ConfigBlob::parse(blob.to_string().as_bytes()).unwrap().config;
    let usual = read(json!({ "config": {
        "User": "7", "WorkingDir": "/a", "Entrypoint": ["b"], "Labels": { "User": "", "user": "c" }, "Healthcheck": { "Retries": 2 },
    }}));
    let other = read(json!({ "Config": {
        "USER": "7", "user": "", "workingDir": "/a", "EntryPoint": ["b"], "labels": { "User": null, "user": "c" },
        "healthCheck": { "retries": 2 },
    }}));
    assert_eq!((&*usual.user, usual.labels.len(), usual.healthcheck.is_some()), ("7", 2, true));
    assert_eq!(other, usual);
}

#[test]
fn a_manifest_that_cannot_be_run_says_why() {
    let blob = |size: u64| json!({ "digest": Digest::of(b""), "size": size });
    for (manifest, why) in [
        (json!({ "schemaVersion": 1, "fsLayers": [] }), "schema 1"),
        (json!({ "schemaVersion": 2, "config": blob(1), "layers": vec![blob(1); 129] }), "129 layers"),
        (json!({ "schemaVersion": 2, "config": blob(1), "layers": [blob(u64::MAX)] }), "128 GiB"),
        (json!({ "schemaVersion": 2, "config": blob(1 << 30) }), "8 MiB"),
        (json!({ "schemaVersion": 2, "config": blob(1), "manifests": [] }), "index or an image"),
        (json!({ "schemaVersion": 2, "config": { "digest": "sha256:../../x", "size": 1 } }), "hexadecimal"),
    ] {
        assert_fails(Manifest::parse(manifest.to_string().as_bytes()), &[why]);
    }
    for (config, why) in
        [("{}", "artifact"), (r#"{"os":"windows","rootfs":{}}"#, "windows"), (r#"{"rootfs":{}}"#, "has 0")]
    {
        assert_fails(ConfigBlob::parse(config.as_bytes()).unwrap().diff_ids(1), &[why]);
    }
}

#[test]
fn a_header_may_hold_several_challenges() {
    let found = challenge::parse(r#"Basic realm="a\"b", Bearer Realm="https://r.test/t?a=b,c",service=s"#);
    assert_eq!((&*found[0].scheme, &*found[0].parameters["realm"]), ("basic", "a\"b"));
    assert_eq!(found[1].parameters.values().collect::<Vec<_>>(), ["https://r.test/t?a=b,c", "s"]);
}

#[test]
fn a_newline_in_a_pax_value_forges_no_record() {
    let value = b"a\n13 path=evil\n";
    let bytes = [pax(&[("SCHILY.xattr.user.a", value), ("mtime", b"5.25"), ("uid", b"7")]), file("good", "")].concat();
    let entry = Archive::new(&bytes[..]).next_entry().unwrap().unwrap();
    assert_eq!((&entry.path[..], entry.modified, entry.uid), (&b"good"[..], (5, 250_000_000), 7));
    assert_eq!(entry.xattrs, [(b"user.a".to_vec(), value.to_vec())]);
}

#[test]
fn a_malformed_archive_is_refused_and_one_without_its_end_is_not() {
    let count = |bytes: &[u8]| {
        assert_eq!(fuzz::archive(bytes, 1), fuzz::archive(bytes, 4096));
        let mut archive = Archive::new(bytes);
        std::iter::from_fn(|| archive.next_entry().transpose()).collect::<Result<Vec<_>, _>>().map(|all| all.len())
    };
    assert_eq!(count(&[entry(b'L', "", 0, 0, b"long\0"), file("a", "abc")].concat()[..1539]).unwrap(), 1);
    for (bytes, why) in [
        (file("a", "abc")[..514].to_vec(), "ends inside"),
        (vec![b'x'; 1024], "not a tar archive"),
        (entry(b'x', "", 0, 0, b"99 a=b\n"), "PAX record"),
        (entry(b'x', "", 0, 0, &vec![0; 2 << 20]), "1 MiB"),
        (pax(&[("a", b"b")]).repeat(9), "too many"),
        ([pax(&[("path", &[b'a'; 5000])]), file("a", "")].concat(), "4095"),
        ([pax(&[("uid", b"4294967295")]), file("a", "")].concat(), "too high"),
        ([pax(&[("GNU.sparse.major", b"1")]), file("a", "")].concat(), "sparse"),
    ] {
        assert_fails(count(&bytes), &[why]);
    }
}
