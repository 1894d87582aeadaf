//! The order that `skep up` gives a service with data, and what a deploy says of its gap.

use UpdateOrder::{StartFirst, StopFirst};

use super::compose_stack;
use super::up::deployed;
use crate::stack::node::Warnings;
use crate::stack::plan::{DeployPlan, Existing};
use crate::stack::step::Step;
use skep_base::types::object::{Service, ServiceSpec, UpdateOrder};
use skep_manager::settings::gaps::{GapCause, Gaps};
use skep_manager::settings::{self, warnings};

fn site(keys: &str, old: Option<&ServiceSpec>) -> ServiceSpec {
    let keys = format!("labels: {{skep.route: 'a.example.com:80'}}, healthcheck: {{test: check}}, {keys}");
    deployed(&keys, true, old)
}

fn order(spec: &ServiceSpec) -> UpdateOrder {
    settings::update_config(spec.update).order
}

/// The gap and the warnings of a forced update, in a swarm in which `/srv/files` has a claim.
fn forced(old: &ServiceSpec) -> (Option<GapCause>, String) {
    let gaps = Gaps { claims: ["s:/srv/files".to_owned()].into() };
    let mut new = old.clone();
    new.task.force_update += 1;
    (gaps.of_update(old, &new), [warnings::of_service(&new), gaps.warnings(Some(old), &new)].concat().join("\n"))
}

#[test]
fn a_new_service_starts_first_if_its_data_allows_that_and_an_existing_one_keeps_its_order() {
    for source in ["v", "/srv/files"] {
        let writer = site(&format!("volumes: ['{source}:/v']"), None);
        for (rest, of_existing) in [
            (":ro']", StopFirst),
            ("'], deploy: {replicas: 2}", StopFirst),
            ("'], deploy: {labels: {skep.volumes.concurrent: /v}}", StartFirst),
        ] {
            let keys = format!("volumes: ['{source}:/v{rest}");
            let new = site(&keys, None);
            assert_eq!((order(&new), forced(&new).0), (StartFirst, None), "{keys}");
            assert_eq!(site(&keys, Some(&new)), new, "{keys}");
            assert_eq!(order(&site(&keys, Some(&writer))), of_existing, "{keys}");
            let with_port = site(&format!("{keys}, ports: [{{target: 22, published: 22, mode: host}}]"), None);
            assert_eq!(order(&with_port), StopFirst, "{keys}");
        }
    }
}

#[test]
fn a_global_service_that_writes_data_never_runs_twice_on_a_node_unless_a_label_allows_it() {
    assert_eq!(order(&site("deploy: {mode: global}", None)), StartFirst);
    for source in ["v", "/srv/files"] {
        let writer = site(&format!("volumes: ['{source}:/v'], deploy: {{mode: global}}"), None);
        assert_eq!(order(&writer), StopFirst, "{source}");

        let reader = site(&format!("volumes: ['{source}:/v:ro'], deploy: {{mode: global}}"), None);
        assert_eq!(order(&reader), StartFirst, "{source}");

        let deploy = "deploy: {mode: global, labels: {skep.volumes.concurrent: /v}}";
        let sharer = site(&format!("volumes: ['{source}:/v'], {deploy}"), None);
        assert_eq!(order(&sharer), StartFirst, "{source}");
    }
}

#[test]
fn a_global_service_that_stops_first_for_its_data_is_warned_of_its_gap() {
    let global =
        |mount: &str, deploy: &str| site(&format!("volumes: ['{mount}'], deploy: {{mode: global, {deploy}}}"), None);
    for mount in ["v:/v", "/srv/files:/v"] {
        let writer = global(mount, "labels: {}");
        let (gap, said) = forced(&writer);
        assert_eq!(gap, None, "{mount}");
        for advice in ["if it runs on only one node, the requests", "concurrent=/v ", "order start-first"] {
            assert!(said.contains(advice), "{said}");
        }
        assert_eq!(Gaps::default().warnings(Some(&writer), &writer), Vec::<String>::new());

        let (gap, said) = forced(&global(mount, "update_config: {parallelism: 0}"));
        assert_eq!(gap, Some(GapCause::Data), "{mount}");
        assert!(said.contains("so the requests of its routes wait") && said.contains("concurrent=/v "), "{said}");

        for deploy in ["labels: {skep.volumes.concurrent: /v}", "update_config: {order: start-first}"] {
            let (gap, said) = forced(&global(mount, deploy));
            assert_eq!(gap, None, "{deploy}");
            assert!(!said.contains("stops before") && !said.contains("has no effect"), "{said}");
        }
    }
}

#[test]
fn the_advice_names_every_obstacle_and_the_warning_stays_until_all_are_gone() {
    let mounts = "volumes: ['v:/v', '/srv/files:/files']";
    let port = "ports: [{target: 22, published: 222, mode: host}]";
    let first = "update_config: {order: start-first}";
    let (gap, said) = forced(&site(&format!("{mounts}, {port}"), None));
    assert_eq!(gap, Some(GapCause::Data));
    for advice in ["wait for up to 30 s", "concurrent=/v,/files ", "port 222 in ingress mode", "order start-first"] {
        assert!(said.contains(advice), "{said}");
    }
    let with = |items: &str| format!("{mounts}, deploy: {{{first}, labels: {{skep.volumes.concurrent: '{items}'}}}}");
    let (gap, said) = forced(&site(&with("v"), None));
    assert_eq!(gap, Some(GapCause::Data));
    assert!(said.contains("start-first has no effect") && said.contains("concurrent=v,/files "), "{said}");
    assert!(
        forced(&site(&with("v,/file"), None)).1.contains("/file in the label skep.volumes.concurrent has no effect")
    );
    assert_eq!(forced(&site(&format!("{}, {port}", with("v,/files")), None)).0, Some(GapCause::HostPort));
    assert_eq!(forced(&site(&with("v,/files"), None)), (None, String::new()));
}

#[test]
fn a_job_and_replicas_that_take_turns_have_no_gap() {
    let gap = |deploy: &str| forced(&deployed(&format!("volumes: ['v:/v'], deploy: {{{deploy}}}"), true, None)).0;
    assert_eq!(["mode: replicated-job", "replicas: 2", "replicas: 0"].map(gap), [None; 3]);
    assert_eq!(gap("replicas: 1"), Some(GapCause::Data));
}

#[test]
fn replicas_that_are_meant_to_share_a_volume_get_no_warning() {
    let said = |keys: &str| forced(&site(keys, None)).1;
    assert!(said("volumes: ['v:/v'], deploy: {replicas: 2}").contains("add the label skep.volumes.concurrent=/v;"));
    assert_eq!(said("volumes: ['v:/v'], deploy: {replicas: 2, labels: {skep.volumes.concurrent: /v}}"), "");
    assert_eq!(said("volumes: ['v:/v:ro'], deploy: {replicas: 2, labels: {skep.drain: 1m}}"), "");
}

/// Returns the warnings of a deploy that changes the command of `app`, beside the unchanged service `web`.
fn warnings_of_new_backend(web: &str, app: &str) -> String {
    let stack = |command: &str| {
        compose_stack(&format!("services: {{web: {{image: w, {web}}}, app: {{image: a, command: {command}, {app}}}}}"))
    };
    let mut existing = Existing::default();
    let first = DeployPlan::new(&stack("old"), &existing, false, &mut Warnings::default()).unwrap();
    for spec in first.steps.iter().filter_map(Step::created) {
        existing.services.push(Service { spec: spec.clone(), ..Service::default() });
    }
    let mut warnings = Warnings::default();
    DeployPlan::new(&stack("new"), &existing, false, &mut warnings).unwrap();
    warnings.messages().join("\n")
}

#[test]
fn a_deploy_warns_of_the_gap_of_a_service_that_a_site_depends_on() {
    let route = "deploy: {labels: {skep.route: 'a.example.com:80'}}";
    let site = format!("{route}, depends_on: [app]");
    let said = warnings_of_new_backend(&site, "");
    assert!(said.contains("s_app stops before its new tasks start, so s_web may fail requests"), "{said}");

    for (web, app) in [
        (site.as_str(), "deploy: {update_config: {order: start-first}}"),
        (site.as_str(), "deploy: {replicas: 2}"),
        (route, ""),
        ("depends_on: [app]", ""),
    ] {
        assert_eq!(warnings_of_new_backend(web, app), "", "{web}; {app}");
    }
}

#[test]
fn a_service_that_writes_to_a_file_server_stops_first_unless_a_label_allows_two_tasks() {
    for (source, shared) in [("nas", ""), ("/mnt/nas", "skep.volumes.shared: /v,")] {
        let keys = |mode: &str, labels: &str| {
            format!("volumes: ['{source}:/v:{mode}'], deploy: {{labels: {{{shared} {labels}}}}}")
        };
        let writer = site(&keys("rw", ""), None);
        let (gap, said) = forced(&writer);
        assert_eq!((order(&writer), gap), (StopFirst, Some(GapCause::Data)), "{source}");
        assert!(said.contains("concurrent=/v "), "{said}");
        assert_eq!(order(&site(&keys("ro", ""), None)), StartFirst, "{source}");
        let sharer = site(&keys("rw", "skep.volumes.concurrent: /v"), Some(&writer));
        assert_eq!(order(&sharer), StartFirst, "{source}");

        // Version 0.8.0 has deployed the writer with the order start-first.
        let old = ServiceSpec { update: sharer.update, rollback: sharer.rollback, ..writer };
        let new = site(&keys("rw", ""), Some(&old));
        assert_eq!(order(&new), StopFirst, "{source}");
        assert!(settings::TaskTemplate::of(&new).is_met_by(&settings::TaskTemplate::of(&old)), "{source}");
    }
}
