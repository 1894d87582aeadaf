//! What `skep up` reads from a file, and its defaults.

use super::*;
use crate::stack::existing::{SwarmProperties, adapt};
use crate::stack::step::Operation;
use crate::stack::up_defaults::next_to_changes;
use skep_base::types::ObjectId;
use skep_base::types::object::{Service, UpdateOrder};
use skep_manager::settings;

fn read(files: &[&str], is_up: bool) -> Result<Stack, String> {
    let warnings = &mut Warnings::default();
    let first = format!("x-skep: {{compose: true}}\n{}", files[0]);
    let mut project = project(&[&[first.as_str()][..], &files[1..]].concat(), &[], warnings).unwrap();
    project.is_up = is_up;
    project.stack("s", &Directory, warnings).map_err(|status| status.message)
}

/// The spec of the one service.
pub(super) fn deployed(keys: &str, is_up: bool, old: Option<&ServiceSpec>) -> ServiceSpec {
    let mut stack = read(
        &[&format!("services: {{a: {{image: a, {keys}}}}}\nvolumes: {{v: , nas: {{driver_opts: {{type: nfs}}}}}}")],
        is_up,
    )
    .unwrap();
    let services: Vec<_> = old.map(|spec| Service { spec: spec.clone(), ..Service::default() }).into_iter().collect();
    adapt(&mut stack, &services, &[], &SwarmProperties::default(), &mut Warnings::default()).unwrap();
    stack.services.remove(0).spec
}

#[test]
fn a_build_is_merged_from_its_short_and_long_forms() {
    let later =
        "services: {a: {build: {args: [SET, UNSET, B=2], target: t, ssh: [default], additional_contexts: [x=../x]}}}";
    let stack =
        read(&["services: {a: {build: src, platform: linux/arm64}, b: {build: {no_cache: true}}}", later], true);
    let images = stack.unwrap().images;
    let flag = |it: &BuildOption| format!("{} {}", it.flag, it.value.as_deref().unwrap_or_default());
    let flags = images[0].build.options.iter().map(flag).collect::<Vec<_>>().join(" ");
    assert_eq!(flags, "--build-arg B=2 --build-arg SET=here --build-context x=/srv/x --ssh default --target t");
    assert_eq!([&images[0].build.context, &images[1].build.context], ["/srv/app/src", "/srv/app"]);
    assert_eq!(images[0].build.platforms, ["linux/arm64"]);
}

#[test]
fn only_up_refuses_a_build_that_cannot_work() {
    for (build, cause) in [
        ("{dockerfile: a, dockerfile_inline: b}", "both given"),
        ("{contxt: a}", "unknown key"),
        ("{args: {A: [1]}}", "expected"),
        ("{platforms: [windows/amd64]}", "expected a platform"),
        ("{secrets: [none]}", "not declared"),
        ("{secrets: [outer]}", "needs either file or environment"),
        ("{additional_contexts: {base: 'service:b'}}", "cannot be a context"),
    ] {
        let file = format!("services: {{a: {{build: {build}}}}}\nsecrets: {{outer: {{external: true}}}}");
        let error = read(&[&file], true).err().unwrap();
        assert!(error.contains(cause), "{build}: {error}");
        assert!(read(&[&file], false).is_ok(), "{build}");
    }
}

#[test]
fn a_secret_that_only_builds_use_stays_on_this_machine() {
    let file = "services: {a: {build: {secrets: [token, both]}, secrets: [both]}}\n\
                secrets: {token: {environment: UNSET}, both: {file: key}}";
    let stack = read(&[file], true).unwrap();
    assert_eq!(stack.data.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["s_both"]);
    assert_eq!(stack.images[0].build.secrets["both"], BuildSecret::File("/srv/app/key".to_owned()));
}

#[test]
fn a_service_that_names_a_built_image_shares_it_also_after_a_plain_deploy() {
    let file = "services: {a: {build: ., image: shop}, b: {image: 'shop:latest'}, c: {image: other}}";
    let images =
        |stack: &mut Stack| stack.specs_mut().map(|it| it.task.container().unwrap().image.clone()).collect::<Vec<_>>();
    let mut stack = read(&[file], true).unwrap();
    let built = stack.use_image(&stack.images[0].clone(), Some(&format!("sha256:{}", "a".repeat(64))));
    assert!(built.starts_with("skep.alt/s/a:latest@"));
    assert_eq!(images(&mut stack), [built.as_str(), &built, "other:latest"]);
    let mut plain = read(&[file], false).unwrap();
    assert_eq!(plain.keep_built_images(&[]), [""; 0]);
    assert_eq!(plain.keep_built_images(&stack.specs_mut().map(|spec| spec.clone()).collect::<Vec<_>>()), ["a"]);
    assert_eq!(images(&mut plain), images(&mut stack));
}

#[test]
fn a_routed_service_starts_first_unless_it_cannot_or_its_file_says_otherwise() {
    use UpdateOrder::{StartFirst, StopFirst};
    for (keys, order) in [
        ("", StartFirst),
        ("deploy: {update_config: {delay: 1s}}", StartFirst),
        ("deploy: {update_config: {order: stop-first}}", StopFirst),
        ("deploy: {labels: {skep.up: 'false'}}", StopFirst),
        ("volumes: ['v:/v']", StopFirst),
        ("volumes: ['./data:/v']", StopFirst),
        ("ports: [{target: 81, published: 81, mode: host}]", StopFirst),
    ] {
        let spec = deployed(&format!("labels: {{skep.route: 'a.example.com:80'}}, {keys}"), true, None);
        assert_eq!(settings::update_config(spec.update).order, order, "{keys}");
    }
    assert_eq!(deployed("", true, None).update, None);
}

#[test]
fn a_plain_deploy_keeps_the_defaults_and_adds_none() {
    let keys = "labels: {skep.route: 'a.example.com:80'}";
    let up = deployed(keys, true, None);
    let plain = deployed(keys, false, None);
    assert_eq!(deployed(keys, false, Some(&up)), up);
    let waits = |spec: &ServiceSpec| spec.annotations.labels.contains_key("skep.disconnect.wait");
    assert_eq!((waits(&up), waits(&plain), plain.update), (false, true, None));
}

#[test]
fn a_migration_is_due_only_next_to_a_service_that_gets_new_tasks() {
    let file = "services: {db: {image: a}, job: {image: a, depends_on: [db]}, other: {image: a}, \
                web: {image: a, depends_on: {job: {condition: service_completed_successfully}}}}";
    let stack = read(&[file], true).unwrap();
    for (changed, is_due) in [("", false), ("s_other", false), ("s_db", true), ("s_web", true), ("s_job", false)] {
        let step = |name: &str| Step {
            replaces_tasks: name == changed,
            ..Step::new(Kind::Service, name, Some(ObjectId(u128::from(name == "s_job"))), Operation::Keep)
        };
        let plan =
            DeployPlan { steps: ["s_db", "s_job", "s_other", "s_web"].map(step).into(), ..DeployPlan::default() };
        assert_eq!(next_to_changes(&stack, &plan).contains(&ObjectId(1)), is_due, "{changed}");
    }
}
