//! The history of a stack, its rollbacks, and its lease.

use serde_json::{Value, json};

use crate::frame::{Host, Https, IMAGE, Image, Lan, Load, run_alone};
use crate::needs;

const DEPLOY: &str = "stack deploy -q -c compose.yaml shop";
const QUICK: &str = "deploy: {update_config: {monitor: 1ms}}";

/// A manager. The `Lan` must outlive it.
fn manager(flags: &str) -> Option<(Lan, Host)> {
    let lan = Lan::start()?;
    let m = lan.host("m");
    m.start_node(flags);
    Some((lan, m))
}

/// Each service is a name and the keys of a mapping.
fn write_project(m: &Host, services: &[(&str, String)], rest: &str) {
    let services: String = services.iter().map(|(name, keys)| format!("  {name}: {{{keys}}}\n")).collect();
    m.write("compose.yaml", format!("name: shop\nservices:\n{services}{rest}\n"));
}

fn sleeper(seconds: u32) -> String {
    format!("image: host, command: sleep {seconds}, {QUICK}")
}

fn outcomes(m: &Host) -> String {
    m.rows("stack history shop").iter().map(|row| row["outcome"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

fn tasks(m: &Host, service: &str) -> Vec<Value> {
    let rows = m.rows(&format!("service ps shop_{service}")).into_iter();
    rows.filter(|row| row["state"] == "running").map(|row| row["id"].clone()).collect()
}

#[test]
fn a_rollback_returns_the_whole_stack_and_runs_no_job() {
    let Some((_lan, m)) = manager("") else { return };
    let log = m.path().join("ran").display().to_string();
    let job = |version: u32| {
        format!("image: host, command: [sh, -c, 'echo {version} >>{log}'], deploy: {{mode: replicated-job}}")
    };
    m.sh("install -m 666 /dev/null ran").ok();
    write_project(&m, &[("db", sleeper(1000)), ("web", sleeper(1001)), ("old", sleeper(1002)), ("job", job(1))], "");
    m.skep(DEPLOY).ok();
    m.skep(DEPLOY).ok();
    m.skep("stack rollback").refused_with_hint(3, &["no earlier revision"]);
    let db = tasks(&m, "db");
    write_project(&m, &[("db", sleeper(1000)), ("web", sleeper(2001)), ("new", sleeper(2002)), ("job", job(2))], "");
    m.skep(&format!("{DEPLOY} --prune")).ok();
    let changed = m.rows("stack history")[1]["changes"].clone();
    assert_eq!(changed[2], json!({"service": "shop_web", "action": "update", "fields": ["args"]}), "{changed}");

    let planned = m.skep("stack rollback --dry-run").ok();
    assert_eq!(outcomes(&m), "succeeded succeeded");
    assert_eq!(m.skep("stack rollback").ok(), planned);
    m.until_eq([1, 1, 0, 0], || [1001, 1002, 2001, 2002].map(|seconds| m.processes(&format!("sleep {seconds}"))));
    assert_eq!((db.len(), tasks(&m, "db")), (1, db));
    assert_eq!(m.sh("cat ran").ok(), "1\n2");
    assert_eq!(m.rows("stack history")[2]["rollback_to"], 1);
    m.skep("stack rollback --to 9").refused_with_hint(3, &["no revision 9"]);

    m.skep("stack rm shop").ok();
    m.skep("stack history").refused_with_hint(3, &["no stack named shop"]);
}

#[test]
#[ignore = "slow"]
fn a_migration_that_a_rollback_has_written_runs_with_the_next_change_of_its_dependant() {
    let Some((_lan, m)) = manager("") else { return };
    let log = m.path().join("ran").display().to_string();
    m.sh("install -m 666 /dev/null ran").ok();
    let up = |script: &str, version: u32| {
        let job = format!("image: host, command: [sh, -c, '{script} >>{log}']");
        let web = format!("{}, depends_on: {{job: {{condition: service_completed_successfully}}}}", sleeper(version));
        write_project(&m, &[("job", job), ("web", web)], "");
        m.skep("up")
    };
    up("echo ran", 1001).ok();
    up("false", 1001).refused_with_hint(7, &["the stack was rolled back"]);
    up("echo ran", 1001).ok();
    assert_eq!(m.sh("cat ran").ok(), "ran");
    up("echo ran", 1002).ok();
    assert_eq!(m.sh("cat ran").ok(), "ran\nran");
}

#[test]
#[ignore = "slow"]
fn a_deploy_keeps_its_lease_although_each_login_takes_longer_than_a_renewal_may() {
    let Some((_lan, m)) = manager("") else { return };
    m.write("ssh", "#!/bin/sh\nsleep 4\nexec skep dial-stdio\n");
    // The second service is written after the job, which outlasts a lease.
    let job = "image: host, command: sleep 14".to_owned();
    let web = format!("{}, depends_on: {{job: {{condition: service_completed_successfully}}}}", sleeper(1000));
    write_project(&m, &[("job", job), ("web", web)], "");
    m.sh("chmod +x ssh; PATH=$PWD:$PATH skep --socket ssh://m up").ok();
    assert_eq!(m.processes("sleep 1000"), 1);
    assert_eq!(outcomes(&m), "succeeded");
}

#[test]
#[ignore = "slow"]
fn deploys_take_turns_and_one_that_is_ended_or_suspended_blocks_nobody() {
    run_alone();
    let Some((_lan, m)) = manager("") else { return };
    // The deploy waits for the job, which waits for the file `go`.
    let begin = |version: u32| {
        let go = m.path().join("go").display().to_string();
        let job = format!("image: host, command: [sh, -c, 'until [ -e {go} ]; do sleep 0.1; done # {version}']");
        let web = format!("{}, depends_on: {{job: {{condition: service_completed_successfully}}}}", sleeper(version));
        write_project(&m, &[("job", job), ("web", web)], "");
        m.sh("rm -f go").ok();
        // `nsenter` stops itself when its own child is stopped.
        m.spawn("shell", "sh -c 'skep stack deploy -q --compose >>first.log 2>&1 & echo $! >first.pid; wait'");
        m.until(&format!("pgrep -f '[d]one # {version}'"));
    };
    begin(1001);
    m.skep(&format!("{DEPLOY} --timeout 12s")).refused_with_hint(4, &["uid 0 has been deploying shop", "still busy"]);
    m.spawn("second", "skep stack deploy -q --compose");
    m.until("grep 'waiting until' second.log; touch go");
    m.until("! pgrep -f '[s]kep stack deploy'");
    assert!(m.log("second").contains("keep   service shop_web"), "{}", m.log("second"));
    assert_eq!(outcomes(&m), "succeeded");

    begin(1002);
    m.kill("first", "TERM");
    assert_eq!(outcomes(&m), "succeeded interrupted");
    m.until("touch go; ! pgrep -f '[d]one # 1002'");

    begin(1003);
    m.sh("kill -STOP $(cat first.pid)").ok();
    m.sh("touch go").ok();
    m.until_eq("succeeded interrupted succeeded", || outcomes(&m));
    assert_eq!(m.processes("sleep 1003"), 1);
    m.sh("kill -CONT $(cat first.pid)").ok();
    m.until("! pgrep -f '[s]kep stack deploy'");

    begin(1004);
    m.kill("first", "KILL");
    // The rollback ends that deploy, and then leaves the job alone.
    m.skep("stack rollback --to 1 --timeout 3s").refused_with_hint(4, &["the job shop_job is still running"]);
    m.sh("pgrep -f '[d]one # 1004'").ok();
    m.skep("stop shop_job").ok();
    m.skep("stack rollback --to 1").ok();
    m.until_eq(0, || m.processes(".*done # 1004"));
}

#[test]
#[ignore = "slow"]
fn revisions_keep_their_images_and_secrets_and_a_rollback_asks_before_it_does_harm() {
    let Some((_lan, m)) = manager("--containers builtin") else { return };
    let Some(image) = Image::busybox() else { return };
    for version in 1..=4 {
        image.write("version", version.to_string());
        m.skep(&format!("image push -q {}", image.archive("app:latest"))).ok();
        m.write("key", version.to_string());
        let db =
            format!("image: app, command: sleep 1000, init: true, volumes: ['data:/data'], secrets: [key], {QUICK}");
        write_project(&m, &[("db", db)], "volumes: {data: {}}\nsecrets: {key: {file: key}}");
        m.skep(DEPLOY).ok();
    }
    m.skep(DEPLOY).ok();
    let pruned = m.skep("image prune --all");
    assert!(pruned.stderr.contains("no image was removed"), "{pruned:?}");
    assert_eq!(pruned.ok(), "");
    let runs = || m.skep("exec shop_db cat /version /run/secrets/key").ok();
    m.skep("stack rollback --to 2")
        .refused_with_hint(3, &["which shop_key.v4 has replaced", "has opened", "nothing was changed"]);
    assert_eq!(runs(), "44");
    m.skep("stack rollback --to 2 --yes").ok();
    assert_eq!(runs(), "22");
    m.skep("secret rm shop_key").ok();
    m.skep("stack rollback --yes").refused_with_hint(3, &["the secret shop_key in revision 1, and that was removed"]);
    m.skep("stack rm --detach=false shop").ok();
    assert_eq!(m.skep("image prune --all").ok().lines().count(), 4);
}

#[test]
#[ignore = "slow"]
fn a_version_of_a_config_goes_after_its_last_revision_and_a_rollback_passes_over_what_runs() {
    let Some((_lan, m)) = manager("") else { return };
    let deploy = |version: u32| {
        let web = format!("image: host, command: sleep 1000, configs: [site], {QUICK}");
        write_project(&m, &[("web", web)], &format!("configs: {{site: {{content: '{version}'}}}}"));
        m.skep(DEPLOY).ok()
    };
    assert!((1..=12).all(|version| !deploy(version).contains("remove")));
    assert!(deploy(12).ends_with("remove config  shop_site.v2"));
    m.skep("service update -q --env-add A=1 shop_web").ok();
    deploy(12);
    m.skep("stack rollback -q").ok();
    m.skep("stack rollback -q").ok();
    assert_eq!(m.rows("stack history").last().unwrap()["rollback_to"], 12);
    write_project(&m, &[("web", "image: host, command: 'false'".to_owned())], "");
    m.skep(DEPLOY).refused(7, &[]);
    deploy(12);
    m.skep("stack rollback -q").ok();
    assert_eq!(m.rows("stack history").last().unwrap()["rollback_to"], 15);
}

#[test]
#[ignore = "slow"]
fn a_failed_up_returns_to_what_ran_before_it_and_fails_no_request() {
    let Some((lan, m)) = needs::tool("haproxy").then(|| manager("--containers builtin")).flatten() else { return };
    m.install_webapp();
    m.skep("https enable --email op@shop.test").ok();
    let web = |version: u32| {
        let check = "healthcheck: {test: [CMD, /run/webapp, check], interval: 200ms}";
        let deploy = "deploy: {labels: {skep.route: 'shop.internal:80'}}";
        ("web", format!("image: host, command: /run/webapp, environment: {{VERSION: {version}}}, {check}, {deploy}"))
    };
    let program = |name, script: &str, keys: &str| {
        (name, format!("image: {IMAGE}, init: true, command: [sh, -c, '{script}']{keys}"))
    };
    let good = || program("worker", "exec sleep 1000", "");
    let up = |services: &[(&str, String)]| {
        write_project(&m, services, "");
        m.skep("up")
    };
    up(&[web(1), program("worker", "exit 1", "")]).refused_with_hint(7, &["no earlier revision has run"]);
    assert_eq!(m.rows("stack services").len(), 2);
    up(&[web(1), good()]).ok();
    m.skep("service update -q --env-add VERSION=by-hand --update-monitor 1s shop_web").ok();
    lan.outside.write("root.pem", m.skep("cert root").ok());
    let client = Https::new(&lan.outside, m.address, &lan.outside.path().join("root.pem").display().to_string());
    let load = Load::posts(&client, "shop.internal");

    let after_job = ", depends_on: {migrate: {condition: service_completed_successfully}}";
    for broken in [
        vec![program("worker", "echo boom; exit 1", "")],
        vec![program("worker", "echo boom; exit 1", ", restart: always")],
        vec![program("worker", "sleep 3; echo boom; exit 1", ", restart: always")],
        vec![program(
            "worker",
            "echo boom; exec sleep 2000",
            ", healthcheck: {test: exit 1, interval: 200ms, start_period: 1s}",
        )],
        vec![good(), program("new", "echo boom; exit 1", "")],
        vec![good(), program("new", "sleep 3; echo boom; exit 1", ", restart: always")],
        vec![program("migrate", "echo boom; exit 1", ""), program("worker", "exec sleep 2000", after_job)],
    ] {
        let ended = up(&[vec![web(2)], broken.clone()].concat());
        println!("{:?}\n{}{}", ended.took, ended.stdout, ended.stderr);
        ended.refused_with_hint(7, &["boom", "the stack was rolled back"]);
        assert!(client.post("shop.internal").unwrap().starts_with("by-hand "), "{broken:?}");
        assert_eq!((m.rows("stack services").len(), m.processes("sleep 1000")), (2, 1), "{broken:?}");
        load.check(&format!("{broken:?}"));
    }

    let with_data = |image: &str, script: &str| {
        let db = format!("image: {image}, init: true, command: [sh, -c, '{script}'], volumes: ['data:/data']");
        write_project(&m, &[web(1), good(), ("db", db)], "volumes: {data: {}}");
        m.skep("up")
    };
    with_data(IMAGE, "exec sleep 3000").ok();
    with_data(&lan.push("newer", "touch newer"), "exit 1")
        .refused_with_hint(7, &["nothing was rolled back", "has opened"]);
    assert!(outcomes(&m).ends_with("succeeded failed"));
    assert_eq!(m.processes("sleep 3000"), 0);
}
