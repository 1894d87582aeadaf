//! Guarantee 23: the exit code of a deploy says whether its services and the sites of its stack work.

use serde_json::{Value, json};

use crate::frame::{Host, Lan};
use crate::needs;

/// A Compose project on a swarm of one node.
pub struct Project {
    pub host: Host,
    image: String,
    _lan: Lan,
}

impl Project {
    pub fn start() -> Option<Self> {
        let lan = Lan::start()?;
        let host = lan.host("m");
        host.start_node("--containers builtin");
        Some(Self { host, image: lan.push("app", "true"), _lan: lan })
    }

    /// Writes the file. A service's `entrypoint` is a script.
    pub fn write(&self, mut services: Value) {
        for service in services.as_object_mut().unwrap().values_mut() {
            service["image"] = json!(self.image);
            service["entrypoint"] = json!(["sh", "-c", service["entrypoint"]]);
            service.as_object_mut().unwrap().entry("stop_signal").or_insert(json!("KILL"));
            service.as_object_mut().unwrap().entry("restart").or_insert(json!("always"));
        }
        let file = json!({ "name": "shop", "services": services, "volumes": { "data": {} } });
        self.host.write("compose.yaml", file.to_string());
    }

    /// Runs a command, and checks its exit code and a part of what it says.
    #[track_caller]
    pub fn check(&self, line: &str, code: u8, text: &str) -> String {
        let said = self.host.sh_within(PATIENCE, &format!("set +e; skep {line} 2>&1; echo exit $?")).ok();
        println!("$ skep {line}\n{said}");
        assert!(said.trim_end().ends_with(&format!("exit {code}")) && said.contains(text), "expected {code}: {text}");
        said
    }
}

#[test]
#[ignore = "slow"]
fn a_version_that_its_route_cannot_reach_fails_the_deploy_and_no_request() {
    if !needs::tool("haproxy") {
        return;
    }
    let Some(project) = Project::start() else { return };
    let write = |address: &str, route: &str| {
        project.write(json!({ "web": {
            "entrypoint": format!("mkdir -p /www; echo ok >/www/index.html; sleep 4; exec httpd -f -h /www -p {address}"),
            "deploy": { "labels": { "skep.route": format!("host=shop.lan,{route}"), "skep.update.deadline": "12s" } },
        }}));
    };
    project.host.skep("https enable").ok();
    write("127.0.0.1:80", "port=80");
    project.check("up", 7, "must listen on 0.0.0.0:80");
    project.check("up", 7, "no earlier revision has run");
    write("80", "port=80");
    project.check("up", 0, "https://shop.lan is served");

    let ask = "curl -sk -m 5 -o /dev/null -w '%{http_code}\\n' --resolve shop.lan:443:127.0.0.1 https://shop.lan/";
    project.host.write("visit", format!("while sleep 0.05; do {ask} >>codes; done"));
    project.host.spawn("visitor", "sh visit");
    write("127.0.0.1:80", "port=80");
    project.check("up", 7, "was rolled back");
    project.check("stack deploy --compose", 7, "refuses connections");
    write("80", "port=81");
    project.check("up", 7, "port 81");
    write("0.0.0.0:80", "port=80");
    project.check("up", 0, "is served");
    project.check("stack rollback --to 1", 7, "refuses connections");
    project.check("up", 0, "is served");
    assert_eq!(project.host.sh("sort -u codes").ok().trim(), "200");

    // This replaces no task.
    project.check("service update --label-add skep.route=host=shop.lan,port=80,scheme=https shop_web", 7, "its route");
}

#[test]
#[ignore = "slow"]
fn a_deploy_bears_with_a_migration_and_with_a_program_that_exits_without_its_database() {
    let Some(project) = Project::start() else { return };
    let write = |seconds: u32, app: &str, restart: &str| {
        project.write(json!({
            "db": {
                "entrypoint": format!("sleep {seconds}; echo {seconds} >>/data/log; exec httpd -f -h /data"),
                "healthcheck": { "test": "wget -qO- 127.0.0.1/log", "interval": "1s", "retries": 1, "start_period": "1s" },
                "volumes": ["data:/data"],
            },
            "app": { "entrypoint": format!("{app} && exec sleep 1000{seconds}"), "restart": restart },
        }));
    };
    let app = "sleep 1; wget -qO- db/log";
    for seconds in [8, 9] {
        write(seconds, app, "always");
        project.check("up", 0, "it is tried again");
    }
    write(15, "sleep 3; false", "no");
    project.check("up", 7, "its rollback waits");
    project.check("exec shop_db cat /data/log", 0, "\n15\n");
    write(20, "true", "always");
    project.check("up --timeout 8s", 4, "may be migrating");
    project.check("up", 0, "");
    project.check("stack rm shop", 0, "");
    write(1, "true", "always");
    assert!(!project.check("up", 0, "").contains("no suitable node"));
}

#[test]
#[ignore = "slow"]
fn a_new_port_that_another_program_has_fails_the_deploy() {
    let Some(project) = Project::start() else { return };
    let write = |page: &str, ports: &[&str]| {
        let entrypoint = format!("mkdir -p /www; echo {page} >/www/index.html; exec httpd -f -h /www");
        project.write(json!({ "web": { "entrypoint": entrypoint, "ports": ports } }));
    };
    let page = || project.host.until("curl -fsm 5 127.0.0.1:8080");
    project.host.spawn("rival", "busybox httpd -f -p 8081");
    project.host.until("curl -sm 5 127.0.0.1:8081");

    write("first", &["8081:80"]);
    project.check("up", 7, "no node can serve its port 8081/tcp");
    project.check("up", 7, "no node can serve its port 8081/tcp");
    write("first", &["8080:80"]);
    project.check("up", 0, "");
    // This replaces no task, so the deploy has no monitor period.
    write("first", &["8081:80"]);
    project.check("up", 7, "was rolled back");
    assert_eq!(page(), "first");

    // A port that was closed before is no success either, but it does not undo a fix.
    write("second", &["8080:80", "8081:80"]);
    project.check("stack deploy --compose", 7, "no node can serve its port 8081/tcp");
    write("third", &["8080:80", "8081:80"]);
    project.check("up", 7, "the deploy stays");
    assert_eq!(page(), "third");
}

#[test]
#[ignore = "slow"]
fn a_port_that_a_stopping_task_still_has_fails_no_deploy() {
    let Some(project) = Project::start() else { return };
    let write = |name: &str, mode: &str| {
        project.write(json!({ name: {
            "entrypoint": format!("mkdir -p /www; echo {name} >/www/index.html; exec httpd -f -h /www"),
            "ports": [{ "published": 8080, "target": 80, "mode": mode }],
            "stop_signal": "CONT",
            "stop_grace_period": "25s",
        }}));
    };
    write("old", "host");
    project.check("up", 0, "");
    write("new", "ingress");
    project.check("up --prune", 0, "cannot serve port 8080/tcp");
    project.host.until("curl -fsm 5 127.0.0.1:8080 | grep new");
}

#[test]
#[ignore = "slow"]
fn a_deploy_answers_only_for_the_services_that_it_has_changed() {
    let Some(project) = Project::start() else { return };
    let write = |script: &str, constraint: &str| {
        let service = |script: &str, constraint: &str| json!({ "entrypoint": script, "deploy": { "placement": { "constraints": [constraint] } } });
        project
            .write(json!({ "web": service("sleep 1000", "node.labels.full!=1"), "mail": service(script, constraint) }));
    };
    write("sleep 1000", "node.role==manager");
    project.check("up", 0, "");
    project.host.skep("node update --label-add full=1 m").ok();
    write("sleep 2000", "node.role==manager");
    project.check("up", 0, "shop_web, which this deploy has not changed");
    write("sleep 2000", "node.role==worker");
    project.check("up", 7, "no node of the swarm can run its tasks: 1 lacks node.role==worker");
    write("sleep 2; false", "node.role==manager");
    project.check("up --no-rollback", 7, "shop_mail");
    project.check("up", 7, "the deploy stays");
}

#[test]
#[ignore = "slow"]
fn a_version_that_breaks_the_site_of_an_unchanged_proxy_is_undone_also_after_a_kill() {
    if !needs::tool("haproxy") {
        return;
    }
    let Some(lan) = Lan::start() else { return };
    let host = lan.host("m");
    host.start_node("--executor process");
    host.skep("https enable").ok();
    host.write("site.py", include_str!("outages.py"));
    host.sh("install -d /run/site; install site.py /run/site; install -m 666 /dev/null /run/site/mode").ok();
    host.sh("umask 022; cd /run/site; echo works >1; echo errors >2; echo works >3").ok();
    // The version of `app` decides what the proxy answers.
    let proxy = "command: python3 /run/site/site.py /run/site/mode, labels: {skep.route: 'shop.lan:80'}";
    let app = "command: [sh, -c, 'cat /run/site/${V:-1} >/run/site/mode; exec sleep 1000']";
    host.write(
        "compose.yaml",
        format!("name: shop\nservices: {{proxy: {{image: host, {proxy}}}, app: {{image: host, {app}}}}}"),
    );
    let status = || host.sh("curl -Lskw '%{http_code}' --resolve shop.lan:443:127.0.0.1 https://shop.lan/").ok();
    host.skep("up").ok();

    let said = host.sh_within(PATIENCE, "set +e; V=2 skep up 2>&1; [ $? = 7 ]").ok();
    assert!(said.contains("https://shop.lan worked before, and now fails: it answers 500"), "{said}");
    assert_eq!(status(), "200");

    host.spawn("up", "env V=2 skep up");
    host.until_eq("500", status);
    host.kill("up", "KILL");
    host.until_says("stack history", "deploying");
    host.until_eq("200", status);

    host.sh("V=3 skep up; echo errors >/run/site/1").ok();
    host.sh_within(PATIENCE, "set +e; skep rollback --to 1; [ $? = 7 ]").ok();

    // A deploy is not undone for a site that was down before it, and is no success either.
    host.sh_within(PATIENCE, "V=3 skep up; echo errors >/run/site/mode").ok();
    let said = host.sh_within(PATIENCE, "set +e; V=2 skep up 2>&1; [ $? = 7 ]").ok();
    assert!(
        said.contains("https://shop.lan failed before, and still fails") && said.contains("the deploy stays"),
        "{said}"
    );
}

const PATIENCE: std::time::Duration = std::time::Duration::from_secs(120);
