//! `skep volume restore` and `skep backup restore --from`, from a repository in a directory that all hosts have.

use super::{DESCRIBE, FILL, create, homes, in_task};
use crate::frame::{Host, IMAGE, Lan};
use crate::needs;

#[test]
#[ignore = "slow: runs restic some fifty times, and waits for a node to be declared down"]
fn one_restore_brings_back_the_volumes_and_paths_of_a_lost_node() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = lan.host("m");
    let w = lan.host("w");
    m.start_node("--containers builtin");
    w.join(&m, "worker", "--containers builtin");
    w.sh("mkdir -p /run/app/uploads; echo photo >/run/app/uploads/a; echo one >/run/app/state").ok();
    m.sh("for name in data cache app:/run/app/uploads app:/run/app/state; do skep volume claim $name w; done").ok();
    let mounts = "--mount type=bind,src=/run/app/uploads,dst=/uploads --mount type=bind,src=/run/app/state,dst=/state \
                  --mount src=cache,dst=/cache";
    let labels = "-l com.docker.stack.namespace=app -l skep.backup.paths=/run/app/uploads,/run/app/state \
                  -l skep.backup.exclude=cache";
    create(&m, &format!("{labels} {mounts}"), "sleep 1000");
    in_task(&m, &format!("{}; touch /cache/hit", FILL.replace("truncate -s 1G", "touch")));
    let describe = format!("{DESCRIBE}; cat /uploads/a /state");
    let saved = in_task(&m, &describe);
    enable(&lan, &m);

    m.skep("volume restore data </dev/null").refused_with_hint(3, &["add --yes", "REPLACES"]);
    m.skep("volume restore --yes --at 2d data").refused_with_hint(3, &["the oldest is of"]);
    m.skep("volume restore --yes --node m data").refused_with_hint(3, &["cache is tied to it"]);
    m.skep("volume restore --as cache data").refused_with_hint(3, &["is in use"]);
    m.skep("volume restore --as trial /run/app/state").ok();
    assert_eq!(m.sh("skep volume export trial | tar -xO ./state; skep volume rm --yes trial").ok(), "one\ntrial");

    in_task(&m, "echo newer >/data/file");
    lan.set_link(&w, "down");
    m.until_says("service why db", " --node m` brings back its backup of");
    m.sh("mkdir /run/app; mount -t tmpfs -o size=1m tmpfs /run/app; head -c 900k /dev/zero >/run/app/ballast").ok();
    m.skep("volume restore --yes data").refused_with_hint(3, &["no room", "nothing was replaced"]);
    m.sh("rm /run/app/ballast").ok();
    let restored = m.skep("volume restore --yes data");
    assert!(restored.stderr.contains("cache has no backup, and starts EMPTY"), "{restored:?}");
    restored.ok();
    assert_eq!(
        (homes(&m), in_task(&m, &describe), in_task(&m, "ls /cache")),
        ("m m m m".to_owned(), saved, String::new())
    );
    assert_eq!(m.sh("ls -A /run/app").ok(), "state\nuploads");

    lan.set_link(&w, "up");
    w.until_eq(0, || w.processes("sleep 1000"));
    assert_eq!(m.until("skep volume export --node w data | tar -xO ./file ./twin"), "newer");
}

#[test]
#[ignore = "slow: waits a minute for each load that fails"]
fn a_dump_is_loaded_into_an_empty_volume_which_is_not_saved_until_then() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = lan.host("m");
    m.start_node("--containers builtin");
    // The first attempt in each task fails, as with a database that is starting.
    let load = "skep.backup.load=[ -e /data/up ] || { touch /data/up; exit 1; }; cat >/data/rows";
    create(&m, &format!("-l 'skep.backup.dump=cat /data/rows' -l '{load}' -l skep.update.deadline=1m"), "sleep 1000");
    in_task(&m, "echo rows >/data/rows; touch /data/stray");
    enable(&lan, &m);
    m.skep("volume restore --as trial data").ok();
    assert_eq!(m.sh("skep volume export trial | tar -xO").ok(), "rows");

    m.skep("service update -q --label-rm skep.backup.load --label-rm skep.backup.dump db").ok();
    m.skep("volume restore --yes data").refused_with_hint(3, &["has the label skep.backup.load"]);
    m.skep("service update -q --label-add 'skep.backup.dump=cat /data/rows' --label-add skep.backup.load=false db")
        .ok();
    let failed = m.sh_within(std::time::Duration::from_secs(120), "skep volume restore --yes data");
    failed.refused_with_hint(3, &["the former data is back"]);
    assert_eq!(in_task(&m, "ls /data"), "rows\nstray");

    // After an interruption, the next attempt replaces an empty volume, which must not come back as the former data.
    m.spawn("restore", "skep volume restore --yes data");
    m.until_eq(true, || m.log("restore").contains("trying again"));
    m.kill("restore", "KILL");
    in_task(&m, "touch /data/fresh");
    let failed = m.sh_within(std::time::Duration::from_secs(120), "skep volume restore --yes data");
    failed.refused_with_hint(3, &["data is EMPTY", "skep volume export --replaced"]);
    m.until_says("service why db", "emptied for a dump");
    assert_ne!(m.skep("backup now data").code, Some(0));

    m.skep(&format!("service update -q --label-add '{load}' db")).ok();
    m.skep("volume restore --yes data").ok();
    assert_eq!(in_task(&m, "ls /data; cat /data/rows"), "rows\nup\nrows");
    m.skep("backup now data").ok();

    m.skep("service rm db").ok();
    m.skep("backup now trial").ok();
    m.sh("skep volume rm --yes trial; skep volume restore --yes trial").ok();
    assert_eq!(m.sh("skep volume export trial | tar -xO").ok(), "rows");
}

#[test]
#[ignore = "slow: runs restic some thirty times"]
fn a_restored_manager_leaves_a_living_worker_alone_until_it_is_kept() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = lan.host("m");
    let w = lan.host("w");
    m.start_node("--containers builtin");
    w.join(&m, "worker", "--containers builtin");
    m.sh("skep node update -l disk=ssd m; skep volume claim data m; skep volume claim files w").ok();
    let dump = "-l 'skep.backup.dump=cat /data/rows' -l 'skep.backup.load=cat >/data/rows'";
    create(&m, &format!("--constraint node.labels.disk==ssd {dump}"), "sleep 1000");
    m.skep(&format!("service create -q --name web --mount src=files,dst=/files {IMAGE} sleep 2000")).ok();
    in_task(&m, "echo rows >/data/rows");
    m.sh("skep exec web.1 sh -c 'echo saved >/files/a'; skep cluster update --autolock").ok();
    let repository = format!("{}/repository", lan.outside.path().display());
    m.sh(&format!("skep backup enable --schedule @weekly {repository} --key-file recovery.key; skep backup now")).ok();
    m.skep("exec web.1 sh -c 'echo newer >/files/a'").ok();
    let survivor = || w.sh("pgrep -fx 'sleep 2000'").stdout;
    let before = survivor();

    let restore = |key: &str| m.skep(&format!("backup restore --yes --from {repository} --key-file {key}"));
    restore("recovery.key").refused_with_hint(3, &["is a node already"]);
    m.kill("node", "KILL");
    m.sh("skep shim --stop; mv data lost; echo another-key-of-some-length >other.key; chmod 600 other.key").ok();
    restore("other.key").refused_with_hint(3, &["give the key file"]);
    let printed = restore("recovery.key").ok();
    assert!(printed.contains("unlock-key show"), "{printed}");
    m.start_node("--containers builtin");
    m.until_says("status", "--keep w");
    for line in ["node ls", "service ls", "service why db"] {
        assert!(m.skep(&format!("{line} 2>&1")).ok().contains("skep backup resume"), "{line}");
    }
    assert_eq!((m.processes("sleep 1000"), survivor()), (0, before.clone()));

    m.skep("backup resume --yes").refused_with_hint(3, &["the former worker w is alive", "--keep w"]);
    m.skep("volume restore --yes files").refused_with_hint(3, &["the former worker w is alive"]);
    m.skep("backup resume --dry-run --map w=m").ok();

    let away = format!("mv {repository}/volume-data {repository}/away; skep backup resume --yes --keep w");
    m.sh(&away).refused_with_hint(3, &["--without data"]);
    m.sh(&format!("mv {repository}/away {repository}/volume-data")).ok();
    println!("{printed}\n{}", m.skep("backup resume --yes --keep w 2>&1").ok());
    assert_eq!((homes(&m), in_task(&m, "cat /data/rows")), ("m w".to_owned(), "rows".to_owned()));
    assert_eq!((m.skep("exec web.1 cat /files/a").ok(), survivor()), ("newer".to_owned(), before));
    assert_eq!(m.rows("node ls").len(), 2);
    m.skep("backup resume").refused_with_hint(3, &["not on standby"]);
    m.skep("backup now").ok();
}

#[test]
#[ignore = "slow"]
fn a_move_to_a_node_that_lacks_the_repository_raises_the_alert() {
    let Some(lan) = needs::tool("restic").then(Lan::start).flatten() else { return };
    let m = lan.host("m");
    let w = lan.host("w");
    m.start_node("--containers builtin");
    create(&m, "", "sleep 1000");
    in_task(&m, "echo rows >/data/rows");
    m.skep("backup enable --schedule @yearly /srv/repository --key-file key; skep backup now").ok();
    m.skep("alert update --after 1s").ok();
    w.join(&m, "worker", "--containers builtin");

    let said = m.skep("volume move data w 2>&1").ok();
    assert!(said.contains("data will get no backup"), "{said}");
    m.until_says("status", "backups fail, because the repository cannot be used");
}

/// Returns when everything has a good copy.
fn enable(lan: &Lan, manager: &Host) {
    manager
        .skep(&format!(
            "backup enable --schedule @weekly {}/repository --key-file recovery.key",
            lan.outside.path().display()
        ))
        .ok();
    manager.skep("backup now").ok();
}
