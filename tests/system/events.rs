//! `skep events`: who did what, and what came of it.

use serde_json::Value;

use crate::frame::{Host, Lan};

/// Each event of the selection as `USER|STACK|SERVICE|TEXT|OUTCOME`.
fn events(host: &Host, flags: &str) -> Vec<String> {
    // A read names a gap if the other manager has not answered within a second. Any other read must be complete.
    let lines = host.until(&format!(r#"skep events --json {flags} >read && ! grep '^{{"gap":' read && cat read"#));
    let items = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let fields = ["user", "stack", "service", "text", "outcome"];
    let show = |event: Value| fields.map(|field| event[field].as_str().unwrap_or_default().to_owned()).join("|");
    items.map(show).collect()
}

fn write_stack(host: &Host, script: &str) {
    let web = format!("image: host, command: [sh, -c, '{script}'], environment: [A=hunter2]");
    let policy = "deploy: {update_config: {monitor: 500ms}}";
    host.write("shop.yml", format!("services:\n  web: {{{web}, {policy}}}\n"));
}

#[test]
fn an_action_through_a_follower_is_one_event_with_its_author_and_stack() {
    let Some(lan) = Lan::start() else { return };
    let [leader, follower] = ["m1", "m2"].map(|name| lan.host(name));
    leader.start_node("--containers none");
    follower.join(&leader, "manager", "--executor none --log error");
    write_stack(&follower, "exec sleep 1000");
    follower.skep("stack deploy -d -c shop.yml shop").ok();
    leader.until("skep service ps shop_web | grep -i 'running.*running'");
    follower.skep("exec shop_web echo hunter2").ok();
    // The explanation leaves out the events if they take long to read.
    leader.until(r#"skep service why shop_web | grep -F 'root@m2 creates service "shop_web" [ok]'"#);
    let viewer = leader.skep(&format!("user add vic --role viewer --manager {}", follower.address)).ok();
    let as_viewer = format!("env -u SKEP_DATA_DIR SKEP_CONTEXT={viewer} skep");
    // The follower learns of the new user a moment after the leader.
    let id = lan.outside.until(&format!("{as_viewer} service ls -q"));
    let denied = lan.outside.sh(&format!("{as_viewer} service scale -d {id}=9"));
    denied.refused(3, &["not allowed"]);
    follower.skep(&format!("service rm {id}")).ok();

    let mut of_stack = events(&leader, "--stack shop --kind stack,service,exec,access");
    assert_eq!(of_stack.len(), 6, "{of_stack:#?}");
    let exec = of_stack.remove(3);
    assert!(
        exec.starts_with(r#"root@m2|shop|shop_web|runs "echo" in task shop_web.1."#) && exec.ends_with(" on m1|ok")
    );
    let denial = of_stack.remove(3);
    let from = format!(r#"vic|shop|shop_web|scales service "shop_web" to 9, from {}:"#, lan.outside.address);
    assert!(denial.starts_with(&from) && denial.ends_with("|PermissionDenied"), "{denial}");
    let expected = [
        r#"root@m2|shop||begins deploying stack "shop"|ok"#,
        r#"root@m2|shop|shop_web|creates service "shop_web"|ok"#,
        r#"root@m2|shop||finishes deploying stack "shop"|detached"#,
        r#"root@m2|shop|shop_web|removes service "shop_web"|ok"#,
    ];
    assert_eq!(of_stack, expected);
    assert_eq!(events(&follower, "--service shop_web --user root -n 1"), expected[3..]);
    assert!(events(&leader, "--node m2").iter().any(|event| event.contains("node m2 has joined")));
    assert!(!leader.skep("events").ok().contains("hunter2"));
    leader.skep("events --kind nodes").refused(2, &["the kinds are node, leader"]);
    assert_eq!(leader.sh("{ timeout 5 skep events -f; echo $? >code; } | head -1 >first; cat code").ok(), "0");
}

#[test]
#[ignore = "slow"]
fn a_follower_of_events_sees_a_failed_deploy_a_vanished_one_and_a_restart() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers none");
    m.spawn("events", "skep events -f");
    write_stack(&m, "exec sleep 1000");
    m.skep("up -c shop.yml shop").ok();
    write_stack(&m, "echo hunter2; exit 3");
    m.sh("! skep up -c shop.yml shop").ok();
    m.until(r#"grep -F 'finishes rolling back stack "shop" [succeeded]' events.log"#);
    for line in ["service shop_web changes: ", "exited with code 3 [exited]", "because the deploy has failed"] {
        assert!(m.log("events").contains(line), "{}", m.log("events"));
    }

    // The leader finishes a deploy whose plan it has. So this command is killed before that, while it asks about the lost variable.
    m.skep("stack protect shop").ok();
    m.write("shop.yml", "services:\n  web: {image: host, command: [sleep, '9']}\n");
    m.write("up.sh", "echo $$ >up.pid; exec skep up -c shop.yml shop");
    m.spawn("terminal", "sh -c 'sleep 1000 | script -qc \"sh up.sh\" /dev/null'");
    m.until("grep 'Deploy all the same' terminal.log");
    m.kill("up", "KILL");
    m.until("grep 'has vanished while deploying stack shop' events.log");

    m.kill("node", "TERM");
    m.start_node("--containers none");
    m.until("[ $(grep -c 'manager m is elected' events.log) = 2 ]");
    m.until_eq(true, || m.log("events").trim_end() == m.skep("events").ok());
    assert!(!m.log("events").contains("hunter2"));
}
