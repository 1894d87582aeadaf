//! `skep ui`: serves the status page on this machine, and opens it in a browser.

use std::io::IsTerminal as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use clap::Args;
use serde_json::json;

use skep_base::sys::error::describe;
use skep_base::sys::thread;
use skep_daemon::web::LoopbackServer;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{Ended, Failure};

#[derive(Clone, Debug, Args)]
pub struct UiArgs {
    /// Listen on this port of the loopback, instead of a free one
    #[arg(long)]
    port: Option<u16>,
    /// Print the address, and open no browser
    #[arg(long)]
    no_open: bool,
}

/// Runs until it is interrupted.
pub fn run(context: &mut CommandContext, args: &UiArgs) -> Ended {
    let port = args.port.unwrap_or(0);
    let server = LoopbackServer::bind(port, context.client.dialer(), context.timeout).map_err(|error| {
        Failure::internal(format!("cannot listen on 127.0.0.1:{port}: {}", describe(&error)))
            .with_hint("leave out --port, and skep takes a free one")
    })?;
    let url = server.url();
    context.ui.stream(|| json!({ "url": url }), || url.to_string())?;
    context.ui.flush()?;
    if std::io::stdout().is_terminal() && context.ui.shows_progress(false) {
        context.ui.note("The page is served until you press Ctrl-C.");
        if !args.no_open {
            open_browser(&url);
        }
    }
    server.serve()
}

/// A failure needs no message, because the address has been printed.
fn open_browser(url: &str) {
    let program = if cfg!(target_os = "macos") {
        "open"
    } else if ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some()) {
        "xdg-open"
    } else {
        return;
    };
    let mut command = Command::new(program);
    // In this process's group, a new browser would end with Ctrl-C too.
    command.arg(url).process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let _ = thread::spawn("browser", move || drop(command.status()));
}
