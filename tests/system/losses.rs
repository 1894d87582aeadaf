//! What a change takes away, and who has to confirm it.

use crate::frame::{IMAGE, Image, Lan, Runtime};
use crate::needs;

#[test]
fn a_protected_stack_asks_before_it_loses_something() {
    if !needs::tool("git") {
        return;
    }
    let Some(lan) = Lan::start() else { return };
    let host = lan.host_with("m", Runtime::Runc);
    host.start_node("--containers builtin");
    let web = format!("image: '{IMAGE}', environment: [KEY], labels: {{skep.route: $ROUTE}}, deploy: {{replicas: 0}}");
    host.write("shop/compose.yaml", format!("services: {{web: {{{web}}}}}"));
    let run = |script: &str| host.sh(&format!("cd shop; export ROUTE=host=a.test,port=80,allow=10.0.0.0/8; {script}"));
    let commit = "git -c user.name=t -c user.email=t@example.com commit -qm next --allow-empty";
    run(&format!("git init -q && {commit} && {commit} && echo KEY=hunter2 >.env && skep up")).ok();

    let refusal = run("rm .env; skep up").refused_with_hint(3, &["KEY, because .env is missing"]);
    let plan = run("echo KEY=hunter3 >.env; skep up 2>&1").ok();
    assert!(plan.contains("compose.yaml, .env; changed variables: KEY"), "{plan}");
    assert!(!refusal.contains("hunter") && !plan.contains("hunter"), "{refusal}{plan}");

    assert_eq!(run("skep stack protect").ok(), "shop is protected");
    assert_eq!(host.rows("stack ls")[0]["protected"], true);
    for (script, reason) in [
        ("skep down", "cannot stop"),
        ("skep stack stop", "cannot stop"),
        ("skep stack rm shop", "cannot remove"),
        ("skep stop web", "cannot stop shop_web"),
        ("skep service rm shop_web", "cannot remove shop_web"),
        ("KEY= skep up", "the value of KEY"),
        ("ROUTE=host=a.test,port=80,forward-auth=http://sso/v skep up", "allow="),
        ("skep service update --label-add skep.route=host=a.test,port=80,forward-auth=http://sso/v web", "allow="),
        ("git checkout -q HEAD~; KEY=other skep up", "is older"),
    ] {
        run(script).refused_with_hint(3, &["is protected", reason, "--yes"]);
    }
    let job = "--name shop_job --mode replicated-job --label com.docker.stack.namespace=shop --stop-signal KILL";
    run(&format!("skep service create -d {job} {IMAGE} sleep 1000 && skep stop job")).ok();
    run("skep service rm --yes shop_job").ok();
    run("skep stack rollback && skep stop --yes web && skep down --yes && skep up --yes && skep stack protect --off")
        .ok();
    run("KEY= skep up").refused_with_hint(3, &["loses the value of KEY", "${NAME:-}"]);
    run("sed -i 's/\\[KEY]/[\"KEY=${KEY:-}\"]/' compose.yaml").ok();
    assert!(run("KEY= skep up 2>&1").ok().contains("the value of KEY; after `skep stack protect`"));
    run("skep stack rm shop").ok();
}

#[test]
fn neither_dockers_client_nor_a_rollback_leaves_pinned_data_behind_unnoticed() {
    if !needs::tool("docker") {
        return;
    }
    let Some((lan, image)) = Lan::start().zip(Image::busybox()) else { return };
    let host = lan.host("m");
    host.start_node("--containers builtin");
    let first = image.with_volume("/old").push(&lan, "db:1");
    let second = Image::busybox().unwrap().with_volume("/new").push(&lan, "db:2");
    let deploy = |image: &str, mount: &str| {
        let keys = "command: sleep 1000, stop_signal: KILL, deploy: {labels: {skep.volumes: pin}}";
        let db = format!("{{image: '{image}', volumes: ['{mount}'], {keys}}}");
        host.write(
            "stack.yaml",
            format!("{{version: '3.8', services: {{db: {db}}}, volumes: {{data: {{}}, other: {{}}}}}}"),
        );
        host.node_docker("stack deploy -c stack.yaml shop")
    };
    deploy(&first, "data:/old").ok();
    host.until("skep exec shop_db touch /old/rows");

    for (image, mount, reason) in [(&first, "other:/old", "stays behind"), (&second, "data:/old", "without its data")] {
        let refusal = deploy(image, mount).stderr;
        assert!(refusal.contains(reason) && refusal.contains("skep stack deploy"), "{refusal}");
    }
    assert!(deploy(&second, "data:/new").stderr.contains("no longer at /old"));
    host.skep("stack deploy --yes -c stack.yaml shop").ok();
    host.until("skep exec shop_db test -e /new/rows");

    host.skep("stack protect shop").ok();
    host.skep("service rollback shop_db").refused_with_hint(3, &["no longer at /new", "a later image has opened"]);
    host.skep("service rollback --detach --yes shop_db").ok();

    // The command in the hint takes Docker's flags, and keeps the volume.
    let unmount = "service update --detach --mount-rm /old shop_db";
    // The rollback still changes the service's version, for which an update can be refused too.
    host.until_eq(true, || host.node_docker(unmount).stderr.contains("`skep service update`"));
    host.skep(unmount).refused_with_hint(3, &["is protected", "--yes"]);
    host.skep(&format!("{unmount} --yes")).ok();
    assert!(host.skep("volume ls").ok().contains("shop_data"));
}
