//! Guarantee 24: the restore of one stack's data replaces no other stack's unasked, and stops only the data's users.

use std::time::Duration;

use serde_json::{Value, json};

use super::await_rest;
use crate::command::Ended;
use crate::frame::{Host, IMAGE, Lan};
use crate::needs;

#[test]
#[ignore = "slow"]
fn stacks_that_share_only_what_they_read_or_do_not_save_are_restored_alone() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = manager(&lan);
    m.sh("mkdir -p /srv/certs /srv/scratch /srv/media/shop /srv/media/blog").ok();
    for stack in ["shop", "blog"] {
        let media = format!("/srv/media/{stack}");
        let mounts = ["data:/data", &format!("{media}:/media"), "/srv/certs:/certs:ro", "/srv/scratch:/scratch"];
        let cron = service(&["/srv/certs:/certs:ro", "/srv/scratch:/scratch"]);
        deploy(&m, stack, &json!({"app": service(&mounts), "cron": cron}));
    }
    deploy(&m, "viewer", &json!({"app": service(&["/srv/media:/media:ro"])}));
    let write = |text: &str| {
        for app in ["shop_app", "blog_app"] {
            inside(&m, app, &format!("echo {text} >/data/rows; echo {text} >/media/photo"));
        }
    };
    let read = |app: &str| inside(&m, app, "echo $(cat /data/rows /media/photo)");
    let all = ["shop_app", "shop_cron", "blog_app", "blog_cron", "viewer_app"];
    write("saved");
    save(&lan, &m);

    write("newer");
    let (plan, restarted) = restarted_by(&m, &all, "skep volume restore --yes shop_data");
    assert!(plan.contains("it restarts shop_app, viewer_app.") && !plan.contains("blog"), "{plan}");
    assert_eq!(restarted, ["shop_app", "viewer_app"]);
    assert_eq!([read("shop_app"), read("blog_app")], ["saved saved", "newer newer"]);
    assert_eq!(inside(&m, "viewer_app", "cat /media/shop/photo /media/blog/photo"), "saved\nnewer");

    let (_, restarted) = restarted_by(&m, &all, "skep volume restore --yes --only shop_data");
    assert_eq!(restarted, ["shop_app"]);

    m.sh("cd /srv/shop; V=2 skep up --backup").ok();
    write("newest");
    let (plan, restarted) = restarted_by(&m, &all, "skep rollback --with-data --yes shop");
    assert!(plan.contains("the other services that mount this data: viewer_app.") && !plan.contains("blog"), "{plan}");
    assert_eq!(restarted, ["shop_app", "shop_cron", "viewer_app"]);
    assert_eq!([read("shop_app"), read("blog_app")], ["saved saved", "newest newest"]);

    // Without its services, only the backups still tell that the stack's volume and its path belong together.
    write("last");
    restarted_by(&m, &[], "skep stack rm --detach=false shop; skep volume restore --yes shop_data");
    assert_eq!(m.sh("cat /srv/media/shop/photo /srv/media/blog/photo").ok(), "saved\nlast");
}

#[test]
#[ignore = "slow"]
fn only_a_person_at_a_terminal_restores_the_data_of_a_stack_that_writes_to_the_same_path() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = manager(&lan);
    m.sh("mkdir -p /srv/inbox").ok();
    for stack in ["shop", "blog"] {
        deploy(&m, stack, &json!({"app": service(&["data:/data", "/srv/inbox:/inbox"])}));
    }
    let write = |text: &str| {
        inside(&m, "shop_app", &format!("echo {text} >/data/rows; echo {text} >/inbox/order"));
        inside(&m, "blog_app", &format!("echo {text} >/data/rows"));
    };
    // Returns the shop's rows, the blog's rows, and the shared file.
    let read = || {
        inside(&m, "shop_app", "cat /data/rows") + " " + &inside(&m, "blog_app", "echo $(cat /data/rows /inbox/order)")
    };
    write("saved");
    save(&lan, &m);
    write("newer");

    for script in ["skep volume restore --yes shop_data", "echo yes | skep volume restore shop_data"] {
        m.sh(script).refused_with_hint(3, &["blog_data of the stack blog; nothing was changed", "add --only"]);
    }
    assert_eq!(at_terminal(&m, "no", "volume restore --yes shop_data").code, Some(3));
    assert_eq!(read(), "newer newer newer");

    let (_, restarted) = restarted_by(&m, &["shop_app", "blog_app"], "skep volume restore --yes --only shop_data");
    assert_eq!((read().as_str(), restarted), ("saved newer newer", vec!["shop_app"]));

    let asked = at_terminal(&m, "yes", "volume restore --yes shop_data").ok();
    assert!(asked.contains("It replaces data of ANOTHER STACK, blog: blog:/srv/inbox, blog_data."), "{asked}");
    assert_eq!(read(), "saved saved saved");

    // A rollback takes only what its own stack writes to, and that includes the shared path.
    m.sh("cd /srv/shop; V=2 skep up --backup").ok();
    write("newest");
    m.skep("rollback --with-data --yes shop").refused_with_hint(3, &["blog:/srv/inbox of the stack blog", "--only"]);
    assert!(m.skep("rollback --with-data --dry-run shop 2>&1").ok().contains("ANOTHER STACK"));
    assert_eq!(read(), "newest newest newest");
    at_terminal(&m, "yes", "rollback --with-data shop").ok();
    m.until("skep exec blog_app true");
    assert_eq!(read(), "saved newest saved");
}

#[test]
#[ignore = "slow: waits for a node to be declared down"]
fn a_restore_on_another_node_brings_along_what_must_be_on_one_node() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = manager(&lan);
    let w = lan.host("w");
    w.join(&m, "worker", "--containers builtin");
    let create = |stack: &str, name: &str, mounts: &str| {
        let labels = format!("-l com.docker.stack.namespace={stack} -l skep.volumes=pin");
        m.skep(&format!("service create -q --name {name} {labels} {mounts} --stop-signal KILL {IMAGE} sleep 10000"))
            .ok();
    };
    m.sh("for name in shop_data shop_keys blog_data; do skep volume claim $name w; done").ok();
    create("shop", "shop_keys", "--mount src=shop_keys,dst=/data");
    create("shop", "shop_app", "--mount src=shop_data,dst=/data --mount src=shop_keys,dst=/keys,ro");
    create("blog", "blog_app", "--mount src=blog_data,dst=/data --mount src=shop_keys,dst=/keys,ro");
    let all = ["shop_keys", "shop_app", "blog_app"];
    for name in all {
        inside(&m, name, &format!("echo {name} >/data/rows"));
    }
    save(&lan, &m);
    drop(w);
    m.until_says("node ls", "down");

    m.skep("volume restore --yes shop_data")
        .refused_with_hint(3, &["shop_keys: the backup", "blog_data of the stack blog", "--from-node w"]);
    m.skep("volume restore --yes --from-node w").ok();
    assert_eq!(all.map(|name| inside(&m, name, "cat /data/rows")), all);
    let (_, restarted) = restarted_by(&m, &all, "skep volume restore --yes shop_data");
    assert_eq!(restarted, ["shop_app"]);
}

fn manager(lan: &Lan) -> Host {
    let mut host = lan.host("m");
    host.patience = PATIENCE;
    host.start_node("--containers builtin");
    host
}

/// Returns a service of a Compose file. Other stacks may write to its `/inbox` and `/scratch`, and the latter gets no backups.
fn service(mounts: &[&str]) -> Value {
    let labels = json!({"skep.backup.exclude": "/scratch", "skep.volumes.concurrent": "/inbox,/scratch"});
    json!({
        "image": IMAGE, "command": "sleep 10000", "stop_signal": "KILL", "restart": "always", "volumes": mounts,
        "environment": {"V": "${V:-1}"}, "deploy": {"labels": labels},
    })
}

#[track_caller]
fn deploy(m: &Host, stack: &str, services: &Value) {
    m.write(&format!("/srv/{stack}/compose.yaml"), json!({"services": services, "volumes": {"data": {}}}).to_string());
    m.sh(&format!("cd /srv/{stack}; skep up")).ok();
}

#[track_caller]
fn save(lan: &Lan, m: &Host) {
    let place = lan.outside.path().display().to_string();
    m.skep(&format!("backup enable --schedule @yearly --test-up-to 0 {place}/repository --key-file key")).ok();
    println!("{}", m.sh("skep backup now; skep volume ls").ok());
    await_rest(m);
}

/// Runs a script. Returns all that it has printed, and those of the `services` that have a new container afterwards.
#[track_caller]
fn restarted_by<'s>(m: &Host, services: &[&'s str], script: &str) -> (String, Vec<&'s str>) {
    for service in services {
        inside(m, service, "touch /before");
    }
    let printed = m.sh(&format!("exec 2>&1; {script}")).ok();
    println!("{printed}");
    let is_new = |service: &&str| m.until(&format!("skep exec {service} sh -c '[ -e /before ] || echo new'")) == "new";
    (printed, services.iter().copied().filter(is_new).collect())
}

/// Runs a command of skep at a terminal, and types the answer.
fn at_terminal(m: &Host, answer: &str, line: &str) -> Ended {
    m.sh(&format!("echo {answer} | script -qec 'skep {line}' /dev/null"))
}

#[track_caller]
fn inside(m: &Host, service: &str, script: &str) -> String {
    m.skep(&format!("exec {service} sh -c '{script}'")).ok()
}

const PATIENCE: Duration = Duration::from_secs(300);
