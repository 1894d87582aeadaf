//! `skep image`: the images that the managers hold, so that a swarm needs no registry, and the check for newer ones.

mod outdated;
mod push;

use std::path::PathBuf;

use clap::Subcommand;
use serde_json::{Value, json};

use skep_base::types::size::binary_size;
use skep_base::types::workload::pushed::{self, ImageSummary};
use skep_base::types::workload::stream::Request;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Timestamp};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::{cannot, repeatable};
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::ui::{Text, Ui};

#[derive(Clone, Debug, Subcommand)]
pub enum ImageCommand {
    /// Send images to the managers, from which the nodes fetch them
    Push {
        /// The name with which services use the image [default: its names in the archive]
        #[arg(long)]
        name: Option<String>,
        /// Show no progress
        #[arg(short, long)]
        quiet: bool,
        /// An archive of `docker save`, an OCI layout, - for standard input, or an image of the local Docker or Podman
        #[arg(value_name = "ARCHIVE|-|IMAGE")]
        source: PathBuf,
    },
    /// List the pushed images
    #[command(visible_alias = "list")]
    Ls {
        /// Print each as NAME@DIGEST only
        #[arg(short, long)]
        quiet: bool,
        #[command(flatten)]
        format: FormatArg,
    },
    /// Ask the registries which services run an older image than their tag names now; changes nothing
    Outdated(outdated::OutdatedArgs),
    /// Remove pushed images that no service uses
    #[command(visible_alias = "remove")]
    Rm {
        /// NAME for all its versions, NAME@DIGEST, or a digest as `ls` shows it
        #[arg(value_name = "IMAGE", required = true)]
        images: Vec<String>,
    },
    /// Remove the unused versions that later pushes have replaced, and what unfinished pushes have left
    Prune {
        /// Also remove the names that no service uses
        #[arg(short, long)]
        all: bool,
    },
}

pub fn image(common: &Common, command: &ImageCommand, ui: &Ui) -> Ended {
    let mut context = CommandContext::open(common, ui)?;
    match command {
        ImageCommand::Push { name, quiet, source } => push::run(&mut context, source, name.as_deref(), *quiet)?,
        ImageCommand::Ls { quiet, format } => list(&mut context, *quiet, format)?,
        ImageCommand::Outdated(args) => outdated::run(&mut context, args)?,
        ImageCommand::Rm { images } => {
            let all = context.client.images(false, context.timeout)?;
            let mut named = Vec::new();
            for word in images {
                let found = select(&all, word).map_err(cannot("remove image", word))?;
                named.extend(found.into_iter().filter(|image| !named.contains(image)).collect::<Vec<_>>());
            }
            remove(&mut context, &named).map_err(cannot("remove image", &images.join(" ")))?;
        }
        ImageCommand::Prune { all } => {
            let images = context.client.images(false, context.timeout)?;
            // Without its newest version, a name would mean an older one.
            let is_name_used = |name: &str| images.iter().any(|it| it.name == name && !it.services.is_empty());
            let unused = images.iter().filter(|image| image.services.is_empty());
            let unused = unused.filter(|image| image.is_replaced || *all && !is_name_used(&image.name));
            let unused: Vec<_> = unused.collect();
            remove(&mut context, &unused)?;
            context.ui.note(describe_pruning(unused.len()));
        }
    }
    DONE
}

fn list(context: &mut CommandContext, is_quiet: bool, format: &FormatArg) -> Result<(), Failure> {
    let images = context.client.images(context.stale, context.timeout)?;
    if let Some(format) = format.unless_plain_table() {
        let documents: Vec<Value> = images.iter().map(document).collect();
        return format.print_documents(&context.ui, &documents).map(drop);
    }
    let shown = |image: &ImageSummary| {
        json!({
            "name": if image.is_replaced { format!("{} (replaced)", image.name) } else { image.name.clone() },
            "digest": image.digest.get(7..19),
            "platforms": image.platforms.join(","),
            "size": binary_size(image.size_bytes),
            "pushed_at": Timestamp(image.pushed_ms / 1000 * 1000),
            "services": image.services.join(","),
        })
    };
    let columns = [
        ("NAME", "name"),
        ("DIGEST", "digest"),
        ("PLATFORMS", "platforms"),
        ("SIZE", "size"),
        ("PUSHED", "pushed_at"),
        ("USED BY", "services"),
    ];
    let rows: Vec<_> = images.iter().map(shown).collect();
    let text = if is_quiet { Text::of(images.iter().map(reference)) } else { Text::table(&columns, &rows) };
    context.ui.report(&images.iter().map(document).collect(), text)
}

/// The versions that a word of `rm` means.
fn select<'a>(all: &'a [ImageSummary], word: &str) -> Result<Vec<&'a ImageSummary>, Failure> {
    let (name, digest) = word.split_once('@').map_or((word, ""), |(name, digest)| (name, digest));
    let mut found: Vec<_> =
        all.iter().filter(|it| pushed::id(&it.name) == pushed::id(name) && it.digest.starts_with(digest)).collect();
    let hex = word.strip_prefix("sha256:").unwrap_or(word);
    if found.is_empty() && hex.len() >= 12 {
        found.extend(all.iter().filter(|image| image.digest.get(7..).is_some_and(|own| own.starts_with(hex))));
    }
    match &found[..] {
        [] => Err(Failure::refused(Code::NotFound, "no such image was pushed").with_hint("`skep image ls` lists them")),
        [first, .., last] if first.name != last.name => {
            Err(Failure::refused(Code::InvalidArgument, format!("{} and {} both have it", first.name, last.name))
                .with_hint("write NAME@DIGEST; `skep image ls --quiet` lists them so"))
        }
        _ => Ok(found),
    }
}

fn remove(context: &mut CommandContext, images: &[&ImageSummary]) -> Result<(), Failure> {
    for some in images.chunks(REMOVED_AT_ONCE) {
        let write = WorkloadWrite::RemoveImages { images: some.iter().copied().map(reference).collect() };
        context.client.write_workload(write, None, context.timeout).map_err(repeatable)?;
    }
    // Otherwise the managers delete what is left of unfinished pushes within the hour.
    let _ = context.client.dialer().request(Request::Collect, context.timeout).and_then(|stream| stream.receive());
    let documents = images.iter().copied().map(document).collect();
    context.ui.report(&documents, Text::of(images.iter().copied().map(reference)))
}

fn describe_pruning(removed_count: usize) -> String {
    match removed_count {
        0 => "no image was removed; `skep image ls` shows what uses each".to_owned(),
        1 => "removed 1 image".to_owned(),
        count => format!("removed {count} images"),
    }
}

fn reference(image: &ImageSummary) -> String {
    format!("{}@{}", image.name, image.digest)
}

fn document(image: &ImageSummary) -> Value {
    json!({
        "name": image.name,
        "digest": image.digest,
        "platforms": image.platforms,
        "size_bytes": image.size_bytes,
        "pushed_at": Timestamp(image.pushed_ms),
        "replaced": image.is_replaced,
        "services": image.services,
    })
}

const REMOVED_AT_ONCE: usize = 32;
