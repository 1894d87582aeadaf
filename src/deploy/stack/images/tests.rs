//! Deploys of one service to a PC and an ARM board.

use super::*;
use crate::stack::Warnings;
use crate::stack::storage::{Facts, name_image_volumes};
use crate::stack::tests::load;
use skep_base::types::object::Service;
use skep_base::types::workload::survey::{Found, Survey};
use skep_base::types::{NodeId, Role};
use skep_manager::constraint::platforms;

/// Each row has a name, the platforms and the `VOLUME` paths.
const IMAGES: [(&str, &str, &str); 6] = [
    ("both", "linux/amd64 linux/arm64/v8", ""),
    ("pc", "linux/amd64", ""),
    ("mainframe", "linux/s390x", ""),
    ("db17", "", "/db/data"),
    ("db18", "", "/db"),
    ("logging", "", "/db/data /logs /tmp"),
];

fn pinned(name: &str) -> String {
    format!("{name}@sha256:{}", "0".repeat(64))
}

fn file(image: &str, keys: &str) -> String {
    format!("x-skep: {{compose: true}}\nservices: {{a: {{image: '{}', {keys}}}}}\nvolumes: {{v: }}", pinned(image))
}

fn read(image: &str, keys: &str) -> Stack {
    load(&[&file(image, keys)]).unwrap().0
}

fn facts() -> Facts {
    let mut facts = Facts::default();
    for (id, machine) in [(1, "x86_64"), (2, "aarch64")] {
        let mut node = Node::new(NodeId(id), Role::Worker);
        node.description.architecture = machine.to_owned();
        facts.nodes.push(node);
    }
    facts
}

fn deploy(old: Option<&ServiceSpec>, image: &str, keys: &str) -> Result<ServiceSpec, String> {
    deploy_with(&facts(), old, read(image, keys))
}

/// The plan knows only the images that it has asked for.
fn deploy_with(facts: &Facts, old: Option<&ServiceSpec>, mut stack: Stack) -> Result<ServiceSpec, String> {
    let look_up = |container: ContainerSpec| {
        let (_, platforms, volumes) = IMAGES.iter().find(|it| pinned(it.0) == container.image)?;
        let platforms = platforms.split_whitespace().map(Platform::parse).collect();
        let volumes = Some(volumes.split_whitespace().map(str::to_owned).collect());
        Some((container.image, Declared { platforms, volumes }))
    };
    let deployed: Vec<ServiceSpec> = old.into_iter().cloned().collect();
    stack.known_images.extend(stack.unread_images(&deployed, &facts.nodes).into_iter().filter_map(look_up));
    stack.known_images.extend(stack.replaced_images(&deployed).into_iter().filter_map(look_up));
    let services: Vec<Service> = deployed.into_iter().map(|spec| Service { spec, ..Service::default() }).collect();
    let warnings = &mut Warnings::default();
    let findings = name_image_volumes(&mut stack, &services, facts);
    placement::limit_stack(&mut stack, &services, &facts.nodes, warnings)
        .and_then(|()| findings.check(facts))
        .map_err(|status| format!("{} ({})", status.message, status.hint))?;
    Ok(stack.services.remove(0).spec)
}

fn targets(spec: &ServiceSpec) -> Vec<&str> {
    volumes::mounts(spec).iter().map(|mount| mount.target.as_str()).collect()
}

#[test]
fn the_platforms_follow_the_image_and_the_key() {
    let mut old = None;
    for (image, keys, expected) in [
        ("pc", "", "linux/amd64"),
        ("both", "", "linux/amd64 or linux/arm64"),
        ("both", "platform: aarch64", "linux/arm64"),
        ("both", "", "linux/amd64 or linux/arm64"),
        ("unknown", "", ""),
    ] {
        let spec = deploy(old.as_ref(), image, keys).unwrap();
        assert_eq!(platforms::describe(&spec.task), expected);
        assert_eq!(deploy(Some(&spec), image, keys).unwrap(), spec);
        old = Some(spec);
    }
}

#[test]
fn an_image_that_no_node_runs_is_refused() {
    for (image, keys, why) in [
        ("mainframe", "", "needs linux/s390x, and the nodes that may run s_a are linux/amd64 and linux/arm64"),
        ("pc", "deploy: {placement: {constraints: [node.platform.arch==arm64]}}", "are linux/arm64"),
        ("pc", "platform: linux/arm64", "exists only for linux/amd64"),
    ] {
        let refusal = deploy(None, image, keys).unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
fn a_service_of_an_earlier_release_stays_as_it_is() {
    for (image, keys) in [("pc", ""), ("both", "platform: linux/amd64"), ("db17", "")] {
        let old = read(image, keys).services.remove(0).spec;
        assert_eq!(deploy(Some(&old), image, keys).unwrap(), old);
    }
}

#[test]
fn a_new_volume_of_the_next_image_gets_a_name_and_keeps_it() {
    let first = deploy(None, "db17", "").unwrap();
    let second = deploy(Some(&first), "logging", "").unwrap();
    assert_eq!(targets(&second), ["/db/data", "/logs"]);
    assert_eq!(targets(&deploy(Some(&second), "db17", "").unwrap()), ["/db/data", "/logs"]);
}

#[test]
fn a_volume_that_has_moved_is_refused_until_the_file_mounts_its_path() {
    let listed = "volumes: ['v:/db/data']";
    for (former, keys, hint) in [("db17", listed, "`- v:/db`"), ("unknown", listed, "`- v:/db`"), ("db17", "", "name:")]
    {
        let old = deploy(None, former, keys).unwrap();
        let refusal = deploy(Some(&old), "db18", keys).unwrap_err();
        assert!(refusal.contains("without its data") && refusal.contains(hint), "{refusal}");
        assert!(deploy(Some(&old), "db18", "volumes: ['v:/db']").is_ok());
        assert!(deploy(Some(&old), "db18", "volumes: ['v:/db/data', /db]").is_ok());
    }
}

#[test]
fn a_new_volume_inside_a_mount_of_data_is_refused_until_the_file_has_the_line_of_the_hint() {
    let keys = "volumes: ['v:/db']";
    let old = deploy(None, "pc", keys).unwrap();
    let refusal = deploy(Some(&old), "db17", keys).unwrap_err();
    let line = "{type: volume, source: v, target: /db/data, volume: {subpath: data}}";
    assert!(refusal.contains("would hide what s_v has") && refusal.contains(line), "{refusal}");
    deploy(Some(&old), "db17", &format!("volumes: ['v:/db', {line}]")).unwrap();
}

#[test]
fn an_empty_volume_may_be_left_behind() {
    let keys = "volumes: ['v:/db/data']";
    let mut facts = facts();
    let found = [("s_v".to_owned(), Found { is_empty: true, ..Found::default() })].into();
    facts.surveys.insert(NodeId(1), Survey { found, ..Survey::default() });
    let old = deploy(None, "db17", keys).unwrap();
    assert_eq!(targets(&deploy_with(&facts, Some(&old), read("db18", keys)).unwrap()), ["/db/data", "/db"]);
}

#[test]
fn a_pull_policy_has_the_values_of_compose() {
    for (text, policy) in
        [("every_1w2d", PullPolicy::Always), ("if_not_present", PullPolicy::Missing), ("never", PullPolicy::Never)]
    {
        assert_eq!(read("pc", &format!("pull_policy: {text}")).image_keys["s_a"].pull_policy, Some(policy));
    }
    assert!(load(&[&file("pc", "pull_policy: every_day")]).is_err());
}
