//! Contexts: which swarm a command goes to, when it is not that of this machine's node.
//!
//! The first of these decides: `--socket` or `--data-dir` or their variables, `--context`, `SKEP_CONTEXT`, the Compose
//! file, `skep context use`. Commands about this machine follow no context.
//!
//! Not here: the choice among a context's managers (`transport::client`).
//!
//! | part | charter |
//! |---|---|
//! | `line` | a context as one word |
//! | `members` | follows the swarm's managers as they are replaced |
//! | `saved` | the files of saved contexts |

use std::path::Path;
use std::sync::{Once, OnceLock};

use serde_json::json;

use super::args::Common;
use super::exit::Failure;
use crate::command::ui::Ui;
use skep_base::pki;
use skep_base::sys::environment;
use skep_base::sys::time::wall_ms;
use skep_base::types::object::Sensitive;
use skep_transport::client::{Client, ManagerAddress, SshTarget, TlsTarget};

mod line;
mod members;
mod saved;

pub use line::{Context, MAX_LINE_BYTES, MAX_MANAGERS, UserKey, without_lines};
pub use saved::{LOCAL, SavedContexts};

/// The context that a command follows.
#[derive(Clone)]
pub struct Selected {
    /// `None` for a line that was given as it is.
    pub name: Option<String>,
    pub context: Context,
}

/// Moves `SKEP_CONTEXT` into `common`, where `--context` comes first. No child program inherits the key then.
pub fn take_variable(ui: &Ui, common: &mut Common) -> Result<(), Failure> {
    let variable = environment::take(VARIABLE);
    match &common.context {
        // A CI system gives that for a secret that is missing. The command would go to another swarm.
        None if variable.as_ref().is_some_and(|value| value.is_empty()) && follows_contexts(common) => {
            return Err(Failure::usage(format!("{VARIABLE} is set, but empty"))
                .with_hint("in CI, check that the job gets its secret; else unset it, or set it to `local`"));
        }
        None => common.context = variable.map(|value| Sensitive(value.into_encoded_bytes())),
        Some(_) if common.is_about_this_machine => {
            return Err(Failure::usage("this command is about this machine, and takes no --context")
                .with_hint("log in to the node to run it there"));
        }
        Some(_) if !follows_contexts(common) => {
            ui.warn("--context has no effect: --socket, --data-dir, SKEP_SOCKET or SKEP_DATA_DIR comes first");
        }
        Some(given) if given.0.starts_with(line::PREFIX.as_bytes()) => {
            ui.warn("other users of this machine can read a key in --context; put the line into SKEP_CONTEXT");
        }
        Some(_) => {}
    }
    Ok(())
}

/// `None` if the command goes to a control socket.
pub fn select(common: &Common) -> Result<Option<Selected>, Failure> {
    if !follows_contexts(common) {
        return Ok(None);
    }
    let name = match &common.context {
        Some(given) => {
            let text = std::str::from_utf8(&given.0).unwrap_or_default().trim();
            if text.len() > saved::MAX_NAME_LENGTH || text.contains(line::PREFIX) {
                let attempted = || format!("cannot use {VARIABLE} or --context");
                let context = Context::from_line(text).map_err(|it| it.while_attempting(attempted))?;
                return Ok(Some(Selected { name: None, context }));
            }
            text.to_owned()
        }
        None => match SavedContexts::of_user() {
            Ok(saved) => saved.current()?,
            Err(_) => return Ok(None),
        },
    };
    if name == LOCAL {
        return Ok(None);
    }
    Ok(Some(Selected { context: SavedContexts::of_user()?.read(&name)?, name: Some(name) }))
}

/// `common` with the context that a Compose file names, unless something comes before that.
pub fn with_context_of_file(common: &Common, name: Option<&str>) -> Result<Common, Failure> {
    let name = match name {
        Some(name) if is_undecided(common) => name,
        _ => return Ok(common.clone()),
    };
    if name != LOCAL {
        SavedContexts::of_user().and_then(|saved| saved.read(name)).map_err(|failure| {
            let hint = "save it with `skep context add`, or give --context; `local` is this machine's node";
            failure.while_attempting(|| "cannot use the file's x-skep.context".to_owned()).with_hint(hint)
        })?;
    }
    Ok(Common { context: Some(Sensitive(name.into())), ..common.clone() })
}

/// Whether a Compose file may choose the swarm.
pub fn is_undecided(common: &Common) -> bool {
    common.context.is_none() && follows_contexts(common)
}

fn follows_contexts(common: &Common) -> bool {
    !common.is_about_this_machine && common.socket.is_empty() && common.data_dir.is_none()
}

impl Selected {
    pub fn connect(&self, common: &Common, ui: &Ui) -> Result<Client, Failure> {
        let timeout = common.timeout;
        let Context { swarm, user, managers, .. } = &self.context;
        let claim = user.as_ref().and_then(|user| pki::user::Claim::of_pem(&user.certificate_pem).ok());
        if let Some(warning) = claim.and_then(|claim| claim.expiry_warning(wall_ms())) {
            // A command may connect several times.
            static WARNING: Once = Once::new();
            WARNING.call_once(|| ui.warn(&warning));
        }
        let user = user.as_ref().map(|user| user.name.as_str());
        let place = self.name.as_ref().map_or(format!("at {}", managers[0]), |it| format!("of context {it}"));
        let as_user = user.map(|user| format!(", as user {user}")).unwrap_or_default();
        ui.prepare_announcement(
            json!({ "swarm": swarm, "context": self.name, "user": user }),
            format!("skep: changing swarm {swarm} {place}{as_user}"),
        );
        COMMAND_UI.get_or_init(|| ui.clone());
        let mut client = Client::any(*swarm, self.context.addresses()?, announce, common.needs_stream, timeout)?;
        static FOLLOWED: Once = Once::new();
        FOLLOWED.call_once(|| members::follow(self, &mut client, timeout, ui));
        Ok(client)
    }
}

impl Context {
    /// A context never mixes a key with `ssh`: going on to the next manager would change who the caller is.
    pub fn addresses(&self) -> Result<Vec<ManagerAddress>, Failure> {
        let config =
            self.user.as_ref().map(|it| pki::user::client_config(&it.certificate_pem, &it.key_pem, &it.roots_pem));
        let config =
            config.transpose().map_err(|error| Failure::usage(format!("the context's key is not usable: {error}")))?;
        let address = |manager: &String| match (SshTarget::parse(Path::new(manager)), &config) {
            (Some(Ok(target)), None) => Ok(ManagerAddress::Ssh(target)),
            (Some(Err(status)), _) => {
                Err(Failure::usage("a manager is not ssh://[USER@]HOST[:PORT][/SOCKET]").with_hint(status.hint))
            }
            (None, Some(config)) => Ok(ManagerAddress::Tls(Box::new(TlsTarget {
                addr: manager.clone(),
                server_name: pki::manager_name(),
                config: config.clone(),
                expected: None,
                hello: None,
            }))),
            _ => Err(Failure::usage("a context reaches all its managers by ssh://, or all with a user's key")),
        };
        self.managers.iter().map(address).collect()
    }
}

/// Says on standard error which swarm the command changes. The client calls it before a change.
fn announce() {
    if let Some(ui) = COMMAND_UI.get() {
        ui.announce();
    }
}

/// The client takes a plain function for [`announce`], which finds the command's `Ui` here.
static COMMAND_UI: OnceLock<Ui> = OnceLock::new();

pub const VARIABLE: &str = "SKEP_CONTEXT";
