//! Tries each harm that the manager's guard knows through each interface that can cause it.

use std::time::Duration;

use skep::client::Client;
use skep::types::object::{ContainerSpec, PortConfig, Runtime, ServiceMode, ServiceSpec};
use skep_base::types::workload::harm::Harm;
use skep_base::types::workload::https::route::exposure::Exposure;

use self::Attempt::*;
use crate::frame::{Host, IMAGE, Lan, REGISTRY};

/// One way to cause a harm. Services are named without their stack.
enum Attempt {
    /// `skep up` and `skep stack deploy`, after the first text of [`FILE`] was replaced by the second.
    Edit(&'static str, &'static str),
    /// The same commands for a second stack, which has only this service of [`FILE`] and the volumes of the first.
    Staging(&'static str),
    /// A `service` command, through skep and through Docker's client.
    Both(&'static str),
    /// A `service` command that only skep has.
    Skep(&'static str),
    /// The library updates this service with an edit of its spec, or creates the result if the edit renames it.
    Library(&'static str, fn(&mut ServiceSpec)),
    /// This service is rolled back through skep, Docker's client and the library. [`prepare`] has given it its past.
    Rollback(&'static str),
}

/// Returns the words that name a harm in its refusal, and the attempts that must be refused with them.
fn row(harm: &Harm) -> (&'static str, Vec<Attempt>) {
    match harm {
        Harm::SecondServer { .. } => (
            "second database server",
            vec![
                Edit("db: {", "db: {deploy: {replicas: 2}, "),
                Edit("db: {", "renamed: {"),
                Staging("db"),
                Both("scale -d shop_db=2"),
                Both("update -d --replicas 2 shop_db"),
                Skep("run shop_db"),
                Library("db", double),
            ],
        ),
        Harm::SecondReplica { .. } => (
            "several replicas of",
            vec![
                Edit("app: {", "app: {deploy: {replicas: 2}, "),
                Both("scale -d shop_app=2"),
                Both("update -d --replicas 2 shop_app"),
                Library("app", double),
            ],
        ),
        Harm::SecondRun { .. } => ("a second time", vec![Skep("run shop_app"), Skep("run shop_app sleep 1000")]),
        Harm::SecondCopy { .. } => (
            "would run the same program as",
            vec![
                Edit(
                    "services:\n",
                    "services:\n  copy: {image: 'IMAGE', command: sleep 1000, volumes: ['files:/files']}\n",
                ),
                Both("create -d --name copy --mount src=shop-files,dst=/files IMAGE sleep 1000"),
                Both("update -d --mount-add src=shop-files,dst=/files twin"),
                Library("app", |spec| spec.annotations.name = "copy".to_owned()),
                Rollback("twin"),
            ],
        ),
        Harm::OtherStack { .. } => (
            "of another stack",
            vec![
                Staging("app"),
                Both("update -d --mount-add src=shop-files,dst=/mnt ops_tool"),
                Library("app", |spec| {
                    spec.annotations.name = "ops_app".to_owned();
                    spec.annotations.labels.insert("com.docker.stack.namespace".to_owned(), "ops".to_owned());
                }),
                Rollback("ops_tool"),
            ],
        ),
        Harm::LeavesData { .. } => (
            "its data stays behind",
            vec![
                Edit("name: STACK-files", "name: STACK-other"),
                Both("update -d --mount-rm /files shop_app"),
                Library("app", |spec| container(spec).mounts.clear()),
                Rollback("swapped"),
            ],
        ),
        Harm::MovesData { .. } => (
            "and no longer at",
            vec![
                Edit("files:/files", "files:/elsewhere"),
                Both("update -d --mount-rm /files --mount-add type=volume,src=shop-files,dst=/elsewhere shop_app"),
                Library("app", |spec| container(spec).mounts[0].target = "/elsewhere".to_owned()),
                Rollback("moved"),
            ],
        ),
        Harm::OlderImage { .. } => ("which a later image has opened", vec![Rollback("upgraded")]),
        Harm::Exposure(exposure) => row_of_route(exposure),
    }
}

fn row_of_route(exposure: &Exposure) -> (&'static str, Vec<Attempt>) {
    match exposure {
        Exposure::Opened { .. } => (
            "and is open to everybody",
            vec![
                Edit("port=80,allow=10.0.0.0/8", "port=80"),
                Edit(
                    ", skep.route.admin: 'host=STACK.test,path=/admin,port=81,allow=::1'",
                    ", skep.route.new: 'new.STACK.test:81'",
                ),
                Both("update -d --label-add skep.route=shop.test:80 shop_site"),
                Both("create -d --name returned --label skep.route=removed.test:80 IMAGE"),
                Skep("update -d --yes --route-rm shop.test --route-add shop.test:80 shop_site"),
                Library("site", |spec| label(spec, "skep.route", "shop.test:80")),
                Rollback("closed"),
            ],
        ),
        Exposure::Weakened { .. } => (
            "and is protected only by",
            vec![
                Edit("allow=10.0.0.0/8", "forward-auth=http://sso/v"),
                Both("update -d --label-add skep.route=host=shop.test,port=80,forward-auth=http://sso/v shop_site"),
                Library("site", |spec| label(spec, "skep.route", "host=shop.test,port=80,forward-auth=http://sso/v")),
                Rollback("tightened"),
            ],
        ),
        // Only a spec from before the guard can bring an alias back in a rollback, so a unit test has that.
        Exposure::Alias { .. } => (
            "leads to the same port and path as",
            vec![
                Edit("labels: {", "labels: {skep.route.www: 'www.STACK.test:80', "),
                Both("update -d --label-add skep.route.www=www.shop.test:80 shop_site"),
                Library("site", |spec| label(spec, "skep.route.www", "www.shop.test:80")),
            ],
        ),
        Exposure::Bypass { .. } => (
            "without the auth=, forward-auth= or allow= of",
            vec![
                Edit("site: {", "site: {ports: ['8080:80'], "),
                Both("update -d --publish-add 8080:80 shop_site"),
                Both("create -d --name direct --network host --label skep.route=host=d.test,port=81,allow=::1 IMAGE"),
                Library("site", |spec| {
                    let port = PortConfig { target_port: 80, ..PortConfig::default() };
                    spec.endpoint.get_or_insert_default().ports.push(port);
                }),
                Rollback("published"),
            ],
        ),
        Exposure::IgnoredSetting { .. } => (
            "skep does not act on",
            vec![
                Edit("app: {", "app: {labels: {skep.route: 'app.STACK.test:80', caddy.basicauth.ann: x}, "),
                Both("create -d --name moved_in --label skep.route=m.test:80 --label caddy.basicauth.ann=x IMAGE"),
                Library("app", |spec| {
                    label(spec, "skep.route", "m.test:80");
                    label(spec, "caddy.basicauth.ann", "x");
                }),
                Rollback("proxied"),
            ],
        ),
    }
}

#[test]
fn each_harm_is_refused_through_each_interface_and_its_hint_works() {
    let Some(lan) = Lan::start_with(&["docker"]) else { return };
    let host = lan.host("m");
    host.start_node("--containers builtin");
    lan.push("postgres", "printf '#!/bin/sh\\nexec sleep 1000\\n' >bin/postgres; chmod +x bin/postgres");
    prepare(&host);

    let versions = || -> Vec<_> {
        let services = client(&host).services(&Default::default(), false, TIMEOUT).unwrap();
        services.into_iter().map(|summary| summary.service.spec).collect()
    };
    let before = versions();
    for harm in Harm::examples() {
        let (words, attempts) = row(&harm);
        for (interface, refusal) in attempts.iter().flat_map(|attempt| refusals(&host, attempt)) {
            assert!(refusal.contains(words), "{interface} does not say {words:?}: {refusal}");
        }
        assert!(versions() == before, "{harm:?} has changed a service");
    }

    // A confirmation allows an event, and no lasting state.
    write_file(&host, "shop", &FILE.replace("app: {", "app: {deploy: {replicas: 2}, "));
    host.sh("skep up --yes -c shop.yaml shop").refused(3, &["several replicas"]);
    write_file(&host, "shop", &FILE.replace("port=80,allow=10.0.0.0/8", "port=80"));
    host.sh("skep up --yes -c shop.yaml shop").refused(3, &["open to everybody", "host=shop.test,port=80,public=true"]);
    write_file(&host, "shop", &FILE.replace("app: {", "renamed: {"));
    host.sh("skep up -c shop.yaml shop").refused(3, &["which the files no longer have", "--prune"]);
    for service in ["twin", "swapped", "moved", "upgraded", "closed", "tightened", "published", "proxied"] {
        host.skep(&format!("service rollback -d --yes {service}")).ok();
    }
    host.skep("service rm twin").ok();
    host.sh("skep up --prune -c shop.yaml shop").ok();

    let refusal = host.skep("service scale -d yard_app=2").stderr;
    let hinted: Vec<&str> = refusal.split('`').collect();
    host.sh(&format!("{} -d; skep service scale -d yard_app=2", hinted[3])).ok();
    let labelled = format!("files: {{deploy: {{labels: {{{}}}}}, ", hinted[1]);
    write_file(&host, "shop", &only("app").replace("app: {", &labelled));
    host.sh("skep up -d -c shop.yaml staging").ok();

    for change in ["--publish-add 8080:80", "--route-add www.shop.test:80", "--route-add shop.test:80"] {
        let refusal = host.skep(&format!("service update -d {change} shop_site")).stderr;
        let hinted = refusal.split('`').nth(1).unwrap();
        let route = hinted.split('"').nth(1).unwrap();
        let port = if change.contains("publish") { change } else { "" };
        host.skep(&format!("service update -d {port} --route-add {route} shop_site")).ok();
    }
}

/// Deploys [`FILE`] as `shop` with `skep up` and as `yard` with `skep stack deploy`, and gives some services a past to
/// return to.
fn prepare(host: &Host) {
    for (stack, command) in DEPLOYS {
        write_file(host, stack, FILE);
        host.skep(&format!("{command} -c {stack}.yaml {stack}")).ok();
    }
    let script = "
        create() { skep service create -q --stop-signal KILL --update-monitor 0s --name \"$@\"; }
        update() { skep service update -q --yes \"$@\"; }
        update --label-add skep.volumes.concurrent=/files shop_app
        create twin --mount src=shop-files,dst=/files IMAGE sleep 1000
        create ops_tool --label com.docker.stack.namespace=ops --mount src=shop-files,dst=/mnt IMAGE sleep 999
        update --mount-rm /files twin
        update --mount-rm /mnt ops_tool
        update --label-rm skep.volumes.concurrent shop_app
        for name in swapped moved upgraded; do create $name --mount src=$name,dst=/data IMAGE sleep 1000; done
        update --mount-rm /data --mount-add src=later,dst=/data swapped
        update --mount-rm /data --mount-add src=moved,dst=/later moved
        update --image REGISTRY/postgres upgraded
        site() { create $1 --replicas 0 --label skep.route=host=$1.test,port=80,$2 IMAGE; }
        for name in removed tightened; do site $name allow=::1; done
        site closed public=true
        site proxied compress=false
        skep service rm removed
        update --route-add host=closed.test,port=80,allow=::1 closed
        update --route-add host=tightened.test,port=80,allow=::1,forward-auth=http://sso/v -d tightened
        create published --replicas 0 -p 8081:80 IMAGE
        update --publish-rm 80 --route-add host=published.test,port=80,allow=::1 published
        # The middleware is unknown while the service has it.
        update --label-add traefik.http.routers.a.middlewares=late proxied
        update --label-rm traefik.http.routers.a.middlewares proxied
        create definer --replicas 0 --label traefik.http.middlewares.late.basicauth.users=ann:x IMAGE";
    host.sh(&format!("set -e; {}", expand(script))).ok();
}

/// Makes an attempt through each of its interfaces. Returns each interface with what its refusal says.
fn refusals(host: &Host, attempt: &Attempt) -> Vec<(String, String)> {
    let skep = |line: String| {
        println!("skep {line}");
        // `service run` keeps the lower exit codes for its command.
        let code = if line.starts_with("service run") { 125 } else { 3 };
        (format!("skep {line}"), host.skep(&expand(&line)).refused(code, &["hint: "]))
    };
    let docker = |line: String| {
        let ended = host.node_docker(&expand(&line));
        assert_ne!(ended.code, Some(0), "docker {line}");
        (format!("docker {line}"), ended.stderr)
    };
    let deploy = |text: &str, name: Option<&str>| -> Vec<_> {
        let attempts = DEPLOYS.iter().map(|(stack, command)| {
            write_file(host, stack, text);
            skep(format!("{command} -c {stack}.yaml {}", name.unwrap_or(stack)))
        });
        attempts.collect()
    };
    let library = |error: skep::client::ClientError| ("the library".to_owned(), error.status().message.clone());
    match attempt {
        Edit(old, new) => deploy(&FILE.replace(old, new), None),
        Staging(service) => deploy(&only(service), Some("staging")),
        Both(line) => vec![skep(format!("service {line}")), docker(format!("service {line}"))],
        Skep(line) => vec![skep(format!("service {line}"))],
        Library(service, edit) => {
            let name = format!("shop_{service}");
            let mut client = client(host);
            let mut spec = client.service(&name, false, TIMEOUT).unwrap().service.spec;
            edit(&mut spec);
            let written = if spec.annotations.name == name {
                client.update_service(&name, spec, None, TIMEOUT)
            } else {
                client.create_service(spec, TIMEOUT)
            };
            vec![library(written.unwrap_err())]
        }
        Rollback(service) => vec![
            skep(format!("service rollback -d {service}")),
            docker(format!("service rollback -d {service}")),
            library(client(host).rollback_service(service, TIMEOUT).unwrap_err()),
        ],
    }
}

/// Returns [`FILE`] with only one of its services.
fn only(service: &str) -> String {
    let is_other = |line: &&str| line.starts_with("  ") && !line.starts_with(&format!("  {service}:"));
    FILE.lines().filter(|line| !is_other(line)).map(|line| format!("{line}\n")).collect()
}

fn write_file(host: &Host, stack: &str, text: &str) {
    host.write(&format!("{stack}.yaml"), expand(text).replace("STACK", stack));
}

fn expand(text: &str) -> String {
    text.replace("IMAGE", IMAGE).replace("REGISTRY", REGISTRY)
}

fn client(host: &Host) -> Client {
    Client::local(&host.path().join("data/skep.sock"), TIMEOUT).unwrap()
}

fn double(spec: &mut ServiceSpec) {
    spec.mode = ServiceMode::Replicated { replicas: 2 };
}

fn label(spec: &mut ServiceSpec, key: &str, value: &str) {
    spec.annotations.labels.insert(key.to_owned(), value.to_owned());
}

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    let Runtime::Container(container) = &mut spec.task.runtime else { panic!("the service has no container") };
    container
}

const FILE: &str = "\
services:
  db: {image: 'REGISTRY/postgres', command: postgres, stop_signal: KILL, volumes: ['rows:/var/lib/postgresql/data']}
  app: {image: 'IMAGE', command: sleep 1000, stop_signal: KILL, volumes: ['files:/files']}
  site: {image: 'IMAGE', deploy: {replicas: 0}, labels: {skep.route: 'host=STACK.test,port=80,allow=10.0.0.0/8', \
    skep.route.admin: 'host=STACK.test,path=/admin,port=81,allow=::1'}}
volumes: {rows: {name: STACK-rows}, files: {name: STACK-files}}
";
/// Each stack, with the command that deploys it.
const DEPLOYS: [(&str, &str); 2] = [("shop", "up"), ("yard", "stack deploy")];
const TIMEOUT: Duration = Duration::from_secs(30);
