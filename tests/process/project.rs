//! The commands of a Compose project: variables in the swarm, and changes of single services.

use std::fs;

use super::command::eventually;
use super::swarm::{Ended, skep};
use super::workloads::Cluster;

/// Starts a manager, and writes the project `shop` with these services.
fn start(services: &str) -> Cluster {
    let cluster = Cluster::start(1, 0);
    let app = "{image: host, command: sleep 1000, deploy: {update_config: {monitor: 1ms}}}";
    let file = format!("name: shop\nx-app: &app {app}\nservices:{services}");
    fs::write(cluster.shared_dir().join("compose.yaml"), file).unwrap();
    cluster
}

fn in_project(cluster: &Cluster, line: &str) -> Ended {
    skep(|command| {
        command.args(line.split(' ')).env("SKEP_SOCKET", cluster.manager().socket()).current_dir(cluster.shared_dir());
    })
}

#[test]
fn a_checkout_without_dotenv_works_with_the_variables_of_the_swarm() {
    let cluster = start("\n  web: {<<: *app, environment: ['KEY=${KEY:?}']}");
    let run = |line: &str| in_project(&cluster, line);
    run("up").refused_with_hint(3, &["KEY needs a value", "skep env set"]);
    let dotenv = cluster.shared_dir().join(".env");
    fs::write(&dotenv, "KEY=hunter2\n").unwrap();
    run("up").ok();
    run("env set --generate KEY").refused_with_hint(3, &["overwrites nothing"]);
    assert_eq!(run("env import .env").ok(), "create variable KEY");
    fs::remove_file(&dotenv).unwrap();

    assert_eq!(run("env set --generate KEY SALT").ok(), "keep   variable KEY\ncreate variable SALT");
    assert!(run("stack deploy --compose").ok().ends_with("keep   service shop_web"));
    run("up web").refused_with_hint(2, &["skep up --only web"]);
    assert!(run("stack config --compose --stack shop").ok().contains("hunter2"));
    for line in ["env set KEY=hunter3", "up", "ps", "logs", "stack history"] {
        run(line).ok();
    }
    assert_eq!(run("exec web printenv KEY").ok(), "hunter3");
    run("rollback").ok();
    assert_eq!(run("exec web printenv KEY").ok(), "hunter2");
    for text in [run("events").ok(), cluster.manager().log_since(0)] {
        assert!(text.contains("SALT") && !text.contains("hunter"), "{text}");
    }

    run("stack rm shop").ok();
    assert_eq!(run("env ls").ok(), "KEY\nSALT");
    run("down --volumes").refused(3, &["DELETES the variables KEY, SALT"]);
    run("down --volumes --yes").ok();
    assert_eq!(run("env ls").ok(), "");
}

#[test]
fn a_deploy_of_one_service_does_not_hide_that_another_lacks_its_dotenv() {
    let cluster = start("\n  db: *app\n  web: {<<: *app, environment: ['KEY=${KEY}']}");
    let dotenv = cluster.shared_dir().join(".env");
    fs::write(&dotenv, "KEY=hunter2\n").unwrap();
    in_project(&cluster, "up").ok();
    fs::remove_file(&dotenv).unwrap();
    in_project(&cluster, "up --only db").ok();
    in_project(&cluster, "up").refused(3, &["because .env is missing"]);
}

#[test]
fn single_services_are_deployed_stopped_and_started_and_a_stop_ends_an_awaited_job() {
    let cluster = start(
        "
  db: *app
  migrate: {<<: *app, depends_on: [db]}
  web: {<<: *app, depends_on: {migrate: {condition: service_completed_successfully}}}",
    );
    let run = |line: &str| in_project(&cluster, line);
    run("up --only db").ok();
    assert_eq!(cluster.rows("service ls").len(), 1);
    assert_eq!(run("stop db").ok(), "stop   service shop_db");
    assert!(cluster.running("shop_db").is_empty());
    assert_eq!(run("start db").ok(), "start  service shop_db");
    let task = cluster.running("shop_db")[0]["id"].clone();

    std::thread::scope(|scope| {
        let deploy = scope.spawn(|| run("up --no-rollback"));
        eventually("the job exists", || (cluster.rows("service ls").len() == 2).then_some(()));
        let running_attempts = || cluster.rows("service ps shop_migrate -f state=running").len();
        eventually("the job runs", || (running_attempts() == 1).then_some(()));
        run("stop migrate").ok();
        assert_eq!(running_attempts(), 0);
        deploy.join().unwrap().refused(7, &["shop_migrate"]);
    });
    assert_eq!(cluster.rows("service ls").len(), 2, "web must not start after half a migration");
    assert_eq!(cluster.running("shop_db")[0]["id"], task);
}

#[test]
fn a_project_that_has_only_the_name_of_its_directory_changes_no_stack_of_another_directory() {
    let cluster = Cluster::start(1, 0);
    let run = |project: &str, line: &str| {
        let directory = cluster.shared_dir().join(project).join("app");
        let web = format!("image: host, command: sleep 1000, environment: [SITE={project}], deploy: {{replicas: 0}}");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("compose.yaml"), format!("services: {{web: {{{web}}}}}")).unwrap();
        skep(|command| {
            command.args(line.split(' ')).env("SKEP_SOCKET", cluster.manager().socket()).current_dir(&directory);
        })
    };
    run("shop", "up").ok();
    for line in [
        "up --yes",
        "stack deploy --compose",
        "down --volumes --yes",
        "stop web",
        "rollback --yes",
        "stack restart",
        "env set KEY=1",
    ] {
        run("blog", line).refused_with_hint(3, &["was deployed from", "shop/app", "`name: app`"]);
    }
    assert!(run("blog", "service inspect app_web").ok().contains("SITE=shop"));
    for line in ["ps", "env set --stack app KEY=1", "up app", "up"] {
        run("blog", line).ok();
    }
}

#[test]
fn a_value_that_would_not_run_as_it_is_written_is_refused_and_the_hint_is_accepted() {
    let cluster = start("\n  web: {<<: *app, command: sleep 1 && sleep 1000, environment: {PIN: 012345}}");
    let file = cluster.shared_dir().join("compose.yaml");
    for (written, hinted) in [
        ("command: sleep 1 && sleep 1000", r#"command: [sh, -c, "sleep 1 && sleep 1000"]"#),
        ("PIN: 012345", r#"PIN: "012345""#),
    ] {
        for line in ["up --yes", "stack deploy --compose"] {
            in_project(&cluster, line).refused_with_hint(3, &[hinted]);
        }
        assert!(cluster.rows("service ls").is_empty());
        fs::write(&file, fs::read_to_string(&file).unwrap().replace(written, hinted)).unwrap();
    }
    in_project(&cluster, "up").ok();
    assert_eq!(in_project(&cluster, "exec web printenv PIN").ok(), "012345");
}

#[test]
fn an_override_file_applies_only_after_somebody_has_named_it() {
    let cluster = start("\n  web: *app");
    let write = |name: &str, text: &str| fs::write(cluster.shared_dir().join(name), text).unwrap();
    let is_debugging = || cluster.run("service inspect shop_web").ok().contains("DEBUG=1");
    let both = "-c compose.yaml -c compose.override.yaml";
    let check_refusal = || {
        for line in ["up --yes", "stack deploy --compose"] {
            in_project(&cluster, line).refused_with_hint(3, &[both]);
        }
    };
    write("compose.override.yaml", "services: {web: {environment: {DEBUG: '1'}}}");
    check_refusal();
    in_project(&cluster, "up -c compose.yaml").ok();
    check_refusal();
    assert!(!is_debugging());

    in_project(&cluster, &format!("up {both}")).ok();
    in_project(&cluster, "up").ok();
    assert!(is_debugging());

    in_project(&cluster, "up -c compose.yaml").ok();
    check_refusal();
    write(".env", "COMPOSE_FILE=compose.yaml:compose.override.yaml");
    in_project(&cluster, "up").ok();
    assert!(is_debugging());
}

#[test]
fn a_restriction_without_effect_is_refused_also_for_a_service_that_runs() {
    let cluster = start("\n  web: {<<: *app}");
    let deploy = "stack deploy --yes -c compose.yaml";
    in_project(&cluster, deploy).ok();
    let file = cluster.shared_dir().join("compose.yaml");
    let original = fs::read_to_string(&file).unwrap();
    for (keys, hint) in [("network_mode: none", "--compose"), ("ports: ['${NO_PORT}:80']", "${NO_PORT:-}")] {
        fs::write(&file, original.replace("<<: *app", &format!("<<: *app, {keys}"))).unwrap();
        in_project(&cluster, deploy).refused_with_hint(3, &[hint]);
    }

    cluster.run("service update --container-label-add skep.firewall=80 shop_web").refused_with_hint(3, &["--label"]);
    let option = "network create --opt com.docker.network.bridge.enable_icc";
    cluster.run(&format!("{option}=false apart")).refused_with_hint(3, &["separate networks"]);
    cluster.run(&format!("{option}=true together")).ok();
}

#[test]
fn a_recovery_key_is_not_put_into_the_project() {
    let cluster = start("\n  web: *app");
    in_project(&cluster, "backup enable /nonexistent --key-file key").refused_with_hint(3, &["--key-in-project"]);
    assert!(!cluster.shared_dir().join("key").exists());
}
