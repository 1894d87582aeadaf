//! `skep volume export`, `import`, `move` and `restore` between hosts.

mod engines;
mod interrupted;
mod restores;
mod scheduled;
mod speed;

use crate::frame::{Host, IMAGE, Lan};

#[test]
fn a_volume_and_a_path_move_with_their_service_and_an_import_keeps_what_it_replaces() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let w = lan.host("w");
    m.start_node("--containers builtin");
    m.sh("mkdir -p /run/app/uploads; echo photo >/run/app/uploads/a; echo one >/run/app/state").ok();
    m.sh("for name in data app:/run/app/uploads app:/run/app/state; do skep volume claim $name m; done").ok();
    let binds = "--mount type=bind,src=/run/app/uploads,dst=/uploads --mount type=bind,src=/run/app/state,dst=/state";
    create(&m, &format!("-l com.docker.stack.namespace=app {binds}"), "sleep 1000");
    in_task(&m, FILL);
    let before = in_task(&m, DESCRIBE);
    w.join(&m, "worker", "--containers builtin");

    m.sh("mkdir /run/app/uploads/nas; mount -t tmpfs tmpfs /run/app/uploads/nas").ok();
    m.skep("volume move data w").refused_with_hint(3, &["mounted at /run/app/uploads/nas on m"]);
    m.sh("tar -cT /dev/null | skep volume import --yes /run/app/uploads").refused(3, &["unmount it first"]);
    m.sh("umount /run/app/uploads/nas").ok();

    let moved = m.skep("volume move /run/app/uploads w");
    assert!(moved.stderr.contains("moving app:/run/app/state, app:/run/app/uploads, data"), "{moved:?}");
    moved.ok();
    assert_eq!((homes(&m), w.processes("sleep 1000"), in_task(&m, DESCRIBE)), ("w w w".to_owned(), 1, before.clone()));
    assert_eq!([&m, &w].map(|host| host.sh("cat /run/app/uploads/a /run/app/state").ok()), ["photo\none"; 2]);
    m.skep("volume release app:/run/app/state --node m").refused_with_hint(3, &["has replaced"]);

    m.skep("volume export data >data.tar").refused_with_hint(3, &["db can write to it", "`skep stop db`", "--live"]);
    assert_eq!(m.sh("wc -c <data.tar").ok(), "0");
    m.skep("service update -q --label-add skep.volumes.concurrent=/uploads db").ok();
    assert_eq!(m.sh("skep volume export /run/app/uploads | tar -xO ./a").ok(), "photo");
    m.skep("volume export data >data.tar").refused(3, &["db can write to it"]);
    m.skep("volume export --live data >data.tar").ok();
    assert_eq!(m.sh("gzip -k data.tar; tar -xOf data.tar ./file ./twin").ok(), "rows");
    in_task(&m, "echo newer >/data/file");
    m.skep("volume import data <data.tar").refused_with_hint(3, &["it has data on w"]);
    for cut in ["head -c -1024 data.tar", "head -c -4 data.tar.gz"] {
        let ended = m.sh(&format!("{cut} | skep volume import --yes data"));
        assert!(ended.code != Some(0) && ended.stderr.contains("nothing was replaced"), "{ended:?}");
    }
    assert_eq!(in_task(&m, "cat /data/file"), "newer");
    let contents = w.path().join("data/volumes/data/_data");
    let mut label = [0; 100];
    rustix::fs::setxattr(&contents, "security.selinux", LABEL, rustix::fs::XattrFlags::empty()).unwrap();
    m.skep("volume import --yes data <data.tar.gz").ok();
    let length = rustix::fs::getxattr(&contents, "security.selinux", &mut label[..]).unwrap();
    assert_eq!(&label[..length], LABEL);
    assert_eq!(in_task(&m, DESCRIBE), before);
    assert_eq!(m.sh("skep volume export --replaced data | tar -xO ./file ./twin").ok(), "newer");

    m.until_eq(["m", "w"], || m.rows("volume ls --replaced").iter().map(|row| row["node"].clone()).collect::<Vec<_>>());
    m.skep("volume rm --replaced --yes data").ok();
    assert_eq!((m.rows("volume ls --replaced").len(), in_task(&m, DESCRIBE)), (0, before));
    m.skep("service rm db").ok();
    m.until("skep volume rm --yes /run/app/uploads");
    assert_eq!((homes(&m), w.sh("cat /run/app/uploads/a").ok()), ("w w".to_owned(), "photo".to_owned()));
}

/// The service `db` with the pinned volume `data`. As under Compose, it is not restarted.
fn create(manager: &Host, flags: &str, command: &str) {
    let fixed = "-l skep.volumes=pin --mount src=data,dst=/data --restart-condition none --stop-signal KILL";
    manager.skep(&format!("service create -q --name db {fixed} {flags} {IMAGE} {command}")).ok();
}

#[track_caller]
fn in_task(manager: &Host, script: &str) -> String {
    manager.skep(&format!("exec db.1 sh -ec {}", crate::frame::quote(script))).ok()
}

/// The node of each claim.
fn homes(manager: &Host) -> String {
    manager.rows("volume ls").iter().map(|row| row["node"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

const LABEL: &[u8] = b"system_u:object_r:container_file_t:s0\0";
const FILL: &str = "cd /data; echo rows >file; ln file twin; ln -s /nowhere link; mkdir dir; truncate -s 1G holes
                    chown 70:71 . file; chmod 2750 dir; chmod 700 .";
const DESCRIBE: &str = "cd /data; stat -c '%N %a %u %g %h %Y %b' . file twin link dir holes; cat file";
