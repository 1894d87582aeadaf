//! Users' keys, from a host that runs no node.

mod previews;
mod update;
mod upgrade;

use crate::command::Ended;
use crate::frame::{Host, Lan};

const FLAGS: &str = "--containers none";

fn run(client: &Host, context: &str, line: &str) -> Ended {
    client.sh(&format!("env -u SKEP_DATA_DIR SKEP_CONTEXT={context} skep {line}"))
}

/// Starts a command that logs its exit code when it ends.
fn begin(client: &Host, name: &str, context: &str, line: &str) {
    client.spawn(name, &format!("sh -c 'env -u SKEP_DATA_DIR SKEP_CONTEXT={context} skep {line}; echo exit $?'"));
}

#[test]
fn a_key_works_through_a_follower_until_its_user_is_removed() {
    let Some(lan) = Lan::start() else { return };
    let [leader, follower] = ["m1", "m2"].map(|name| lan.host(name));
    let client = &lan.outside;
    leader.start_node(FLAGS);
    follower.join(&leader, "manager", "--executor none");
    let ann = leader.skep(&format!("user add ann --role admin --manager {}", follower.address)).ok();
    assert_eq!(ann.lines().count(), 1);
    run(client, &ann, "service create -q --name idle host sh -c 'echo begun; exec sleep 1000'").ok();
    for manager in [&leader, &follower] {
        manager.until(r#"grep -F 'audit: user ann (admin) creates service "idle": ok' node.log"#);
    }

    begin(client, "exec", &ann, r#"exec idle sh -c "echo begun; exec sleep 999""#);
    begin(client, "logs", &ann, "service logs -f idle");
    begin(client, "watch", &ann, "watch");
    client.until("grep begun exec.log && grep begun logs.log");
    leader.skep("user rm ann").ok();
    for name in ["exec", "logs", "watch"] {
        client.until(&format!("grep '^exit [1-9]' {name}.log"));
        assert!(client.log(name).contains("does not know this key of user ann"), "{}", client.log(name));
    }
    leader.until_eq(0, || leader.processes("sleep 999"));
    leader.skep("user add ann --role admin").ok();
    run(client, &ann, "service ls").refused_with_hint(3, &["does not know this key"]);
}

#[test]
#[ignore = "slow"]
fn the_daily_commands_of_a_deployer_are_never_denied() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let laptop = &lan.outside;
    m.start_node("--containers builtin");
    let ci = m.skep("user add ci --role deployer --stack shop").ok();
    let file = |mounts: &str| {
        let service = format!(
            "{{image: {}, command: sleep 1000, volumes: [{mounts}], stop_grace_period: 1ms, \
             deploy: {{update_config: {{monitor: 1ms}}}}}}",
            crate::frame::IMAGE
        );
        format!("name: shop\nservices: {{db: {service}}}\nvolumes: {{data: {{}}, more: {{}}}}\n")
    };
    // Only an admin may introduce an image of the test's registry.
    let admin = m.skep("user add ann --role admin").ok();
    laptop.write("compose.yaml", file("'data:/data'"));
    run(laptop, &admin, "up").ok();
    laptop.write("compose.yaml", file("'data:/data', 'more:/more'"));
    run(laptop, &ci, "up").ok();
    for line in ["up", "ps", "logs", "status", "doctor", "stack history", "stack rollback --yes", "down"] {
        run(laptop, &ci, line).ok();
    }
    run(laptop, &ci, "up").ok();
    assert_eq!(run(laptop, &ci, "restart db").ok(), "shop_db");
    let log = m.log("node");
    assert!(!log.contains("denied") && !log.contains("PermissionDenied"), "{log}");
    let events = m.skep("events").ok();
    assert!(events.contains(" ci ") && !events.contains("denied"), "{events}");
}

#[test]
#[ignore = "slow"]
fn a_key_outlives_rotations_and_ends_when_it_expires_or_is_replaced() {
    let Some(lan) = Lan::start() else { return };
    let [manager, other] = ["m", "other"].map(|name| lan.host(name));
    let client = &lan.outside;
    for host in &[&manager, &other] {
        host.start_node(FLAGS);
    }
    let first = manager.skep("user add ci --role admin").ok();
    manager.skep("user add ci --role viewer").refused_with_hint(3, &["already exists"]);
    for _ in 0..5 {
        manager.skep("ca rotate --wait").ok();
        run(client, &first, "node ls").ok();
    }

    let second = run(client, &first, "user renew ci").ok();
    assert_eq!(run(client, &first, "user ls -q").ok(), run(client, &second, "user ls -q").ok());
    manager.skep("user renew ci").refused_with_hint(3, &["would end it now"]);
    let third = run(client, &second, "user renew ci --overlap 0s").ok();
    for replaced in [&first, &second] {
        run(client, replaced, "node ls").refused_with_hint(3, &["does not know this key"]);
    }
    run(client, &third, "node ls").ok();

    let brief = manager.skep("user add brief --role admin --ttl 4s").ok();
    run(client, &brief, "watch").refused_with_hint(3, &["the key of user brief expired"]);
    run(client, &brief, "node ls").refused_with_hint(3, &["the key of user brief expired"]);
    assert_eq!(manager.rows("user ls")[0]["expired"], true);

    let foreign = other.skep(&format!("user add ci --role admin --manager {}", manager.address)).ok();
    run(client, &foreign, "node ls").refused_with_hint(3, &["not of the swarm"]);
}
