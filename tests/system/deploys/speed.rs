//! Prints what `skep up` costs beside Docker's own commands, and what a large image adds. Run it with `--nocapture` on an
//! idle machine. `SKEP_LARGE_IMAGE_MB` changes the size of the large image.

use std::time::Duration;

use crate::frame::{Host, IMAGE, Image, Lan, REGISTRY, Runtime, run_alone};

/// The image has a layer of random bytes, which the engine has never pushed, below one small layer.
#[test]
#[ignore = "a measurement"]
fn of_five_deploys_of_a_large_image() {
    run_alone();
    let Some(lan) = Lan::start_with(&["docker", "dockerd"]) else { return };
    let laptop = laptop(&lan);
    let node = lan.host("builtin");
    node.start_node("--containers builtin");

    let size_mb: u64 = std::env::var("SKEP_LARGE_IMAGE_MB").map_or(1000, |text| text.parse().unwrap());
    laptop.write("large/Dockerfile", format!("FROM {IMAGE}\nRUN head -c {size_mb}000000 /dev/urandom >/filling\n"));
    laptop.docker("build -q --network none -t large large").ok();
    let project = Project::new(&laptop, &node, "large", "large");
    let times: Vec<f64> = (0..ROUNDS).map(|round| project.change(round)).collect();
    let save_s = project.time(&format!("docker save {REGISTRY}/{} | wc -c", project.name));
    println!("{size_mb} MB: deploys 1 to {ROUNDS} {times:.2?} s, docker save {save_s:.2} s");
}

/// The image has PostgreSQL below one small layer. The first deploy sends all of it, and does not count.
#[test]
#[ignore = "a measurement"]
fn of_an_unchanged_project_and_of_one_small_layer() {
    run_alone();
    let Some(lan) = Lan::start_with(&["docker", "dockerd"]) else { return };
    let Some(base) = Image::postgres().map(|image| image.push(&lan, "postgres:latest")) else { return };
    let laptop = laptop(&lan);
    let [swarm, engine] = ["swarm", "engine"].map(|name| lan.host_with(name, Runtime::Runc));
    let builtin = lan.host("builtin");
    builtin.start_node("--containers builtin");
    engine.start_engine();
    engine.start_node("--engine-socket /run/docker.sock");

    for node in [&builtin, &engine] {
        let project = Project::new(&laptop, node, "small", &base);
        let mut times: Vec<f64> = (0..=ROUNDS).map(|round| project.change(round)).collect();
        let unchanged_s = project.change(ROUNDS);
        println!("{}, median of {ROUNDS}: {:.2} s; unchanged {unchanged_s:.2} s", node.name, median(&mut times[1..]));
    }

    swarm.start_engine_with(&format!("-H unix:///run/docker.sock -H tcp://{}:2375 --tls=false", swarm.address));
    swarm.docker(&format!("swarm init --advertise-addr {}", swarm.address)).ok();
    let project = Project::new(&laptop, &builtin, "app", &base);
    let mut times: Vec<f64> = (0..=ROUNDS).map(|round| project.change_with_docker(&swarm, round)).collect();
    println!("docker push and stack deploy, median of {ROUNDS}: {:.2} s", median(&mut times[1..]));
}

fn laptop(lan: &Lan) -> Host {
    let mut laptop = lan.host_with("laptop", Runtime::Runc);
    laptop.patience = Duration::from_secs(600);
    laptop.start_engine();
    laptop
}

/// A project on the laptop, with one service for `node`.
struct Project<'a> {
    laptop: &'a Host,
    node: &'a Host,
    name: String,
}

impl<'a> Project<'a> {
    fn new(laptop: &'a Host, node: &'a Host, name: &str, base: &str) -> Self {
        let name = format!("{}-{name}", node.name);
        let key = node.skep(&format!("user add {name} --role deployer --stack {name}")).ok();
        laptop.write(&format!("{name}.key"), key);
        let dockerfile = format!("FROM {base}\nSTOPSIGNAL SIGKILL\nCMD [\"sleep\", \"1000\"]\nCOPY version /\n");
        laptop.write(&format!("{name}/Dockerfile"), dockerfile);
        laptop.write(&format!("{name}/compose.yaml"), service("build: ."));
        Self { laptop, node, name }
    }

    /// Deploys the top layer of `round`, and returns the seconds that `skep up` takes beside the build. The image is built
    /// first, so that `skep up` finds the build in the cache.
    fn change(&self, round: usize) -> f64 {
        self.build(round);
        let cached_s = self.build(round);
        let changed_s = self.time("skep up") - cached_s;
        self.expect_version(self.node, round);
        changed_s
    }

    /// Deploys a new top layer to Docker Swarm, and returns the seconds that this takes after the build.
    fn change_with_docker(&self, swarm: &Host, round: usize) -> f64 {
        let name = &self.name;
        let stack = format!("version: '3.8'\n{}", service(&format!("image: '{REGISTRY}/{name}'")));
        self.laptop.write(&format!("{name}/stack.yaml"), stack);
        self.build(round);
        let deploy = format!("docker -H tcp://{}:2375 stack deploy --detach=false -c stack.yaml {name}", swarm.address);
        let took_s = self.time(&format!("docker push -q {REGISTRY}/{name}; {deploy}"));
        self.expect_version(swarm, round);
        took_s
    }

    fn build(&self, round: usize) -> f64 {
        let name = &self.name;
        self.laptop.write(&format!("{name}/version"), format!("{name} {round}"));
        self.time(&format!("docker build -q -t {REGISTRY}/{name} ."))
    }

    fn time(&self, script: &str) -> f64 {
        let name = &self.name;
        let prepare = format!("unset SKEP_DATA_DIR; export SKEP_CONTEXT=$(cat {name}.key); cd {name}");
        let ended = self.laptop.sh(&format!("{prepare}; {script}"));
        assert_eq!(ended.code, Some(0), "{ended:?}");
        ended.took.as_secs_f64()
    }

    #[track_caller]
    fn expect_version(&self, host: &Host, round: usize) {
        let containers = host.containers(&format!("--filter name={}_web", self.name));
        let found: Vec<_> = containers.iter().map(|container| container.sh("cat /version").ok()).collect();
        assert_eq!(found, [format!("{} {round}", self.name)]);
    }
}

fn service(source: &str) -> String {
    format!("services: {{web: {{{source}, deploy: {{update_config: {{monitor: 1ms}}}}}}}}")
}

fn median(times: &mut [f64]) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

const ROUNDS: usize = 5;
