//! `skep config`, `skep secret`, `skep extension` and `skep resource`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Subcommand;

use crate::workload::service::{self, WaitArgs};
use skep_base::types::Code;
use skep_base::types::api::Write;
use skep_base::types::limits::{MAX_CONFIG_BYTES, MAX_SECRET_BYTES};
use skep_base::types::object::{Annotations, ConfigSpec, Driver, Kind, SecretSpec, Sensitive};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_deploy::command::args::{Common, LsArgs, ObjectArg, ObjectsArg, RmArgs, VersionArg, WriteArgs, keyword};
use skep_deploy::command::context::{CommandContext, read_data};
use skep_deploy::command::error::CommandError;
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::steps::{inspect, ls, pairs, rm, show_written, write_and_show};
use skep_deploy::command::ui::Ui;
use skep_deploy::command::{labels, parse, several};
use skep_deploy::stack::NAMESPACE_LABEL;
use skep_deploy::stack::versions::FOLLOWED_LABEL;
use skep_deploy::syntax::values;

// These are the subcommands of `config` too, whose help puts that word in place of "secret".
#[derive(Clone, Debug, Subcommand)]
pub enum DataCommand {
    /// Create a secret from a file and print its id
    Create {
        /// The name
        name: String,
        /// The data, or `-` for standard input
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
        /// A label; may be repeated
        #[arg(short, long, value_name = "K[=V]", value_parser = values::label)]
        label: Vec<(String, String)>,
        /// Expand the data as a Go template for each task
        #[arg(long, value_name = "DRIVER", value_parser = keyword(["golang"]), ignore_case = true)]
        template_driver: Option<String>,
        /// Make it this stack's, as a deployer must; its name begins with STACK_, and `stack rm` removes it
        #[arg(long, value_name = "STACK")]
        stack: Option<String>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Store new data as a new version and update the services that use it; or change the labels
    Update {
        #[command(flatten)]
        object: ObjectArg,
        /// The new data, or `-` for standard input
        #[arg(value_name = "FILE|-", required_unless_present_any = ["label", "label_rm"], conflicts_with_all = ["label", "label_rm", "if_version", "change_id"])]
        file: Option<PathBuf>,
        /// Return at once; else the command waits for the services, for 15m unless --timeout is given
        #[arg(short, long, conflicts_with_all = ["label", "label_rm"])]
        detach: bool,
        #[command(flatten)]
        wait: WaitArgs,
        /// Set a label; may be repeated
        #[arg(short, long, visible_alias = "label-add", value_name = "K[=V]", value_parser = values::label)]
        label: Vec<(String, String)>,
        /// Remove a label; may be repeated
        #[arg(long, value_name = "K[=V]")]
        label_rm: Vec<String>,
        #[command(flatten)]
        version: VersionArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// List secrets
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Show secrets
    Inspect(ObjectsArg),
    /// Remove secrets
    #[command(alias = "remove")]
    Rm(RmArgs),
}

#[derive(Clone, Debug, Subcommand)]
pub enum ExtensionCommand {
    /// Register a kind of resource and print its id
    Create {
        /// The name
        name: String,
        /// A description of the kind
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        description: String,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// List extensions
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Show extensions
    Inspect(ObjectsArg),
    /// Remove extensions that no resource uses
    #[command(alias = "remove")]
    Rm(RmArgs),
}

#[derive(Clone, Debug, Subcommand)]
pub enum ResourceCommand {
    /// Create a resource from a file and print its id
    Create {
        /// The name
        name: String,
        /// The payload, or `-` for standard input
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
        /// The extension that defines the resource's kind
        #[arg(long, value_name = "EXTENSION")]
        kind: String,
        /// A label; may be repeated
        #[arg(short, long, value_name = "K[=V]", value_parser = values::label)]
        label: Vec<(String, String)>,
        /// A custom index; may be repeated
        #[arg(long, value_name = "K=V", value_parser = parse::pair)]
        index: Vec<(String, String)>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Replace a resource's payload
    Update {
        #[command(flatten)]
        object: ObjectArg,
        /// The payload, or `-` for standard input
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
        #[command(flatten)]
        version: VersionArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// List resources
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Show resources
    Inspect(ObjectsArg),
    /// Remove resources
    #[command(alias = "remove")]
    Rm(RmArgs),
}

impl DataCommand {
    /// The contents of the file that the command sends, if it sends one.
    fn input(&self, kind: Kind) -> Result<Vec<u8>, Failure> {
        let (file, attempted) = match self {
            Self::Create { name, file, .. } => (file, cannot_create(kind.name(), name)),
            Self::Update { object, file: Some(file), .. } => (file, format!("cannot update {kind} {}", object.object)),
            _ => return Ok(Vec::new()),
        };
        let limit = if kind == Kind::Secret { MAX_SECRET_BYTES } else { MAX_CONFIG_BYTES };
        read_data(file, limit).map_err(|failure| failure.while_attempting(|| attempted))
    }
}

impl ResourceCommand {
    /// The contents of the file that the command sends, if it sends one.
    pub fn input(&self) -> Result<Vec<u8>, Failure> {
        let (file, attempted) = match self {
            Self::Create { name, file, .. } => (file, cannot_create("resource", name)),
            Self::Update { object, file, .. } => (file, cannot_update_resource(&object.object)),
            _ => return Ok(Vec::new()),
        };
        read_data(file, MAX_CONFIG_BYTES).map_err(|failure| failure.while_attempting(|| attempted))
    }
}

fn cannot_create(kind: &str, name: &str) -> String {
    format!("cannot create {kind} {name}")
}

fn cannot_update_resource(object: &str) -> String {
    format!("cannot update resource {object}")
}

/// `skep config` and `skep secret`.
pub fn data(common: &Common, kind: Kind, command: &DataCommand, ui: &Ui) -> Result<Exit, CommandError> {
    // The input comes first, so that a person who types keeps no connection waiting.
    let data = command.input(kind)?;
    let context = &mut CommandContext::open(common, ui)?;
    if kind == Kind::Secret && !data.is_empty() && data.trim_ascii().is_empty() {
        context.ui.warn("the secret's data is only white space; was a variable not set?");
    }
    if let DataCommand::Update { object, file: Some(_), detach, wait, .. } = command {
        wait.check(Some(*detach))?;
        service::data::update(context, kind, &object.object, &data, (!detach).then_some(*wait))?;
        return Ok(Exit::Done);
    }
    let exit = one_object(context, kind, command, data).map_err(|failure| match command {
        DataCommand::Create { stack: None, .. } if failure.code == Code::PermissionDenied.name() => {
            failure.with_hint("a deployer adds --stack STACK, and begins the name with STACK_")
        }
        _ => failure,
    })?;
    Ok(exit)
}

/// The commands that change no service. `data` is what a new object holds.
fn one_object(context: &mut CommandContext, kind: Kind, command: &DataCommand, data: Vec<u8>) -> Ended {
    let labels_of = |given: &[(String, String)], stack: &Option<String>| {
        let of_stack = stack.iter().flat_map(|it| [(NAMESPACE_LABEL, it.as_str()), (FOLLOWED_LABEL, "true")]);
        let mut labels = pairs(given);
        labels.extend(of_stack.map(|(key, value)| (key.to_owned(), value.to_owned())));
        labels
    };
    match command {
        DataCommand::Create { name, label, stack, template_driver: Some(driver), write, .. } => {
            let annotations =
                Annotations { name: name.clone(), labels: labels_of(label, stack), ..Annotations::default() };
            let written = context
                .write_workload(write, create_template(kind, annotations, driver, data))
                .map_err(|failure| failure.while_attempting(|| cannot_create(kind.name(), name)))?;
            show_written(context, written)
        }
        DataCommand::Create { name, label, stack, write, .. } => {
            let attempted = || cannot_create(kind.name(), name);
            let name = name.clone();
            let labels = labels_of(label, stack);
            let request = match kind {
                Kind::Secret => Write::CreateSecret { name, labels, data: Sensitive(data) },
                _ => Write::CreateConfig { name, labels, data },
            };
            write_and_show(context, write, request, attempted)
        }
        DataCommand::Update { object, label, label_rm, version, write, .. } => {
            let request = Write::UpdateLabels {
                kind,
                object: object.object.clone(),
                set: pairs(label),
                remove: labels::keys_to_remove(context, kind, &object.object, label_rm, write),
                if_version: version.if_version,
            };
            write_and_show(context, write, request, || format!("cannot update {kind} {}", object.object))
        }
        DataCommand::Ls(args) => ls(context, kind, args),
        DataCommand::Inspect(names) => inspect(context, kind, &names.objects),
        // These flags are about one write.
        DataCommand::Rm(args) if args.version.if_version.is_some() || args.write.change_id.is_some() => {
            rm(context, kind, args)
        }
        DataCommand::Rm(RmArgs { objects, write, .. }) => {
            several::write_each(context, &objects.objects, write, &format!("remove {kind}"), |context, name| {
                service::data::remove_versions(context, kind, name)?;
                context.write(write, Write::Remove { kind, object: name.to_owned(), if_version: None }).map(Some)
            })
        }
    }
}

fn create_template(kind: Kind, annotations: Annotations, driver: &str, data: Vec<u8>) -> WorkloadWrite {
    let templating = Some(Driver { name: driver.to_owned(), ..Driver::default() });
    match kind {
        Kind::Secret => WorkloadWrite::CreateSecret(Box::new(SecretSpec {
            annotations,
            data: Sensitive(data),
            templating,
            driver: None,
        })),
        _ => WorkloadWrite::CreateConfig(Box::new(ConfigSpec {
            annotations,
            data,
            templating: templating.map(Box::new),
        })),
    }
}

/// `skep extension`.
pub fn extension(context: &mut CommandContext, command: &ExtensionCommand) -> Ended {
    match command {
        ExtensionCommand::Create { name, description, write } => {
            let request = Write::CreateExtension {
                name: name.clone(),
                description: description.clone(),
                labels: BTreeMap::new(),
            };
            write_and_show(context, write, request, || format!("cannot create extension {name}"))
        }
        ExtensionCommand::Ls(args) => ls(context, Kind::Extension, args),
        ExtensionCommand::Inspect(names) => inspect(context, Kind::Extension, &names.objects),
        ExtensionCommand::Rm(args) => rm(context, Kind::Extension, args),
    }
}

/// `skep resource`. `payload` is what one holds from now on.
pub fn resource(context: &mut CommandContext, command: &ResourceCommand, payload: Vec<u8>) -> Ended {
    match command {
        ResourceCommand::Create { name, kind, label, index, write, .. } => {
            let attempted = || cannot_create("resource", name);
            let request = Write::CreateResource {
                name: name.clone(),
                kind: kind.clone(),
                labels: pairs(label),
                indices: pairs(index),
                payload,
            };
            write_and_show(context, write, request, attempted)
        }
        ResourceCommand::Update { object, version, write, .. } => {
            let attempted = || cannot_update_resource(&object.object);
            let request = Write::UpdateResource {
                object: object.object.clone(),
                payload: Some(Sensitive(payload)),
                labels: None,
                indices: None,
                if_version: version.if_version,
            };
            write_and_show(context, write, request, attempted)
        }
        ResourceCommand::Ls(args) => ls(context, Kind::Resource, args),
        ResourceCommand::Inspect(names) => inspect(context, Kind::Resource, &names.objects),
        ResourceCommand::Rm(args) => rm(context, Kind::Resource, args),
    }
}
