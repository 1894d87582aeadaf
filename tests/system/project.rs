//! The daily commands in the directory of a Compose project.

use std::collections::BTreeSet;

use crate::command::Ended;
use crate::frame::{Host, IMAGE, Lan, Runtime};
use crate::needs;

/// Starts a manager that has the project `shop`. The `Lan` must outlive it.
fn manager() -> Option<(Lan, Host)> {
    let lan = Lan::start()?;
    let host = lan.host_with("m", Runtime::Runc);
    host.start_node("--containers builtin");
    host.write("shop/compose.yaml", SHOP.replace("IMAGE", IMAGE));
    Some((lan, host))
}

fn in_shop(host: &Host, script: &str) -> Ended {
    host.sh(&format!("cd shop && {script}"))
}

fn running(host: &Host, key: &str) -> BTreeSet<String> {
    in_shop(host, &format!("skep ps -q -f state=running {key}")).ok().lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "takes a minute"]
fn a_project_is_listed_restarted_and_stopped_by_its_keys() {
    if !needs::tool("git") {
        return;
    }
    let Some((_lan, m)) = manager() else { return };
    let run = |script: &str| in_shop(&m, script);
    m.skep("ps").refused_with_hint(2, &["skep stack ps STACK"]);
    run("skep logs").refused_with_hint(3, &["shop is not deployed"]);
    let commit = "git add . && git -c user.name=t -c user.email=t@example.com commit -qm next --allow-empty";
    let id = run(&format!("git init -q && echo uploads >.gitignore && {commit} && git rev-parse HEAD")).ok();
    let first = run("skep up 2>&1").ok();
    assert!(first.contains("has no effect") && first.contains("shop_db: publishes port 5432 on node m"), "{first}");
    assert!(!first.contains("required"), "{first}");

    let before = running(&m, "");
    let again = run(&format!("{commit} && skep up 2>&1")).ok();
    let lines = again.lines().filter(|line| !line.starts_with('['));
    assert!(lines.count() == 2 && again.contains("shop is up to date (revision 1)"), "{again}");
    assert_eq!(running(&m, ""), before);
    assert_eq!(m.rows("stack history shop")[0]["commit"], id);

    run("skep exec db.1 touch /data/row && skep service why web").ok();
    run("skep service rm web").refused_with_hint(3, &["did you mean shop_web?"]);
    run("skep service inspect web").refused_with_hint(3, &["did you mean shop_web?"]);
    m.skep("exec web true").refused_with_hint(125, &["did you mean shop_web?"]);
    run("skep restart web wbe").refused_with_hint(3, &["it has db, mail, web"]);
    run("skep restart web mail").refused_with_hint(3, &["scheduled job"]);
    run("skep restart web").ok();
    assert_eq!(&running(&m, "") & &before, running(&m, "db"));
    m.until_eq(2, || run("skep logs web").ok().lines().count());
    assert_eq!(run("skep logs --raw --tail 1 web").ok(), "started");

    for script in ["skep up --force-recreate", "skep restart", "skep down && skep up"] {
        let before = running(&m, "");
        run(script).ok();
        let after = running(&m, "");
        assert!(after.len() == 2 && after.is_disjoint(&before), "{script}");
        assert_eq!(run("skep ps -aq mail").ok(), "", "{script}");
    }
    run("skep exec db test -e /data/row").ok();

    m.skep("service create -q --name web host sleep 1000").ok();
    assert_eq!(run("skep --json service ps web").json()[0]["service"], "web");
    assert_eq!(run("skep --json ps web").json()[0]["service"], "shop_web");
    run("sed -i '/^  mail:/,+2d' compose.yaml && skep up --remove-orphans").ok();
    let history = run("skep stack history").ok();
    assert!(history.contains("-dirty  succeeded  shop_mail removed"), "{history}");
}

#[test]
#[ignore = "takes a minute"]
fn down_with_volumes_deletes_only_what_its_question_has_named() {
    let Some((_lan, m)) = manager() else { return };
    let run = |script: &str| in_shop(&m, script);
    run("skep up && skep exec db touch /data/row /uploads/row /media/row").ok();
    let mounts = "--network shop_default --mount type=volume,source=shop_media,target=/media";
    m.skep(&format!("service create -q --name other {mounts} {IMAGE} sleep 1000")).ok();
    let before = running(&m, "");
    run("echo no | skep down -v").refused(3, &["DELETES the volume shop_data on m", "the service other uses it"]);
    assert_eq!(running(&m, ""), before);

    let report = run("echo yes | skep down -v").ok();
    assert!(report.contains("delete volume  shop_data") && report.contains("keep   network shop_default"), "{report}");
    assert!(m.rows("stack ls").is_empty());
    run("skep up").ok();
    assert_eq!(run("skep exec db find /data /uploads /media -name row").ok(), "/uploads/row\n/media/row");

    let external = "sed -i 's/data: {}/data: {external: true, name: shop_data}/' compose.yaml";
    let report = run(&format!("{external} && skep down -v --yes")).ok();
    assert!(report.contains("shop_data: it is external") && !report.contains("delete volume  shop_data"), "{report}");

    let preview = "sed -i 's/external: true, name: shop_data//; 1i name: shop' compose.yaml";
    run(&format!("{preview} && COMPOSE_PROJECT_NAME=preview skep down -v --yes")).refused(3, &["--stack shop"]);
}

const SHOP: &str = "
x-app: &app
  image: IMAGE
  command: [sh, -c, 'echo started; exec sleep 1000']
  stop_signal: KILL
  deploy: {update_config: {monitor: 1ms}}
services:
  db: {<<: *app, ports: ['5432:5432'], volumes: ['data:/data', 'media:/media', './uploads:/uploads', /cache]}
  web: {<<: *app, depends_on: {db: {condition: service_started, required: false, restart: true}}}
  mail:
    <<: *app
    deploy: {mode: replicated-job, labels: {skep.schedule: '0 6 29 2 *', skep.schedule.run-at-creation: 'false'}}
volumes: {data: {}, media: {}}
";
