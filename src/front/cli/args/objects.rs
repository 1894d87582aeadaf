//! The grammar of configs, secrets, extensions and resources, and the arguments that all objects share.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{keyword, parse, values};
use crate::base::types::Revision;
use crate::base::types::object::Kind;
use crate::front::cli::format::FormatArg;
use crate::transport::client::WriteId;

#[derive(Clone, Debug, Args)]
pub struct LsArgs {
    /// Print ids only
    #[arg(short, long)]
    pub quiet: bool,
    /// name=PREFIX, id=PREFIX, label=K[=V] or, for resources, kind=K; may be repeated
    #[arg(short, long, value_name = "FILTER", value_parser = parse::filter)]
    pub filter: Vec<parse::FilterTerm>,
    #[command(flatten)]
    pub format: FormatArg,
}

#[derive(Clone, Debug, Args)]
pub struct ObjectArg {
    /// A name, an id, or an unambiguous id prefix; for a change, a prefix needs at least six characters
    #[arg(value_name = "NAME")]
    pub object: String,
}

#[derive(Clone, Debug, Args)]
pub struct ObjectsArg {
    /// Names, ids, or unambiguous id prefixes; for a change, a prefix needs at least six characters
    #[arg(value_name = "NAME", required = true)]
    pub objects: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub struct WriteArgs {
    /// Retry an earlier attempt of this command, with the id from its error; the change is applied at most once
    #[arg(long, value_name = "ID@REV", value_parser = parse::write_id)]
    pub change_id: Option<WriteId>,
}

#[derive(Clone, Debug, Args)]
pub struct VersionArg {
    /// Make the change only if the object still has this version
    #[arg(long, value_name = "REV", value_parser = parse::revision)]
    pub if_version: Option<Revision>,
}

#[derive(Clone, Debug, Args)]
pub struct RmArgs {
    #[command(flatten)]
    pub objects: ObjectsArg,
    #[command(flatten)]
    pub version: VersionArg,
    #[command(flatten)]
    pub write: WriteArgs,
}

#[derive(Clone, Debug, Subcommand)]
pub enum DataCommand {
    /// Create one from a file and print its id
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
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Change the labels; the data cannot be changed
    #[command(group = clap::ArgGroup::new("labels").required(true).multiple(true))]
    Update {
        #[command(flatten)]
        object: ObjectArg,
        /// Set a label; may be repeated
        #[arg(short, long, visible_alias = "label-add", value_name = "K[=V]", value_parser = values::label, group = "labels")]
        label: Vec<(String, String)>,
        /// Remove a label; may be repeated
        #[arg(long, value_name = "K[=V]", group = "labels")]
        label_rm: Vec<String>,
        #[command(flatten)]
        version: VersionArg,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// List them
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Show one or more
    Inspect(ObjectsArg),
    /// Remove one or more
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
    /// List them
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Show one or more
    Inspect(ObjectsArg),
    /// Remove extensions that no resource uses
    #[command(alias = "remove")]
    Rm(RmArgs),
}

#[derive(Clone, Debug, Subcommand)]
pub enum ResourceCommand {
    /// Create one from a file and print its id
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
    /// List them
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Show one or more
    Inspect(ObjectsArg),
    /// Remove one or more
    #[command(alias = "remove")]
    Rm(RmArgs),
}

#[derive(Clone, Debug, Args)]
pub struct WatchArgs {
    /// Start after this revision [default: the current revision]
    #[arg(long, value_name = "REV", value_parser = parse::revision)]
    pub from: Option<Revision>,
    /// Only this kind of object; may be repeated
    #[arg(long, value_name = "K", value_parser = parse::kind)]
    pub kind: Vec<Kind>,
}
