//! One file that runs a process and a container, on a machine without skep. It needs root, crun or runc, `ip` and `nft`.
//!
//! ```text
//! appliance DIR IMAGE [--external-shim]    runs the node; the image's port 80 answers at 127.0.0.1:8080
//! appliance shim --stop --data-dir DIR     ends the tasks, which outlive the node
//! ```

use std::error::Error;
use std::time::Duration;

use skep::client::Client;
use skep::types::Code;
use skep::types::object::{ContainerSpec, EndpointSpec, PortConfig, Runtime, ServiceSpec};
use skep::{Config, ContainerKind, Server, ServerOptions};

fn main() -> Result<(), Box<dyn Error>> {
    let program = skep::run_helper_if_asked();

    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut options = ServerOptions::new(program, Some(ContainerKind::Builtin));
    options.has_external_shim = arguments.pop_if(|last| last == "--external-shim").is_some();
    let [dir, image] = &arguments[..] else { return Err("usage: appliance DIR IMAGE [--external-shim]".into()) };
    let server = Server::start(Config::local(dir), options)?;
    let mut client = server.node().client()?;

    run(&mut client, service("nap", "host", &["sleep", "1000000"]))?;
    let mut web = service("web", image, &[]);
    let ports = vec![PortConfig { target_port: 80, published_port: 8080, ..PortConfig::default() }];
    web.endpoint = Some(EndpointSpec { ports, ..EndpointSpec::default() });
    run(&mut client, web)?;

    Err(format!("the node has stopped: {:?}", server.node().wait()).into())
}

fn service(name: &str, image: &str, command: &[&str]) -> ServiceSpec {
    let command = command.iter().map(|word| (*word).to_owned()).collect();
    let container = ContainerSpec { image: image.to_owned(), command, ..ContainerSpec::default() };
    let mut spec = ServiceSpec::default();
    spec.annotations.name = name.to_owned();
    spec.task.runtime = Runtime::Container(Box::new(container));
    spec
}

/// Creates a service unless an earlier start has, and waits for its task.
fn run(client: &mut Client, spec: ServiceSpec) -> Result<(), Box<dyn Error>> {
    let name = spec.annotations.name.clone();
    if let Err(error) = client.service(&name, false, TIMEOUT) {
        if error.status().code != Code::NotFound {
            return Err(error.into());
        }
        client.create_service(spec, TIMEOUT)?;
    }
    let summary = client.wait_for_service(&name, TIMEOUT)?;
    println!("{name}: {} of {} tasks run", summary.running, summary.desired);
    Ok(())
}

const TIMEOUT: Duration = Duration::from_secs(300);
