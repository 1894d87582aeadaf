//! `skep cp`.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering::SeqCst};

use clap::Args;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::target::Target;
use crate::workload::project_args::ProjectArgs;
use skep_base::sys::signal::is_ignored;
use skep_base::sys::thread;
use skep_base::types::Status;
use skep_base::types::size::binary_size;
use skep_base::types::workload::stream::{CopyAction, Message, TaskAction};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::ui::Ui;
use skep_transport::client::of_manager;
use skep_transport::stream::files::{self, Copied};
use skep_transport::stream::{Stream, unexpected};

#[derive(Clone, Debug, Args)]
pub struct CopyArgs {
    /// A local file or directory, or SERVICE:PATH, or SERVICE.SLOT:PATH; DIRECTORY/. copies its contents
    #[arg(value_parser = place)]
    source: Place,
    /// Where the copy goes; if that is an existing directory, into it
    #[arg(value_parser = place)]
    destination: Place,
    #[command(flatten)]
    pub project: ProjectArgs,
}

impl CopyArgs {
    /// Returns the words that name a task.
    pub fn targets_mut(&mut self) -> Vec<&mut String> {
        self.source.target.iter_mut().chain(&mut self.destination.target).collect()
    }
}

#[derive(Clone, Debug)]
struct Place {
    /// The task that has the path, or `None` for this machine.
    target: Option<String>,
    path: String,
}

pub fn run(common: &Common, CopyArgs { source, destination, .. }: &CopyArgs, ui: &Ui) -> Ended {
    let (word, direction, action) = match (&source.target, &destination.target) {
        (Some(word), None) => (word, "from", CopyAction::Read { path: source.path.clone() }),
        (None, Some(word)) => {
            (word, "to", CopyAction::Write { path: destination.path.clone(), source: source.path.clone() })
        }
        _ => {
            return Err(Failure::usage("exactly one of the two paths must be in a task")
                .with_hint("write that one as SERVICE:PATH, and begin a local path that has a colon with ./"));
        }
    };
    let context = &mut CommandContext::open(common, ui)?;
    let (target, copied) =
        copy(context, word, &action, &destination.path).map_err(cannot(&format!("copy {direction}"), word))?;
    if copied.skipped > 0 {
        ui.warn(&format!("sockets, pipes and devices were left out: {}", copied.skipped));
    }
    if destination.target.is_some() && target.has_others() {
        ui.warn("the service's other tasks have not got the copy; name each as SERVICE.SLOT");
    }
    let mut document = serde_json::json!(copied);
    document["task"] = serde_json::json!(target.task.task.id);
    ui.print_json(&document)?;
    let noun = if copied.files == 1 { "file" } else { "files" };
    ui.note(format!(
        "copied {} {noun} ({}) {direction} {}",
        copied.files,
        binary_size(copied.bytes),
        target.describe()
    ));
    DONE
}

fn copy(
    context: &mut CommandContext,
    word: &str,
    action: &CopyAction,
    destination: &str,
) -> Result<(Target, Copied), Failure> {
    let target = Target::find(context, word)?;
    let stream = context.client.dialer().reach(&target.task.task, TaskAction::Copy(action.clone()), context.timeout)?;
    if stream.receive().map_err(of_manager)? != Message::Accepted {
        return Err(unexpected().into());
    }
    let copied = match action {
        CopyAction::Read { path } => receive(&stream, path, Path::new(destination)),
        CopyAction::Write { source, .. } => files::send(&stream, Path::new(source)),
    };
    Ok((target, copied.map_err(of_manager)?))
}

/// Receives a copy. A signal ends the process only after the unfinished file has been deleted.
fn receive(stream: &Stream, source: &str, destination: &Path) -> Result<Copied, Status> {
    let caught = Arc::new(AtomicI32::new(0));
    // Without the handlers or their thread, the copy still works.
    if let Ok(mut signals) = Signals::new([SIGINT, SIGTERM, SIGHUP].into_iter().filter(|signal| !is_ignored(*signal))) {
        let caught = caught.clone();
        let stream = stream.clone();
        let _ = thread::spawn("signals", move || {
            for signal in signals.forever() {
                caught.store(signal, SeqCst);
                stream.close();
            }
        });
    }
    let copied = files::receive(stream, source, destination, None);
    let signal = caught.load(SeqCst);
    if signal != 0 {
        // If this fails, the error of the closed stream ends the command.
        let _ = emulate_default_handler(signal);
    }
    copied
}

/// As in `docker cp`, a colon after a slash belongs to a local path.
fn place(text: &str) -> Result<Place, String> {
    let (target, path) = match text.split_once(':') {
        Some((word, path)) if !word.contains('/') && !word.starts_with('.') => (Some(word), path),
        _ => (None, text),
    };
    if text == "-" {
        return Err("for standard input or output, use `skep exec` with cat or tar".to_owned());
    }
    if path.is_empty() || target == Some("") {
        return Err("expected a local path, or SERVICE:PATH".to_owned());
    }
    Ok(Place { target: target.map(str::to_owned), path: path.to_owned() })
}
