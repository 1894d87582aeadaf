//! Backups on the two lived-in virtual machines: systemd's sandbox, cgroup v2, their own versions of restic, and SFTP.

use crate::frame::{Guest, Mirror, binary};

#[test]
#[ignore = "slow"]
fn a_database_is_saved_on_one_guest_and_comes_back_there_and_on_the_other() {
    let Some(mirror) = Mirror::start() else { return };
    let [one, two] = std::thread::scope(|scope| {
        let mirror = &mirror;
        [1, 2].map(|number| scope.spawn(move || Guest::start(number, mirror))).map(|boot| boot.join().unwrap())
    });
    let mirrors = r#"{"registry-mirrors": ["http://mirror.local:5000"]}"#;
    for guest in [&one, &two] {
        guest.until("curl -fsm 10 mirror.local:5000/v2/");
        guest.put(&binary(), "/home/op/skep");
        guest.root(&format!("mkdir -p /etc/skep; echo '{mirrors}' >/etc/skep/registries.json; apt-get update")).ok();
    }
    one.root("cp /home/op/.ssh/id_* .ssh; ssh -o StrictHostKeyChecking=accept-new op@vm2 true").ok();
    one.write("/home/op/compose.yaml", COMPOSE);
    let run = |guest: &Guest, line: &str| {
        let ended = guest.op(&format!("sudo {line}"));
        eprintln!("$ sudo {line}\n{}{}", ended.stderr, ended.stdout);
        ended.ok()
    };
    let sql =
        |guest: &Guest, query: &str| guest.until(&format!("skep exec shop_db.1 psql -h 127.0.0.1 -tAc '{query}'"));
    run(&one, "./skep install --install-packages --backup");
    run(&one, "skep stack deploy --compose shop");
    sql(&one, "create table t as select generate_series(1, 1000)");
    run(&one, "skep backup enable sftp:op@vm2:/home/op/backups --key-file /root/recovery.key");
    run(&one, "skep backup now");
    run(&one, "skep backup ls");
    sql(&one, "delete from t");
    run(&one, "skep volume restore --yes shop_data");
    assert_eq!(sql(&one, "select count(*) from t"), "1000");

    two.write("/root/recovery.key", &one.root("cat /root/recovery.key").ok());
    one.cut_power();
    two.root("apt-get install -y restic").ok();
    run(&two, "./skep backup restore --from /home/op/backups --key-file /root/recovery.key --yes");
    run(&two, "./skep install --install-packages --backup");
    assert!(two.root("ufw status").ok().contains("4242"), "other machines can join");
    run(&two, "skep backup resume --yes");
    assert_eq!(sql(&two, "select count(*) from t"), "1000");
}

/// An emulated processor takes seconds to derive restic's key.
const COMPOSE: &str = "
services:
  db:
    image: postgres
    restart: always
    deploy: {labels: {skep.backup.max-pause: 2m}}
    volumes: ['data:/data']
volumes: {data: {}}
";
