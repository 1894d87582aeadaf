//! `skep image outdated`: compares the digest of each service with what its tag names in the registry now.
//!
//! The command asks from its own machine, as `service update` does. The update that it prints therefore finds the same
//! image, with the same mirrors and login.

use std::collections::BTreeSet;
use std::sync::Arc;

use clap::Args;
use serde_json::{Value, json};

use skep_base::image::digest::Digest;
use skep_base::image::outdated::{self, Answer, Questions};
use skep_base::image::reference::Reference;
use skep_base::image::settings::SettingsDirs;
use skep_base::sys::order::Order as _;
use skep_base::types::api::Filter;
use skep_base::types::object::{Sensitive, Service, UpdateState};
use skep_base::types::workload::image::{split, without_digest};
use skep_base::types::workload::outdated::ImageState;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Kind, Object};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::ui::{Text, Ui};
use skep_deploy::images::pin::are_lookups_disabled;
use skep_deploy::queries;
use skep_deploy::stack::images::lookup::NAMES_AT_ONCE;
use skep_manager::outdated::select;

#[derive(Clone, Debug, Args)]
pub struct OutdatedArgs {
    /// Check only these services [default: all]
    #[arg(value_name = "SERVICE", conflicts_with = "stack")]
    services: Vec<String>,
    /// Check only the services of this stack or Compose project
    #[arg(long, value_name = "NAME")]
    stack: Option<String>,
    /// Print only the names of the services that are outdated
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    format: FormatArg,
}

/// A service with an image, and what is known about that image.
struct Checked {
    service: Service,
    image: String,
    answer: Answer,
}

/// Prints the state of each image. Fails afterwards if a registry could not be asked, but not for an outdated image.
pub fn run(context: &mut CommandContext, args: &OutdatedArgs) -> Result<(), Failure> {
    if are_lookups_disabled() {
        let why = "SKEP_RESOLVE_IMAGE=never forbids asking the registries";
        return Err(Failure::refused(Code::FailedPrecondition, why).with_hint("unset that variable"));
    }
    let services = read_services(context, args)?;
    let heartbeat = context.ui.heartbeat(args.quiet, "asking the registries");
    let checked = check(context, services)?;
    drop(heartbeat);

    let rows: Vec<Value> = checked.iter().map(Checked::row).collect();
    let ui = &context.ui;
    if let Some(format) = args.format.get(args.quiet) {
        format.print_own(ui, &COLUMNS, &rows)?;
    } else if args.quiet {
        let outdated = checked.iter().filter(|one| one.answer.state == ImageState::Outdated);
        ui.report(&rows.into(), Text::of(outdated.map(Checked::name)))?;
    } else {
        ui.report(&rows.into(), table(&checked))?;
    }
    report_failures(ui, &checked)
}

impl Checked {
    fn name(&self) -> &str {
        &self.service.spec.annotations.name
    }

    /// Returns the command that gives the service the image that its tag names now.
    ///
    /// It is the same for the services of stacks. A deploy would need the files and flags of the last one, which the
    /// swarm does not know, and would also take whatever else has changed in them. Later deploys keep the new digest.
    fn command(&self) -> Option<String> {
        if !matches!(self.answer.state, ImageState::Outdated | ImageState::Unpinned) {
            return None;
        }
        // A valid name has no character that a shell would interpret, apart from the brackets of an IPv6 address.
        let tag = without_digest(&self.image);
        Reference::parse(tag).ok()?;
        let quote = if tag.starts_with('[') { "'" } else { "" };
        Some(format!("skep service update --image {quote}{tag}{quote} {}", self.name()))
    }

    fn row(&self) -> Value {
        json!({
            "service": self.name(),
            "stack": self.service.spec.annotations.labels.get(STACK_LABEL),
            "image": without_digest(&self.image),
            "state": self.answer.state,
            "digest": split(&self.image).1,
            "latest": self.answer.latest,
            "detail": self.answer.detail,
            "command": self.command(),
        })
    }
}

fn read_services(context: &mut CommandContext, args: &OutdatedArgs) -> Result<Vec<Service>, Failure> {
    let mut summaries = Vec::new();
    if let Some(stack) = &args.stack {
        summaries = queries::require(context, stack)?;
    } else if args.services.is_empty() {
        summaries = context.client.services(&Filter::default(), context.stale, context.timeout)?;
    }
    for name in &args.services {
        summaries.push(context.client.service(name, context.stale, context.timeout)?);
    }
    let mut services: Vec<Service> = summaries.into_iter().map(|summary| summary.service).collect();
    services.order_by_key(|service| service.spec.annotations.name.clone());
    services.dedup_by_key(|service| service.id);
    Ok(services)
}

/// Returns the state of each service that has an image, the outdated ones first.
fn check(context: &mut CommandContext, services: Vec<Service>) -> Result<Vec<Checked>, Failure> {
    let mut with_images = Vec::new();
    for service in services {
        if let Some(image) = select::container_of(&service.spec).map(|container| container.image.clone()) {
            with_images.push((service, image));
        }
    }
    let tags: BTreeSet<String> = with_images.iter().map(|(_, image)| split(image).0.to_owned()).collect();
    let pushed = find_pushed(context, &tags.into_iter().collect::<Vec<_>>())?;
    let own_state = |service: &Service, image: &str| {
        select::state_without_registry(&service.spec, image, pushed.contains(split(image).0))
    };

    let objects = context.client.list(Kind::Node, &Filter::default(), context.stale, context.timeout)?;
    let nodes = objects.iter().filter_map(|object| if let Object::Node(node) = object { Some(&**node) } else { None });
    let mut questions = Questions { images: Vec::new(), platforms: select::platforms_of(nodes) };
    for (service, image) in &with_images {
        if own_state(service, image).is_none() {
            questions.images.push((image.clone(), Sensitive::default()));
        }
    }
    let answers = outdated::ask(&SettingsDirs::from_environment(), &questions, context.timeout, &Arc::default());

    let mut checked = Vec::new();
    for (service, image) in with_images {
        let mut answer = match own_state(&service, &image) {
            Some(state) => Answer::new(state, explain(state)),
            None => answers[&image].clone(),
        };
        if answer.state == ImageState::Current && has_unfinished_update(&service) {
            answer.state = ImageState::Updating;
            answer.detail = explain(ImageState::Updating).to_owned();
        }
        checked.push(Checked { service, image, answer });
    }
    checked.order_by_key(|one| one.answer.state);
    Ok(checked)
}

/// Returns the tags under which an image was pushed to the swarm.
fn find_pushed(context: &mut CommandContext, tags: &[String]) -> Result<BTreeSet<String>, Failure> {
    let mut pushed = BTreeSet::new();
    for batch in tags.chunks(NAMES_AT_ONCE) {
        let found = context.client.find_images(batch.to_vec(), context.timeout)?;
        for (tag, image) in batch.iter().zip(found) {
            if image.is_some() {
                pushed.insert(tag.clone());
            }
        }
    }
    Ok(pushed)
}

fn has_unfinished_update(service: &Service) -> bool {
    use UpdateState::{Paused, RollbackPaused, RollbackStarted, Updating};
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(state, Some(Updating | Paused | RollbackStarted | RollbackPaused))
}

/// Returns the detail of a state that no registry has told.
const fn explain(state: ImageState) -> &'static str {
    match state {
        ImageState::Unpinned => "it has no digest, so each node runs what it has pulled",
        ImageState::Updating => "its last update has not finished, so tasks may run another image",
        ImageState::Pinned => "its digest was written by hand",
        ImageState::Pushed => "the name was pushed to the swarm, so no registry is asked",
        ImageState::Built => "`skep up` has built it; its base image is not checked",
        _ => "",
    }
}

fn table(checked: &[Checked]) -> Text {
    let mut rows = Vec::new();
    for one in checked {
        let mut row = one.row();
        row["digest"] = json!(split(&one.image).1.and_then(|digest| digest.get(7..19)));
        row["latest"] = json!(one.answer.latest.as_ref().map(Digest::short));
        rows.push(row);
    }
    let mut text = Text::table(&COLUMNS, &rows);

    let headings = [
        (ImageState::Outdated, "To take the new images:"),
        (ImageState::Unpinned, "To pin these services to the image that their tag names now:"),
    ];
    for (state, heading) in headings {
        let of_state = checked.iter().filter(|one| one.answer.state == state);
        let commands: Vec<String> = of_state.filter_map(Checked::command).collect();
        if !commands.is_empty() {
            text.section(heading);
            for command in commands {
                text.line(format!("  {command}"));
            }
        }
    }
    text
}

/// Warns of each distinct reason why an image was not checked, and then fails.
fn report_failures(ui: &Ui, checked: &[Checked]) -> Result<(), Failure> {
    let failed: Vec<&Checked> = checked.iter().filter(|one| one.answer.state.is_failure()).collect();
    if failed.is_empty() {
        return Ok(());
    }
    let reasons: BTreeSet<&str> = failed.iter().map(|one| one.answer.detail.as_str()).collect();
    for reason in reasons {
        ui.warn(reason);
    }

    let has = |state| failed.iter().any(|one| one.answer.state == state);
    let (code, hint) = if has(ImageState::Denied) {
        (Code::PermissionDenied, "run `docker login REGISTRY` here; a service's stored login never leaves the swarm")
    } else if has(ImageState::Gone) {
        (Code::NotFound, "give the service a tag that exists; a node that lacks the image may be unable to pull it")
    } else if has(ImageState::Error) {
        (Code::FailedPrecondition, "mend what the warning names, and run the command again")
    } else {
        (Code::Unavailable, "run the command again later; --timeout gives each request more time")
    };
    let message = format!("cannot check the images of {} of {} services", failed.len(), checked.len());
    Err(Failure::refused(code, message).with_hint(hint))
}

const COLUMNS: [(&str, &str); 5] =
    [("SERVICE", "service"), ("IMAGE", "image"), ("STATE", "state"), ("DIGEST", "digest"), ("LATEST", "latest")];
