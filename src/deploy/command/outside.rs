//! Calls port 443 of a manager from the machine that the command runs on, at the address by which it reaches that manager.
//!
//! A node's own tests never cross the firewalls in front of it. A failed call changes no exit code, because the sites may be
//! meant for a private network that this machine is outside of.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::context::CommandContext;
use super::ui::Ui;
use skep_base::sys::error::describe;
use skep_base::sys::lookup;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::status::RouteStatus;
use skep_base::types::workload::https::{HTTPS_PORT, HttpsSettings};
use skep_transport::client::Client;

/// A call that has failed.
#[derive(Debug)]
pub struct Unreached {
    host: String,
    error: io::Error,
    has_trusted_proxy: bool,
}

impl Unreached {
    pub fn text(&self) -> String {
        let Self { host, error, has_trusted_proxy } = self;
        let visitors = if *has_trusted_proxy { "visitors who do not come through your proxy" } else { "visitors" };
        format!("this machine cannot connect to port 443 of {host}, so {visitors} may get no site: {}", describe(error))
    }

    /// Names the likely firewall first. Those of providers drop packets silently.
    pub fn hint(&self) -> &'static str {
        if self.error.kind() == ErrorKind::TimedOut {
            "open ports 80 and 443 in your provider's firewall or security group; for the server's own firewall, run \
             `sudo skep install --https` there"
        } else {
            "the server's own firewall probably rejects it: run `sudo skep install --https` there, which opens the \
             ports or prints the command for that"
        }
    }

    pub fn warn(&self, ui: &Ui) {
        ui.warn(&format!("{}; {}", self.text(), self.hint()));
    }
}

/// Calls the connected manager if it serves the sites of these `services`, and their visitors connect to it directly.
pub fn call_entry_node(context: &mut CommandContext, services: &Filter) -> Option<Unreached> {
    if !context.is_remote() {
        return None;
    }
    let status = context.client.https_status(true, context.timeout).ok()?;
    let manager = context.client.hello().node_id;
    let is_serving = status.entry_nodes.iter().any(|node| node.id == manager && node.is_serving);
    let routes = context.client.http_routes(services, true, context.timeout).ok()?;
    let settings = status.settings?;
    if !is_serving || is_behind_proxy(&settings, &routes) {
        return None;
    }
    let unreached = call(&context.client, |_| false)?;
    Some(Unreached { has_trusted_proxy: !settings.trusted_proxies.is_empty(), ..unreached })
}

/// Returns whether all visitors come through a trusted proxy. The port is then often closed to others on purpose.
fn is_behind_proxy(settings: &HttpsSettings, routes: &[RouteStatus]) -> bool {
    // A balancer with the PROXY protocol passes TLS on, so its routes have no `tls=front`.
    let covers_all = settings.proxy_protocol || routes.iter().all(|route| route.is_behind_front);
    !settings.trusted_proxies.is_empty() && covers_all
}

/// Calls a manager on which nothing may listen yet. A refusal then shows that the packet has arrived.
pub fn call_new_node(client: &Client) -> Option<Unreached> {
    call(client, |error| error.kind() == ErrorKind::ConnectionRefused)
}

fn call(client: &Client, has_arrived: fn(&io::Error) -> bool) -> Option<Unreached> {
    let host = client.manager_host()?;
    let mut addresses = lookup::host(&host).ok()?;
    // The loopback leads to a forwarded port or to this machine, and says nothing about visitors.
    addresses.retain(|ip| !ip.is_loopback());
    let ipv4 = addresses.iter().find(|ip| ip.is_ipv4());
    let ipv6 = addresses.iter().find(|ip| ip.is_ipv6());
    let mut first_error = None;
    for ip in ipv4.into_iter().chain(ipv6) {
        match TcpStream::connect_timeout(&SocketAddr::new(*ip, HTTPS_PORT), PATIENCE) {
            Err(error) if !has_arrived(&error) => first_error = first_error.or(Some(error)),
            _ => return None,
        }
    }
    Some(Unreached { host, error: first_error?, has_trusted_proxy: false })
}

/// It allows for two lost packets, which TCP repeats after one and three seconds (RFC 6298).
const PATIENCE: Duration = Duration::from_secs(4);
