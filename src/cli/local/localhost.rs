//! Serves the sites of a local cluster on localhost.
//!
//! Browsers send every name under `.localhost` to the loopback. HAProxy passes its free ports 80 and 443 on to a manager that
//! answers, as a load balancer would. Unlike a firewall rule, a listener takes no traffic from a server that starts later.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use super::cluster::{Cluster, Done, write_line};
use super::processes::{detach, holder, kill_and_wait, poll};
use skep_base::sys::child::find_program;

pub fn serve(cluster: &Cluster) -> Done {
    let Ok(haproxy) = find_program("haproxy") else { return Ok(()) };
    let managers = cluster.managers();
    let names: Vec<&str> = managers.iter().map(|manager| manager.name.as_str()).collect();
    let heading = format!("# {}\n", names.join(" "));
    if configuration(cluster).is_some_and(|running| running.starts_with(&heading)) {
        return Ok(());
    }
    end(cluster)?;
    let ports: Vec<u16> = [80, 443].into_iter().filter(|port| !is_listening((Ipv4Addr::LOCALHOST, *port))).collect();
    let Some(&first_port) = ports.first() else { return Ok(()) };

    let mut text = format!("{heading}{SETTINGS}    retries {}", managers.len());
    for port in ports {
        let _ = write!(text, "\nlisten port-{port}\n    bind 127.0.0.1:{port}");
        for manager in &managers {
            let _ = write!(text, "\n    server {} {}:{port}", manager.name, manager.address());
        }
    }
    let file = cluster.setting("localhost.cfg");
    let log = cluster.setting("localhost.log");
    write_line(&file, &text)?;
    let mut command = cluster.command("setsid");
    command.args(["--fork", "flock", "--no-fork"]).arg(cluster.setting("localhost.lock")).arg(haproxy);
    command.args(["-db", "-f"]).arg(file).current_dir("/");
    detach(command, &log)?;
    if !poll(START_TIME, || is_listening((Ipv4Addr::LOCALHOST, first_port))) {
        cluster.ui.warn(&format!("HAProxy does not listen on localhost; see {}", log.display()));
    }
    Ok(())
}

pub fn serves_https(cluster: &Cluster) -> bool {
    configuration(cluster).is_some_and(|running| running.contains("listen port-443"))
}

pub fn end(cluster: &Cluster) -> Done {
    holder(&cluster.setting("localhost.lock")).map_or(Ok(()), |pid| kill_and_wait(cluster, pid))
}

pub fn is_listening(address: impl Into<SocketAddr>) -> bool {
    TcpStream::connect_timeout(&address.into(), Duration::from_secs(1)).is_ok()
}

/// Returns the configuration of the HAProxy that runs, if one does.
fn configuration(cluster: &Cluster) -> Option<String> {
    holder(&cluster.setting("localhost.lock"))?;
    fs::read_to_string(cluster.setting("localhost.cfg")).ok()
}

const SETTINGS: &str = "global
    maxconn 400
    uid 65534
    gid 65534
defaults
    mode tcp
    timeout connect 500ms
    timeout client 1h
    timeout server 1h
    option redispatch 1
";
const START_TIME: Duration = Duration::from_secs(10);
