//! `skep stack` and `skep network`, and taking turns on one stack with the docker CLI.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::needs;
use super::swarm::{Ended, skep_with_input};
use super::workloads::{Cluster, is_alive, pids};

fn write(cluster: &Cluster, name: &str, text: impl AsRef<[u8]>) -> String {
    let path = cluster.shared_dir().join(name);
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Deploys `text` as the stack `s`.
fn deploy(cluster: &Cluster, flags: &str, text: &str) -> Ended {
    cluster.run(&format!("stack deploy {flags} -c {} s", write(cluster, "stack.yml", text)))
}

fn column(rows: &[Value], key: &str) -> BTreeSet<String> {
    rows.iter().map(|row| row[key].as_str().unwrap().to_owned()).collect()
}

fn names(cluster: &Cluster, kind: &str) -> Vec<String> {
    column(&cluster.rows(&format!("{kind} ls")), "name").into_iter().collect()
}

fn sleepers(replicas: u32) -> String {
    format!(
        "services:
  a:
    image: host
    command: sleep 1000
    environment: {{K: k, B: 1.5, Z: z}}
    networks: [q, p]
    secrets: [key]
    deploy: {{replicas: {replicas}, update_config: {{monitor: 1ms}}}}
networks: {{p: {{}}, q: {{}}}}
secrets: {{key: {{file: key}}}}"
    )
}

#[test]
fn a_stack_is_deployed_listed_scaled_pruned_and_removed() {
    let cluster = Cluster::start(1, 0);
    write(&cluster, "key", "one");
    let planned = deploy(&cluster, "--dry-run", &sleepers(2)).ok();
    assert_eq!(planned, "create network s_p\ncreate network s_q\ncreate secret  s_key\ncreate service s_a");
    deploy(&cluster, "", &sleepers(2).replace("[key]", "[kye]")).refused(3, &["stack.yml, line 7", "kye"]);
    assert_eq!(names(&cluster, "network"), ["host", "ingress"]);

    assert_eq!(deploy(&cluster, "", &sleepers(2)).ok(), planned);
    let first = column(&cluster.running("s_a"), "id");
    let again = deploy(&cluster, "-q", &sleepers(2));
    assert!(!again.stderr.contains("other settings"), "{again:?}");
    assert_eq!(again.ok(), planned.replace("create", "keep  "));
    assert!(deploy(&cluster, "", &sleepers(3)).ok().ends_with("update service s_a: mode"));
    let tasks = cluster.rows("stack ps s");
    assert!(first.len() == 2 && tasks.len() == 3 && column(&tasks, "id").is_superset(&first), "{tasks:?}");
    assert_eq!(cluster.rows("stack ls"), [json!({ "name": "s", "services": 1, "running": 3, "desired": 3 })]);

    deploy(&cluster, "--prune", &sleepers(1).replace("  a:", "  b:")).ok();
    assert_eq!(column(&cluster.rows("stack services s"), "name"), ["s_b".to_owned()].into());
    let processes = [pids(&tasks), pids(&cluster.running("s_b"))].concat();
    cluster.run("stack rm --detach=false s").ok();
    assert!(!processes.into_iter().any(is_alive));
    assert_eq!([names(&cluster, "service"), names(&cluster, "secret")].concat(), [""; 0]);
    cluster.run("stack services s").refused_with_hint(3, &["no stack is named s"]);
}

#[test]
fn a_stack_is_deployed_again_at_once_after_its_removal() {
    let cluster = Cluster::start(1, 0);
    // Its tasks ignore the stop signal, so they still use the old network during the next deploy.
    let file = "services: {a: {image: host, command: [sh, -c, 'trap \"\" TERM; sleep 1000'], stop_grace_period: 2s}}";
    for _ in 0..3 {
        assert_eq!(deploy(&cluster, "", file).ok(), "create network s_default\ncreate service s_a");
        cluster.run("stack rm s").ok();
    }
    assert_eq!(names(&cluster, "network"), ["host", "ingress"]);
}

#[test]
fn a_deploy_that_is_rolled_back_exits_7_and_the_good_file_then_exits_0() {
    let cluster = Cluster::start(1, 0);
    let file = |test: &str| {
        let check = format!("{{test: '{test}', interval: 50ms, retries: 1}}");
        let policies = "update_config: {failure_action: rollback, order: start-first}, rollback_config: {monitor: 1ms}";
        format!("services: {{a: {{image: host, command: sleep 1000, healthcheck: {check}, deploy: {{{policies}}}}}}}")
    };
    deploy(&cluster, "", &file("true")).ok();
    let first = pids(&cluster.running("s_a"));
    let failed = deploy(&cluster, "", &file("false"));
    assert!(failed.code == Some(7) && failed.stderr.contains("service s_a did not converge"), "{failed:?}");
    assert_eq!(cluster.rows("stack services s")[0]["update_state"], "rollback_completed");
    deploy(&cluster, "", &file("true")).ok();
    assert_eq!(pids(&cluster.running("s_a")), first);
}

#[test]
fn a_changed_secret_gets_a_new_version_and_its_service_can_roll_back() {
    let cluster = Cluster::start_without_root(1, 0);
    let file = "services:
  a:
    image: host
    command: sh -c 'cat $$SKEP_SECRETS_DIR/key; exec sleep 1000'
    secrets: [key]
    deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
secrets: {key: {file: key}}";
    for content in ["one", "two"] {
        write(&cluster, "key", format!("{content}\n"));
        deploy(&cluster, "", file).ok();
        cluster.await_logs("s_a", &format!("| {content}"), 1);
    }
    assert!(deploy(&cluster, "", file).ok().lines().all(|step| step.starts_with("keep")));
    assert_eq!(names(&cluster, "secret"), ["s_key", "s_key.v2"]);
    cluster.run("service rollback s_a").ok();
    cluster.await_logs("s_a", "| one", 2);
    cluster.run("stack rm s").ok();
    assert_eq!(names(&cluster, "secret"), [""; 0]);
}

#[test]
fn docker_and_skep_take_turns_without_replacing_a_task() {
    if !needs::tool("docker") {
        return;
    }
    let cluster = Cluster::start(1, 0);
    write(&cluster, "key", "one");
    let docker = |replicas| {
        let output = Command::new("docker")
            .arg(format!("--host=unix://{}/docker.sock", cluster.manager().dir.display()))
            .args([
                "stack",
                "deploy",
                "--resolve-image=never",
                "-c",
                &write(&cluster, "stack.yml", sleepers(replicas)),
                "s",
            ])
            .env("DOCKER_CONFIG", cluster.shared_dir())
            .env_remove("DOCKER_CONTEXT")
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        cluster.run("service wait s_a").ok();
    };
    docker(2);
    let first = column(&cluster.running("s_a"), "id");
    let steps = deploy(&cluster, "", &sleepers(2)).ok();
    assert!(steps.lines().all(|step| step.starts_with("keep")), "{steps}");
    deploy(&cluster, "", &sleepers(3)).ok();
    docker(4);
    let tasks = column(&cluster.rows("stack ps s"), "id");
    assert!(first.len() == 2 && tasks.len() == 4 && tasks.is_superset(&first), "{tasks:?}");
}

#[test]
fn config_needs_no_swarm_and_reads_files_as_windows_saves_them() {
    let dir = tempfile::tempdir().unwrap();
    let env_file = dir.path().join(".env");
    fs::write(&env_file, "\u{feff}GREETING=\"grüß dich\"\r\n").unwrap();
    let config = |text: &[u8]| {
        skep_with_input(text, |command| {
            command.args(["--json", "stack", "config", "-c", "-", "--env-file"]).arg(&env_file);
        })
    };
    let text =
        "\u{feff}services:\r\n  a:\r\n    image: host\r\n    command:\r\n    - |\r\n      é\r\n      $GREETING\r\n";
    let expected = json!({ "services": { "a": { "image": "host", "command": ["é\ngrüß dich\n"] } } });
    assert_eq!(config(text.as_bytes()).json(), expected);
    assert_eq!(config(&text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).json(), expected);
    let latin1 = config(b"services:\n  \xe9: {}\n");
    assert!(latin1.code == Some(3) && latin1.stderr.contains("line 2: not UTF-8"), "{latin1:?}");
    let unmarked = config(&"services: {}\n".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    assert!(unmarked.code == Some(3) && unmarked.stderr.contains("without a byte order mark"), "{unmarked:?}");
}

#[test]
fn services_join_and_leave_networks_by_name() {
    let cluster = Cluster::start(1, 0);
    let front = cluster.run("network create --subnet 10.20.0.0/24 --attachable --label tier=1 front").ok();
    let back = cluster.run("network create -d overlay back").ok();
    cluster.run("network create --ingress -o encrypted secret").refused(3, &["--encrypt-traffic"]);
    let listed = cluster.rows("network ls -f label=tier -f driver=overlay");
    assert_eq!((listed.len(), &listed[0]["subnet"]), (1, &json!("10.20.0.0/24")));
    assert_eq!(cluster.run("network inspect --json front").json()["spec"]["attachable"], true);

    let networks = || cluster.run("service inspect --json web").json()["spec"]["task"]["networks"].clone();
    cluster.run("service create --name web --network nowhere host sleep 1000").refused(3, &["nowhere"]);
    cluster.run("service create --name web --update-monitor 1ms --network name=front,alias=www host sleep 1000").ok();
    assert_eq!((&networks()[0]["target"], &networks()[0]["aliases"]), (&json!(front), &json!(["www"])));
    cluster.run("network rm front").refused(3, &["web"]);
    cluster.run("service update --network-rm front --network-add back web").ok();
    assert_eq!(column(networks().as_array().unwrap(), "target"), [back].into());
    cluster.run("network rm -f nowhere front").ok();
    assert_eq!(names(&cluster, "network"), ["back", "host", "ingress"]);
}
