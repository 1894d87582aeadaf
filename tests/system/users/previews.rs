//! Previews: a CI job that has only Docker and a key with patterns deploys and removes stacks beside production.

use serde_json::Value;

use super::{FLAGS, run};
use crate::command::Ended;
use crate::frame::{Host, Https, Image, Lan, Runtime};

#[test]
#[ignore = "slow"]
fn a_pattern_covers_only_the_stacks_that_it_has_created() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let client = &lan.outside;
    m.start_node(FLAGS);
    let ci = m.skep("user add ci --role deployer --stack 'shop-pr-*'").ok();
    let other = m.skep("user add other --role deployer --stack 'shop-*'").ok();
    m.sh("echo x | skep secret create --stack shop-pr-db shop-pr-db_key -").ok();
    client.write("compose.yaml", "services: {web: {image: nginx, deploy: {replicas: 0}}}");
    let deploy = |key: &str, stack: &str| run(client, key, &format!("up --resolve-image never {stack}"));

    deploy(&ci, "shop-pr-1").ok();
    for key in [&ci, &other] {
        deploy(key, "shop-pr-db").refused_with_hint(3, &["only the stacks that were created through it"]);
        run(client, key, "stack rm --volumes --yes shop-pr-db").refused_with_hint(3, &["is in use"]);
    }
    deploy(&ci, "shop-pr-db_x").refused_with_hint(3, &["may not change stack"]);
    deploy(&other, "shop-pr-1").refused_with_hint(3, &["is in use"]);
    assert_eq!(run(client, &other, "service ls -q").ok(), "");
    let admin = m.skep("user add ann --role admin").ok();
    deploy(&admin, "shop-pr-1").refused_with_hint(3, &["is a preview"]);

    // A preview belongs to its pattern, and not to a key or a user.
    let removed = m.skep("user rm ci");
    assert!(removed.stderr.contains("no deployer has their pattern: shop-pr-1"), "{}", removed.stderr);
    m.skep("user update other --stack-add 'shop-pr-*'").ok();
    assert_eq!(previews_of(&m, "other"), ["shop-pr-1"]);
    for _ in 0..2 {
        run(client, &other, "stack rm --volumes --yes shop-pr-1").ok();
    }
    assert!(previews_of(&m, "other").is_empty());

    deploy(&admin, "shop-pr-1").ok();
    run(client, &other, "stack rm shop-pr-1").refused_with_hint(3, &["is in use"]);
}

#[test]
#[ignore = "slow"]
fn a_preview_gets_the_variables_of_its_pattern_unless_it_has_its_own() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let client = &lan.outside;
    m.start_node(FLAGS);
    let ci = m.skep("user add ci --role deployer --stack 'shop-pr-*' --stack blog").ok();
    let web = "{image: nginx, environment: [PAIR=$A+$B], deploy: {replicas: 0}}";
    client.write("compose.yaml", format!("services: {{web: {web}}}"));
    let assert_deployed_with = |stack: &str, pair: &str| {
        run(client, &ci, &format!("up --resolve-image never {stack}")).ok();
        let spec = m.skep(&format!("service inspect --json {stack}_web")).ok();
        assert!(spec.contains(&format!("PAIR={pair}\"")), "{spec}");
    };

    m.skep("env set --stack 'shpo-pr-*' A=all").refused_with_hint(3, &["no deployer has the pattern"]);
    m.skep("env set --stack 'shop-pr-*' A=all B=all").ok();
    run(client, &ci, "env set --stack 'shop-pr-*' A=own").refused(3, &["is for admins"]);
    assert_deployed_with("shop-pr-1", "all+all");
    run(client, &ci, "env set --stack shop-pr-1 B=own").ok();
    assert_deployed_with("shop-pr-1", "all+own");
    assert_deployed_with("blog", "+");

    run(client, &ci, "stack rm --volumes --yes shop-pr-1").ok();
    assert_deployed_with("shop-pr-1", "all+all");
}

#[test]
#[ignore = "takes two minutes"]
fn ci_deploys_updates_and_removes_a_preview_and_cannot_touch_production() {
    let Some(lan) = Lan::start_with(&["docker", "dockerd", "haproxy", "restic"]) else { return };
    let Some(busybox) = Image::busybox() else { return };
    let base = busybox.push(&lan, "busybox:latest");
    let m = lan.host("m");
    let runner = lan.host_with("runner", Runtime::Runc);
    m.start_node(m.container_flags());
    runner.start_engine_with("--bridge none --iptables=false");
    m.skep("https enable --timeout 2m").ok();
    m.skep("backup enable $PWD/repository --key-file $PWD/key").ok();
    let admin = m.skep("user add ann --role admin").ok();
    let ci = m.skep("user add ci --role deployer --stack 'shop-pr-*' --host '*.preview.internal'").ok();
    runner.write("shop/compose.yaml", PROJECT);
    runner.write("shop/Dockerfile", format!("FROM {base}\nCOPY app /app\n"));
    runner.write("shop/app/cgi-bin/page", PAGE);
    runner.sh("chmod +x shop/app/cgi-bin/page; echo one >shop/app/version").ok();
    let skep = |key: &str, host: &str, line: &str| -> Ended {
        let variables = format!("HOST='{host}' PASSWORD=secret-of-{} SKEP_CONTEXT={}", host.len(), key.trim());
        runner.sh(&format!("cd shop; unset SKEP_DATA_DIR; {variables} skep {line}"))
    };

    skep(&admin, "shop.preview.internal", "up").ok();
    m.skep("exec shop_db sh -c 'echo production >/data/row'").ok();
    lan.outside.write("root.pem", m.until("skep cert root"));
    let entry = Https::new(&lan.outside, m.address, lan.outside.path().join("root.pem").to_str().unwrap());
    let page = |host: &str| entry.post(&format!("{host}/cgi-bin/page")).unwrap_or_default();
    let images_of_production = m.skep("image ls").ok().lines().count();

    skep(&ci, HOST, "up shop-pr-12").ok();
    m.until_eq("one", || page(HOST));
    skep(&ci, HOST, "exec shop-pr-12_db sh -c 'echo preview >/data/row'").ok();
    runner.sh("echo two >shop/app/version").ok();
    skep(&ci, HOST, "up shop-pr-12").ok();
    m.until_eq("two preview", || page(HOST));
    m.skep("backup now").ok();
    assert!(m.skep("backup ls").ok().contains("it belongs to a preview"));

    for (host, words) in [
        ("shop.preview.internal", "another stack has a route"),
        ("shop.internal", "not among the user's hosts"),
        ("*.preview.internal", "is a wildcard"),
    ] {
        skep(&ci, host, "up --no-build shop-pr-12").refused_with_hint(3, &[words]);
    }
    for (keys, words) in [
        ("ports: ['8080:80']", "the port 8080"),
        ("volumes: ['/etc:/host']", "the bind mount /etc"),
        ("volumes: ['rows:/rows']", "shop_data"),
        ("networks: [theirs]", "shop_default"),
        ("secrets: [theirs]", "shop_password"),
        ("labels: {skep.route.more: 'host=b.preview.internal,port=80,shared=true'}", "shared=true"),
    ] {
        runner.write("shop/more.yaml", format!("services: {{web: {{{keys}}}}}\n{OF_PRODUCTION}"));
        skep(&ci, HOST, "up --no-build -c compose.yaml -c more.yaml shop-pr-12").refused_with_hint(3, &[words]);
    }
    for line in ["up shop", "down --volumes --yes", "volume rm --yes shop_data", "image rm skep.alt/shop/web"] {
        assert_eq!(skep(&ci, HOST, line).code, Some(3), "{line}");
    }

    // A preview that is down is a notice.
    skep(&ci, HOST, "exec shop-pr-12_web sh -c 'kill $(pidof httpd)'").ok();
    let impacts = || -> Vec<Value> {
        let status = m.skep("--json status").json();
        let findings = status["findings"].as_array().unwrap().iter();
        let of_preview = findings.filter(|finding| finding.to_string().contains(HOST));
        of_preview.map(|finding| finding["impact"].clone()).collect()
    };
    m.until_eq(false, || impacts().is_empty());
    assert!(impacts().iter().all(|impact| impact == "notice"), "{:?}", impacts());

    skep(&ci, HOST, "service rm shop-pr-12_db").ok();
    skep(&ci, HOST, "volume rm shop-pr-12_data </dev/null").refused_with_hint(3, &["was not `yes`"]);
    for _ in 0..2 {
        skep(&ci, HOST, "down --volumes --yes --stack shop-pr-12").ok();
    }
    for list in ["service ls", "network ls", "secret ls", "volume ls", "image ls", "route ls", "backup ls", "status"] {
        m.until(&format!("skep {list} >list && ! grep pr-12 list"));
    }
    m.skep("stack history shop-pr-12").refused(3, &["has revisions"]);
    m.until("! find data -name 'shop-pr-12*' | grep .");
    assert!(previews_of(&m, "ci").is_empty());
    assert_eq!(m.skep("image ls").ok().lines().count(), images_of_production);
    assert_eq!(page("shop.preview.internal"), "one production");

    // The pull request is opened again, and begins without data.
    skep(&ci, HOST, "up shop-pr-12").ok();
    m.until_eq("two", || page(HOST));
}

fn previews_of(manager: &Host, user: &str) -> Vec<String> {
    let row = manager.rows("user ls").into_iter().find(|row| row["name"] == user).unwrap();
    serde_json::from_value(row["previews"].clone()).unwrap()
}

const HOST: &str = "pr-12.preview.internal";
const PROJECT: &str = r#"
name: shop
services:
  web:
    build: .
    init: true
    command: sh -c 'httpd -f -h /app -p 80; sleep 1000'
    secrets: [password]
    labels: {skep.route: "${HOST}:80"}
  db:
    build: .
    init: true
    command: httpd -f -h /data -p 80
    volumes: ["data:/data"]
    deploy:
      labels: {skep.backup: stop}
      placement: {constraints: [node.hostname == m]}
secrets:
  password: {environment: PASSWORD}
volumes:
  data:
"#;
const OF_PRODUCTION: &str = "
volumes: {rows: {name: shop_data}}
networks: {theirs: {external: true, name: shop_default}}
secrets: {theirs: {external: true, name: shop_password}}
";
/// Answers with the version of the code, and with the row of the database.
const PAGE: &str = r#"#!/bin/sh
head -c "$CONTENT_LENGTH" >/dev/null
test -s /run/secrets/password || exit
text="$(cat /app/version) $(wget -qO- http://db/row)"
printf 'Content-Length: %d\r\n\r\n%s' "${#text}" "$text"
"#;
