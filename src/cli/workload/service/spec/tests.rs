use clap::Parser as _;
use serde_json::{Value, json};

use super::*;
use crate::grammar::{Cli, Command};
use crate::workload::service::ServiceCommand;
use skep_deploy::syntax::values;

fn parse(line: &str) -> Result<ServiceCommand, String> {
    let words = shlex::split(&format!("skep service {line}")).unwrap();
    match Cli::try_parse_from(words).map_err(|error| error.to_string())?.command {
        Command::Service(command) => Ok(command),
        other => panic!("{other:?}"),
    }
}

fn created(line: &str) -> Result<ServiceSpec, String> {
    let ServiceCommand::Create(args) = parse(&format!("create --name web {line}"))? else { panic!("{line}") };
    Ok(create(&args.flags).map_err(|failure| failure.message)?.0)
}

fn updated(first: &str, line: &str) -> (ServiceSpec, Vec<String>) {
    let mut spec = created(&format!("{first} host true")).unwrap();
    let ServiceCommand::Update(args) = parse(&format!("update {line} web")).unwrap() else { panic!("{line}") };
    let warnings = Edit::new(&args.flags).unwrap().apply(&mut spec).unwrap();
    (spec, warnings)
}

/// `path` is a JSON pointer into the spec; `~` stands for the container.
#[track_caller]
fn check(flags: &str, path: &str, expected: Value) {
    let spec = json!(created(&format!("{flags} host true")).unwrap());
    assert_eq!(spec.pointer(&path.replace('~', "/task/runtime/container")), Some(&expected), "{flags}");
}

#[test]
fn everything_after_the_image_is_the_command() {
    let spec = created("--entrypoint 'sh -c' host --json 'a b' --replicas 3").unwrap();
    let container = spec.task.container().unwrap();
    assert_eq!(container.command, ["sh", "-c"]);
    assert_eq!(container.args, ["--json", "a b", "--replicas", "3"]);
    assert_eq!(created("host -- sleep 1"), created("host sleep 1"));
}

#[test]
fn without_flags_the_optional_parts_of_a_spec_stay_absent() {
    let mut expected = ServiceSpec::default();
    expected.annotations.name = "web".to_owned();
    container_of(&mut expected).unwrap().image = "nginx".to_owned();
    assert_eq!(created("nginx"), Ok(expected));
}

#[test]
fn numbers_are_read_as_docker_reads_them() {
    for (text, ms) in [
        ("0", 0),
        ("1.5s", 1500),
        ("1m30s", 90_000),
        (".5h", 1_800_000),
        ("1us", 1),
        ("1.μs", 1),
        ("1h.5m", 3_630_000),
        ("1.5ns", 1),
        ("2d", 172_800_000),
    ] {
        assert_eq!(values::duration_ms(text), Ok(ms), "{text}");
    }
    for text in ["", "5", "s", "-1s", "1.2.3s", "1s5", "1 s", "300000d", "9999999999999999999999999999999999999999h"] {
        assert!(values::duration_ms(text).is_err(), "{text}");
    }
    for (text, bytes) in [("7", 7), ("512M", 512 << 20), ("1.5GiB", 3 << 29), ("2kb", 2048), ("1 g", 1 << 30)] {
        assert_eq!(values::bytes(text), Ok(bytes), "{text}");
    }
    for text in ["", "M", "-1", "1x", "1,5G", "9999999P"] {
        assert!(values::bytes(text).is_err(), "{text}");
    }
    check("--limit-cpu 0.29", "/task/resources/limits/nano_cpus", json!(290_000_000));
}

#[test]
fn one_flag_of_a_policy_brings_dockers_defaults_for_the_rest() {
    let config = |order| json!({"parallelism": 1, "delay_ms": 0, "failure_action": "pause", "monitor_ms": 5000, "max_failure_ratio": 0.0, "order": order});
    check("--update-order start-first", "/update", config("start_first"));
    check("--update-order start-first", "/rollback", Value::Null);
    check("--rollback-order start-first", "/rollback", config("start_first"));
    check("--restart-condition on-failure", "/task/restart/delay_ms", json!(5000));
}

#[test]
fn a_job_runs_all_its_tasks_at_once_unless_told_otherwise() {
    let job = |at_once, total| json!({"replicated_job": {"max_concurrent": at_once, "total_completions": total}});
    check("--mode replicated-job --replicas 20", "/mode", job(20, 20));
    check("--mode replicated-job --replicas 20 --max-concurrent 4", "/mode", job(4, 20));
    assert_eq!(
        json!(updated("--mode replicated-job --replicas 20 --max-concurrent 4", "--replicas 9").0.mode),
        job(4, 9)
    );
}

#[test]
fn ports_have_a_short_form_a_long_form_and_ranges() {
    let ports = |flags: &str| {
        let spec = created(&format!("{flags} host true")).unwrap();
        crate::workload::service::rows::ports(&spec.endpoint.unwrap().ports)
    };
    assert_eq!(ports("-p 8080:80 -p 53/udp"), "*:8080->80/tcp,*:0->53/udp");
    assert_eq!(ports("-p 8000-8001:90-91 -p 70-71:7"), "*:8000->90/tcp,*:8001->91/tcp,*:70->7/tcp,*:71->7/tcp");
    assert_eq!(ports("--publish mode=host,target=80,published=81,protocol=udp"), "81->80/udp");
}

#[test]
fn long_forms_fill_their_fields() {
    check("--secret key", "~/secrets/0/target", json!({"name": "key", "uid": "", "gid": "", "mode": 0o444}));
    let target = json!({"name": "/etc/a", "uid": "1", "gid": "2", "mode": 0o400});
    check("--config src=a,target=/etc/a,uid=1,gid=2,mode=0400", "~/configs/0/target", target);
    check("--mount type=bind,src=/a,dst=/b,ro", "~/mounts/0/read_only", json!(true));
    check(r#"--mount 'dst=/b,"volume-opt=o=a,b"'"#, "~/mounts/0/kind/volume/driver/options/o", json!("a,b"));
    check("--ulimit nofile=10:20", "~/ulimits/0", json!({"name": "nofile", "soft": 10, "hard": 20}));
    check("--host db:::1", "~/hosts", json!(["::1 db"]));
    check("-e A=1 -e B=2 -e A=3", "~/env", json!(["A=3", "B=2"]));
    check("--placement-pref spread=node.labels.zone", "/task/placement/preferences", json!(["node.labels.zone"]));
    check("--cap-drop all --cap-add net_admin", "~/capability_add", json!(["CAP_NET_ADMIN"]));
    check("-dt --replicas 2 --replicas 3", "/mode/replicated/replicas", json!(3));
}

#[test]
fn bad_values_are_refused_with_what_is_expected() {
    for (flags, expected) in [
        ("-p 0", "not a port"),
        ("-p 70000:80", "not a port"),
        ("-p 127.0.0.1:80:80", "leave out the IP address"),
        ("-p 80-82:90-91", "differ in length"),
        ("-p published=80", "target is missing"),
        ("--secret source=a,mode=644", "leading 0"),
        ("--secret target=a", "source=NAME"),
        ("--mount type=bind,dst=/a,volume-nocopy", "has no field volume-nocopy"),
        ("--limit-cpu 0.0000000001", "nine decimals"),
        ("--generic-resource gpu=first", "KIND=COUNT"),
        ("--mode global --replicas 2", "--replicas does not apply"),
        ("--max-concurrent 2", "--max-concurrent does not apply"),
        ("--no-healthcheck --health-cmd true", "cannot be used with"),
        ("--network alias=a", "expected NAME"),
        ("--entrypoint \"'\"", "not closed"),
        ("-p 1-65535 -p 1-65535/udp", "131070 ports, and the limit is 256"),
        ("--replicas 1000001", "limit of 1000000"),
        ("--replicas 99999999999999999999", "from 0 to 1000000"),
        ("--stop-grace-period 300y", "at most 292 years"),
        (&format!("-e A={}", "x".repeat(200_000)), "the limit is 131072"),
    ] {
        let error = created(&format!("{flags} host true")).unwrap_err();
        assert!(error.contains(expected), "{flags}: {error}");
    }
    assert!(parse("update --rollback --env-add A=1 web").unwrap_err().contains("cannot be used with"));
}

#[test]
fn an_update_gives_the_spec_that_a_create_with_the_result_would() {
    for (first, change, result) in [
        ("-e A=1 -e B=2", "--env-add A=3 --env-rm B --env-add C=4", "-e A=3 -e C=4"),
        ("-p 80:80 -p 81:81", "--publish-rm 81 --publish-add 80:90", "-p 80:90"),
        ("-p 1:1 -p 2:2 -p 3:9 -p 4:4/udp", "--publish-rm 1-8", "-p 3:9 -p 4:4/udp"),
        ("-p 1:9 -p published=2,target=9,mode=host -p 3:3", "--publish-rm 9", "-p 3:3"),
        ("-p 1:9 -p published=2,target=9,mode=host", "--publish-rm target=9,mode=host", "-p 1:9"),
        (
            "-p 1:9 -p published=2,target=9,mode=host",
            "--publish-rm target=9,mode=ingress",
            "-p published=2,target=9,mode=host",
        ),
        ("-p 80:90 -p 81:90 -p 82:90", "--publish-rm 80-81:90-91 --publish-rm 82-83:90", "-p 81:90"),
        ("--log-driver local", "--log-opt max-file=2", "--log-driver local --log-opt max-file=2"),
        ("--secret src=v1,target=key", "--secret-add src=v2,target=key", "--secret src=v2,target=key"),
        ("--constraint 'a == b' --constraint c==d", "--constraint-rm a==b", "--constraint c==d"),
        ("-l a=1 -l b --host x:1.1.1.1", "--label-rm a --host-rm x", "-l b"),
        ("--cap-add chown --read-only", "--cap-drop chown --read-only=false", ""),
        ("--health-cmd true --health-retries 2", "--no-healthcheck", "--no-healthcheck"),
        ("--update-delay 1s", "--update-parallelism 2", "--update-delay 1s --update-parallelism 2"),
    ] {
        assert_eq!(updated(first, change), (created(&format!("{result} host true")).unwrap(), Vec::new()), "{change}");
    }
    assert_eq!(updated("", "--image app --args '-v \"a b\"'").0, created("app -v 'a b'").unwrap());
    assert_eq!(updated("", "--force").0.task.force_update, 1);
}

#[test]
fn an_entry_that_is_added_again_keeps_its_place() {
    let (spec, _) = updated("-p 8080:80 -p 9090:90", "--publish-add 8080:81");
    assert_eq!(spec, created("-p 8080:81 -p 9090:90 host true").unwrap());
}

#[test]
fn a_removal_that_matches_nothing_is_reported() {
    let flags = "env label secret config constraint generic-resource ulimit group mount container-label host dns dns-option dns-search sysctl";
    for flag in flags.split(' ') {
        let (spec, warnings) = updated("", &format!("--{flag}-rm x"));
        assert_eq!(warnings, [format!("--{flag}-rm x: the service has no such entry")]);
        assert_eq!(spec, created("host true").unwrap());
    }
    assert_eq!(updated("-p 8080:80", "--publish-rm 8080 --placement-pref-rm spread=a").1.len(), 2);
}

#[test]
fn a_log_option_without_a_driver_is_for_the_default_one() {
    check("--log-opt max-size=10m", "/task/log_driver", json!({"name": "", "options": {"max-size": "10m"}}));
    assert_eq!(
        skep_manager::control::workload::check_service(&created("--log-opt max-file=3 host true").unwrap()),
        Ok(())
    );
}

fn warnings_of(line: &str) -> Vec<String> {
    let ServiceCommand::Create(args) = parse(&format!("create --name web {line}")).unwrap() else { panic!("{line}") };
    create(&args.flags).unwrap().1
}

#[test]
fn a_flag_without_effect_is_reported() {
    for (line, start) in [
        ("-l skep.disconnect.wait=1M app", "label skep.disconnect.wait: M means months"),
        ("-l Skep.schedule=x app", "label \"Skep.schedule\" has no effect"),
        ("-l skep.proxy-protocol=v2 -p 53/udp app", "label skep.proxy-protocol has no effect"),
        ("-l skep.dns.unready=true app", "label skep.dns.unready has no effect"),
        ("--mode global-job -l skep.update.deadline=1m app", "label skep.update.deadline has no effect"),
        ("--mode global-job -l 'skep.schedule=0 0 30 2 */2' app", "label skep.schedule: no day matches"),
        ("--mode global-job --update-parallelism 1 app", "the --update-* and --rollback-* flags"),
        ("--mode global-job --restart-condition any app", "--restart-condition any means on-failure"),
        ("--mode global --placement-pref spread=node.labels.a app", "placement-pref has no effect"),
        ("--mode global --replicas-max-per-node 2 app", "replicas-max-per-node has no effect"),
        ("--container-label skep.schedule=x app", "container-label skep.schedule has no effect"),
        ("--restart-condition none --restart-delay 1s app", "restart-delay has no effect"),
        ("--restart-condition none --restart-max-attempts 1 app", "restart-max-attempts has no effect"),
        ("--restart-window 1m app", "restart-window has no effect"),
        ("--update-parallelism 0 --update-delay 1s app", "update-delay has no effect"),
        ("--rollback-failure-action continue --rollback-max-failure-ratio .5 app", "rollback-max-failure-ratio"),
        ("--log-driver none --log-opt max-file=1 app", "log-opt has no effect"),
        ("--network name=host,alias=a app", "alias has no effect"),
        ("--network name=n,alias=a --network n app", "the network n is named more than once"),
        ("--cap-add chown --cap-drop CAP_CHOWN app", "--cap-drop CAP_CHOWN has no effect"),
        ("--mount type=tmpfs,src=/a,dst=/b app", "source of mount /b has no effect"),
        ("--mount dst=/b,consistency=cached app", "consistency of mount /b has no effect"),
        ("--health-cmd ' ' app", "health-cmd has no effect"),
        ("--health-interval 1s host true", "the timing of the health check has no effect"),
        ("--container-label a host true", "container-label has no effect"),
        ("--with-registry-auth host true", "--with-registry-auth has no effect"),
        ("-e PORT=80 -p 80 host true", "env PORT has no effect"),
        ("-e SKEP_HOST=a host true", "env SKEP_HOST has no effect"),
    ] {
        let warnings = warnings_of(line);
        assert!(warnings.len() == 1 && warnings[0].starts_with(start), "{line}: {warnings:?}");
    }
    assert!(updated("--no-healthcheck", "--health-retries 2").1[0].ends_with("the check is disabled"));
}

#[test]
fn flags_that_have_an_effect_are_not_reported() {
    for line in [
        "--health-interval 1s --container-label a -e PORT=80 -p 80 -l skep.proxy-protocol=v2 app",
        "--restart-window 1m --restart-max-attempts 2 -l skep.dns.unready=true --network n --network n app",
        "-e PORT=80 -e SKEP_SOCKET=/a --restart-condition none -l skep.update.deadline=1.5m host true",
    ] {
        assert_eq!(warnings_of(line), [""; 0], "{line}");
    }
}

#[test]
fn a_new_address_of_a_known_host_comes_first_and_the_old_one_is_named() {
    let check = |line: &str, hosts: &[&str], warns: bool| {
        let (spec, warnings) = updated("--host db:10.0.0.1", line);
        assert_eq!(spec.task.container().unwrap().hosts, hosts, "{line}");
        assert_eq!(warnings.iter().any(|it| it.contains("`--host-rm db:10.0.0.1`")), warns, "{warnings:?}");
    };
    check("--host-add db:10.0.0.2", &["10.0.0.2 db", "10.0.0.1 db"], true);
    check("--host-add db:10.0.0.2 --host-rm db", &["10.0.0.2 db"], false);
    check("--host-add db:10.0.0.1 --host-add db:10.0.0.2", &["10.0.0.1 db", "10.0.0.2 db"], false);
    check("--host-add db:fd00::1 --host-add web:10.0.0.2", &["10.0.0.1 db", "fd00::1 db", "10.0.0.2 web"], false);
}
