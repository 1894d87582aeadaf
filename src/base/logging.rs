//! The logging macros. They are those of the `log` crate, with targets that stay the same when code moves.
//!
//! Embedders filter by target, so a target is part of the released interface. It is the module's path with `skep` for its crate
//! (`skep::raft::run` for `skep_consensus::raft::run`), unless [`MOVED`] has an entry for the module.

#[macro_export]
macro_rules! log {
    // `log` evaluates the target only if the level is enabled.
    ($level:expr, $($message:tt)+) => {
        ::log::log!(target: &$crate::logging::target(module_path!()), $level, $($message)+)
    };
}

#[macro_export]
macro_rules! error {
    ($($message:tt)+) => { log!(::log::Level::Error, $($message)+) };
}

#[macro_export]
macro_rules! warn {
    ($($message:tt)+) => { log!(::log::Level::Warn, $($message)+) };
}

#[macro_export]
macro_rules! info {
    ($($message:tt)+) => { log!(::log::Level::Info, $($message)+) };
}

#[macro_export]
macro_rules! debug {
    ($($message:tt)+) => { log!(::log::Level::Debug, $($message)+) };
}

/// The log target of the module with this path.
pub fn target(module_path: &str) -> String {
    let module = module_path.strip_prefix("skep_").unwrap_or(module_path);
    let name = match (MOVED.iter().find(|(path, _)| *path == module), module.split_once("::")) {
        (Some((_, released)), _) => released,
        (None, Some((group, rest))) if !NAMED_CRATES.contains(&group) => rest,
        (None, _) => module,
    };
    format!("skep::{name}")
}

/// The crates that were one module in a release. Their targets keep the name of that module.
const NAMED_CRATES: &[&str] = &["cli", "deploy", "node"];

/// The modules that log and have moved since a release, each with its released target.
const MOVED: &[(&str, &str)] = &[
    ("consensus::wal::preallocate", "wal::ahead"),
    ("daemon::advertise", "cli::advertise"),
    ("daemon::docker_socket", "cli::docker_socket"),
    ("daemon::doctor::facts", "cli::doctor::facts"),
    ("daemon::notify", "cli::notify"),
    ("daemon::run", "cli::run"),
    ("daemon::server", "cli::shim"),
    ("daemon::socket_links", "cli::socket_links"),
    ("manager::ca::gc", "ca::janitor"),
    ("node::common::startup_server", "node::lobby"),
    ("node::common::stop", "node::stop"),
    ("node::datadir", "node::dir"),
    ("node::datadir::identity", "node::dir"),
    ("node::datadir::keys", "node::keys"),
    ("node::datadir::managers", "node::worker"),
    ("node::datadir::open", "node::open"),
    ("node::datadir::retired", "node::dir::retired"),
    ("node::lifecycle::locked", "node::locked"),
    ("node::lifecycle::role_loop", "node::supervisor"),
    ("node::lifecycle::start", "node::start"),
    ("node::lifecycle::worker", "node::worker"),
    ("node::manager::assemble", "node::assemble"),
    ("node::manager::assemble::membership", "node::assemble"),
    ("node::manager::greeting", "node::greeting"),
    ("node::manager::handler", "node::handler"),
    ("node::manager::handler::links", "node::handler::links"),
    ("node::manager::handler::members", "node::handler::members"),
    ("node::manager::handler::snapshots", "node::handler::snapshots"),
    ("node::manager::key_manager", "node::locksmith"),
    ("node::manager::leader", "node::leader"),
    ("node::manager::local_swarm", "node::inside"),
    ("node::manager::snapshots", "node::snapshots"),
    ("node::manager::space", "node::space"),
    ("node::recovery::recover", "node::recover"),
    ("transport::net::session::handshake", "net::session::greeting"),
    ("worker::executor::pool", "docker::pool"),
    ("worker::linux::cgroup", "shim::cgroup"),
    ("worker::linux::directories", "shim::directories"),
    ("worker::linux::guard", "shim::guard"),
    ("worker::network::connections", "shim::connections"),
    ("worker::network::dns", "shim::dns"),
    ("worker::network::dns::forward", "shim::dns::forward"),
    ("worker::network::dns::run", "shim::dns::run"),
    ("worker::network::driver::gateway", "shim::networks::gateway"),
    ("worker::network::driver::probes", "shim::networks::probes"),
    ("worker::network::driver::run", "shim::networks::run"),
    ("worker::network::firewall", "shim::firewall"),
    ("worker::network::firewall::run", "shim::firewall::run"),
    ("worker::network::overlay", "overlay"),
    ("worker::network::peers", "shim::peers"),
    ("worker::network::proxy", "shim::proxy"),
    ("worker::network::proxy::run", "shim::proxy::run"),
    ("worker::network::resolver", "shim::proxy::resolver"),
    ("worker::restic::repository::unlock", "restic::repository"),
    ("worker::shim::client", "shim::executor"),
    ("worker::tasks::run::connection", "tasks::run"),
];

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_target_is_the_released_path_of_its_module() {
        assert_eq!(target("skep_consensus::raft::run"), "skep::raft::run");
        assert_eq!(target("skep_node::join"), "skep::node::join");
        assert_eq!(target("skep_deploy::images::receive"), "skep::deploy::images::receive");
        assert_eq!(target("skep_node"), "skep::node");
        assert_eq!(target("skep_node::manager::key_manager"), "skep::node::locksmith");
    }

    #[test]
    fn every_moved_module_is_where_the_table_says() {
        for (module, _) in MOVED {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(module.replace("::", "/"));
            assert!(path.with_extension("rs").exists() || path.join("mod.rs").exists(), "{module} has moved again");
        }
    }
}
