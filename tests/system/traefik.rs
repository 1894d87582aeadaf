//! The stack with Traefik in `docs/reference/command-line.md`, on three managers with both kinds of container.

use std::time::Duration;

use crate::frame::{Containers, Image, Load, Runtime, Swarm};
use crate::needs;
use crate::page::{Step, parse};

#[test]
#[ignore = "slow"]
fn the_manuals_stack_fails_no_request_in_an_update_or_a_rollback() {
    let containers = [Containers::Engine, Containers::Builtin(Runtime::Crun), Containers::Engine];
    let Some(swarm) = Swarm::prepare(containers).filter(|_| needs::tool("openssl")) else { return };
    let (Some(traefik), Some(nginx)) = (Image::traefik(), Image::nginx()) else { return };
    traefik.push(&swarm.lan, "library/traefik:v3.7");
    nginx.push(&swarm.lan, "library/nginx:alpine");
    swarm.mirror_docker_hub();
    swarm.form("manager");
    let (_, section) = include_str!("../../docs/reference/command-line.md").split_once("\n## Traefik\n").unwrap();
    let [Step::Save { name, text }] = &parse(section.split("\n## ").next().unwrap())[..] else {
        panic!("the section has one block, the stack file")
    };
    let h1 = &swarm.hosts[0];
    let outside = &swarm.lan.outside;
    let deploy = |text: &str| {
        h1.write(name, text);
        h1.skep(&format!("stack deploy -c {name}"))
    };
    let expect = |answer: &str| {
        for host in &swarm.hosts {
            let ask = || outside.network().get(&format!("{}:80", host.address), Duration::from_secs(5));
            outside.until_eq(answer, || ask().unwrap_or_else(|error| error.to_string()));
        }
    };
    deploy(text).ok();
    expect("version 1");

    let load = Load::start(outside.network(), &format!("{}:80", swarm.hosts[1].address));
    deploy(&text.replace("version 1", "version 2")).ok();
    load.check("an update");
    expect("version 2");
    let broken = deploy(&text.replace("return 200", "return 500"));
    assert!(broken.code == Some(7) && broken.stderr.contains("rollback completed"), "{broken:?}");
    load.check("a rollback");
    expect("version 2");
}
