//! Pushed images, `exec`, `port-forward` and `top` on three managers, of which h3 has dockerd. No registry has the images.

mod clients;
mod exec;
mod habits;
mod outage;
mod run;
mod speed;

use crate::frame::{Containers, Host, Image, Runtime, Swarm};
use crate::needs;

/// Runs the stack `app` of `stack.yml`, and the process `plain` on every node. The test needs `programs`.
fn start(programs: &[&str]) -> Option<Swarm> {
    programs.iter().copied().all(needs::tool).then_some(())?;
    let swarm =
        Swarm::prepare([Containers::Builtin(Runtime::Runc), Containers::Builtin(Runtime::Crun), Containers::Engine])?;
    let app = app_image("one")?;
    let postgres = Image::postgres()?;
    swarm.form("manager");
    let h1 = &swarm.hosts[0];
    h1.sh(&format!("cat {} | skep image push -q -", saved(&swarm, &app, "app"))).ok();
    h1.skep(&format!("image push -q {}", postgres.archive("postgres:latest"))).ok();
    h1.skep(&format!("stack deploy -q -c {} app", stack_file(h1))).ok();
    h1.skep("service create -q --name plain --mode global host sleep 100000").ok();
    h1.until_eq(["one"; 3], || swarm.hosts.each_ref().map(|host| version_on(h1, host)));
    Some(swarm)
}

/// nginx, which answers with `version` on its loopback.
fn app_image(version: &str) -> Option<Image> {
    let image = Image::nginx()?;
    image.write("/etc/nginx/conf.d/default.conf", format!("server {{ listen 127.0.0.1:80; return 200 {version}; }}"));
    Some(image)
}

/// Returns the path of what `docker save` writes. The engine forgets the image, so that it too gets it from the managers.
fn saved(swarm: &Swarm, image: &Image, name: &str) -> String {
    let h3 = &swarm.hosts[2];
    h3.docker(&format!("load -i {}", image.archive(&format!("{name}:latest")))).ok();
    h3.docker(&format!("save -o {name}.tar {name}:latest")).ok();
    h3.docker(&format!("rmi {name}")).ok();
    format!("{}/{name}.tar", h3.path().display())
}

fn stack_file(host: &Host) -> &'static str {
    host.write("stack.yml", include_str!("stack.yml"));
    "stack.yml"
}

fn version_on(manager: &Host, host: &Host) -> String {
    manager.skep(&format!("exec app_web.{} wget -qO- 127.0.0.1 2>&1", host.name)).stdout
}

/// A built-in container, a container of an engine and a process, each as its service and its host. None is on h1.
const fn targets(swarm: &Swarm) -> [(&str, &Host); 3] {
    let [_, h2, h3] = &swarm.hosts;
    [("app_web", h2), ("app_web", h3), ("plain", h2)]
}
