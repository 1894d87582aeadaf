//! `skep run`: starts a [`Server`] as the flags say.

use std::path::PathBuf;

use zeroize::Zeroizing;

use super::run;
use super::server::Server;
use crate::setup::run_args::RunArgs;
use skep_base::pki::seal::{DataKey, SALT_BYTES};
use skep_base::sys::error::describe;
use skep_base::sys::time::monotonic;
use skep_deploy::command::args::Common;
use skep_deploy::command::exit::{Ended, Failure};
use skep_deploy::command::ui::Ui;
use skep_node::{Config, Founders, Phase};
use skep_transport::net::{Pages, Site};
use skep_worker::linux::procfs;

/// `skep run`.
pub fn run_node(common: &Common, args: &RunArgs, ui: &Ui) -> Ended {
    let flags = &args.executors;
    flags.check()?;
    if let Some(warning) = flags.without_effect() {
        ui.warn(warning);
    }
    // Now, because an upgrade may replace the file later.
    let program = procfs::own_program().unwrap_or_else(|_| PathBuf::from("skep"));
    // Kept here, so that its sockets are removed even while another thread still holds the node.
    let mut server = None;
    let began = monotonic();
    run::run(common, args, ui, |config, while_waiting| {
        let mut options = flags.options(program, &config.data_dir);
        options.node.waited_for_network = monotonic().since(began);
        options.docker_socket.clone_from(&args.docker_socket);
        options.node.site = site(args, &config)?;
        options.node.is_advertise_guessed = args.advertise.is_none();
        options.node.founders = founders(args, &config, ui)?;
        if options.node.boots_alone {
            options.node.boot_key = boot_key()?;
        }
        Ok(server.insert(Server::start_waiting(config, options, Some(while_waiting))?).node.clone())
    })
}

/// A member starts without a usable secret too, because only empty boxes need its answers.
fn founders(args: &RunArgs, config: &Config, ui: &Ui) -> Result<Option<Founders>, Failure> {
    match run::founders::from_flags(&args.founders, args.founder_secret_file.as_deref(), ui) {
        Err(failure) if matches!(skep_node::phase(&config.data_dir), Some(Phase::Member | Phase::Worker)) => {
            ui.warn(&format!("this node admits no founder: {}", failure.message));
            Ok(None)
        }
        founders => founders,
    }
}

/// Returns the key from the service manager's credential, if the unit has that (systemd.exec(5), `LoadCredentialEncrypted=`).
fn boot_key() -> Result<Option<DataKey>, Failure> {
    let Some(dir) = std::env::var_os("CREDENTIALS_DIRECTORY") else { return Ok(None) };
    let path = PathBuf::from(dir).join(BOOT_KEY_CREDENTIAL);
    let secret = match std::fs::read(&path) {
        Ok(secret) => Zeroizing::new(secret),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::internal(format!("cannot read {}: {}", path.display(), describe(&error)))),
    };
    if secret.len() < SHORTEST_BOOT_KEY_BYTES {
        let why = format!("the credential {BOOT_KEY_CREDENTIAL} has fewer than {SHORTEST_BOOT_KEY_BYTES} bytes");
        return Err(Failure::usage(why).with_hint("make it from `head -c 32 /dev/urandom`"));
    }
    // The secret is random, so one round is enough.
    Ok(Some(DataKey::from_passphrase(&secret, &[0; SALT_BYTES], 1)))
}

fn site(args: &RunArgs, config: &Config) -> Result<Site, Failure> {
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let given = [&config.name, &config.advertise, &config.http].into_iter().flatten().cloned();
    let pages = args.ui.then(|| status_page(args, config)).transpose()?;
    Ok(Site { pages, own_hosts: given.chain([hostname]).collect(), listed_hosts: args.http_host.clone() })
}

fn status_page(args: &RunArgs, config: &Config) -> Result<Pages, Failure> {
    let socket = config.control_socket();
    crate::web::start(&socket, args.executors.task_ports_allow.clone())
        .map_err(|error| Failure::internal(format!("cannot start the status page: {error}")))
}

const BOOT_KEY_CREDENTIAL: &str = "skep-boot-key";
const SHORTEST_BOOT_KEY_BYTES: usize = 16;
