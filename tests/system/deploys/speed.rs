//! Prints what `skep up` costs beside Docker's own commands, and what a large image adds. Run it with `--nocapture` on an
//! idle machine. `SKEP_LARGE_IMAGE_MB` changes the size of the large image.

use std::time::Duration;

use crate::frame::{Host, Image, Lan, REGISTRY, Runtime, run_alone};
use crate::needs;

/// The small image has PostgreSQL below one small layer. The large image also has a layer of random bytes.
#[test]
#[ignore = "a measurement"]
fn of_an_unchanged_project_and_of_one_small_layer() {
    run_alone();
    let Some(lan) = ["docker", "dockerd"].into_iter().all(needs::tool).then(Lan::start).flatten() else { return };
    let Some(base) = Image::postgres().map(|image| image.push(&lan, "postgres:latest")) else { return };
    let [mut laptop, swarm, engine] = ["laptop", "swarm", "engine"].map(|name| lan.host_with(name, Runtime::Runc));
    let builtin = lan.host("builtin");
    laptop.patience = Duration::from_secs(600);
    laptop.start_engine();
    builtin.start_node("--containers builtin");
    engine.start_engine();
    engine.start_node("--engine-socket /run/docker.sock");

    let large_mb: u64 = std::env::var("SKEP_LARGE_IMAGE_MB").map_or(1000, |text| text.parse().unwrap());
    laptop.write("large/Dockerfile", format!("FROM {base}\nCOPY filling /\n"));
    laptop.sh(&format!("head -c {}MB /dev/urandom >large/filling", large_mb - SMALL_IMAGE_MB)).ok();
    laptop.sh("docker build -q -t large large; rm large/filling").ok();

    for node in [&builtin, &engine] {
        let small = Project::new(&laptop, node, "small", &base);
        let large = Project::new(&laptop, node, "large", "large");
        let mut small_times = Vec::new();
        let mut large_times = Vec::new();
        for round in 0..FIRST_ROUNDS + ROUNDS {
            small_times.push(small.change(round));
            large_times.push(large.change(round));
        }
        let small_s = median(&mut small_times[FIRST_ROUNDS..]);
        let large_s = median(&mut large_times[FIRST_ROUNDS..]);
        println!(
            "{}, median of {ROUNDS}: {SMALL_IMAGE_MB} MB {small_s:.2} s, {large_mb} MB {large_s:.2} s, ratio {:.2}",
            node.name,
            large_s / small_s
        );
        large.read_new_layer(large_mb / 3);
    }

    swarm.start_engine_with(&format!("-H unix:///run/docker.sock -H tcp://{}:2375 --tls=false", swarm.address));
    swarm.docker(&format!("swarm init --advertise-addr {}", swarm.address)).ok();
    let project = Project::new(&laptop, &builtin, "app", &base);
    let mut times: Vec<f64> = (0..=ROUNDS).map(|round| project.change_with_docker(&swarm, round)).collect();
    println!("docker push and stack deploy, median of {ROUNDS}: {SMALL_IMAGE_MB} MB {:.2} s", median(&mut times[1..]));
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

    /// Deploys a new top layer, and returns the seconds that `skep up` takes beside the build. The image is built first,
    /// so that `skep up` finds the build in the cache.
    fn change(&self, round: usize) -> f64 {
        self.build(round);
        let cached_s = self.build(round);
        let changed_s = self.time("skep up") - cached_s;
        let unchanged_s = self.time("skep up") - cached_s;
        self.expect_version(self.node, round);
        println!(
            "{}, round {round}: beside a build of {cached_s:.2} s, unchanged {unchanged_s:.2} s, changed {changed_s:.2} s",
            self.name
        );
        changed_s
    }

    /// Prints how long `skep up` takes to read an image with a large new layer. A dry run reads it, and sends nothing.
    fn read_new_layer(&self, size_mb: u64) {
        let image = format!("{REGISTRY}/{}", self.name);
        let build = format!("docker build -q -t {image} .");
        self.time(&format!("head -c {size_mb}MB /dev/urandom >version; {build}"));
        let cached_s = self.time(&build);
        let read_s = self.time("skep up --dry-run") - cached_s;
        let save_s = self.time(&format!("docker save {image} | wc -c"));
        println!("{}, a new layer of {size_mb} MB: read in {read_s:.2} s, docker save {save_s:.2} s", self.name);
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

const SMALL_IMAGE_MB: u64 = 76;
/// These rounds do not count. The first sends the whole image. Docker's classic store saves the image in the first three,
/// and in the fourth compresses the layers that it has never pushed.
const FIRST_ROUNDS: usize = 4;
const ROUNDS: usize = 5;
