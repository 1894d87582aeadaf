//! `skep env`: keeps the variables of a stack's Compose files in the swarm.
//!
//! Only `ls --values` prints a value. No error quotes an argument that may be one.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, stdout};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use serde_json::json;

use super::project::{Intent, open_stack};
use crate::workload::project_args::ProjectArgs;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::types::Code;
use skep_base::types::workload::variables::{check, configures_client};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::protections::is_protected;
use skep_deploy::command::text::TextFile;
use skep_deploy::command::ui::{Text, Ui};
use skep_deploy::observer::with_warnings;
use skep_deploy::preview_variables::read_with_inherited;
use skep_deploy::project::files::process_environment;
use skep_deploy::queries::{deployed_inputs, is_preview, services_of};
use skep_deploy::stack::{Action, MAX_FILE_BYTES, Source, Warnings, name_list, read_dotenv};
use skep_deploy::variables::{self, Values};

#[derive(Clone, Debug, Subcommand)]
pub enum EnvCommand {
    /// Set variables for the next deploy
    Set {
        /// The variables; a name alone takes its value from the environment, which keeps it out of the shell's history
        #[arg(value_name = "NAME[=VALUE]", required = true)]
        variables: Vec<String>,
        /// Give each name 64 random hexadecimal digits, unless the stack has that variable already
        #[arg(long)]
        generate: bool,
        #[command(flatten)]
        project: ProjectArgs,
    },
    /// Set the variables of a .env file, and keep the others
    Import {
        /// The file, or - for standard input
        file: PathBuf,
        /// Also replace the variables that have another value in the swarm
        #[arg(long)]
        overwrite: bool,
        #[command(flatten)]
        project: ProjectArgs,
    },
    /// List the names of the variables
    #[command(alias = "list")]
    Ls {
        /// Print the values too, as a .env file
        #[arg(long)]
        values: bool,
        #[command(flatten)]
        format: FormatArg,
        #[command(flatten)]
        project: ProjectArgs,
    },
    /// Remove variables
    #[command(aliases = ["remove", "unset"])]
    Rm {
        /// The names of the variables
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        project: ProjectArgs,
    },
}

/// Runs a subcommand of `skep env`.
pub fn env(common: &Common, command: &EnvCommand, ui: &Ui) -> Ended {
    let (project, edit) = match command {
        EnvCommand::Ls { values, format, project } => {
            let (context, stack) = &mut open_stack(common, ui, project, Intent::Read)?;
            return list(context, stack, *values, format);
        }
        EnvCommand::Import { file, overwrite, project } => return import(common, ui, project, file, *overwrite),
        EnvCommand::Set { variables, generate: true, project } => {
            (project, Edit::Set(generated(variables)?, OnConflict::Keep))
        }
        EnvCommand::Set { variables, generate: false, project } => {
            (project, Edit::Set(assigned(variables, &process_environment())?, OnConflict::Replace))
        }
        EnvCommand::Rm { names, project } => (project, Edit::Remove(names.clone())),
    };
    let (context, stack) = &mut open_stack(common, ui, project, Intent::Change)?;
    if let EnvCommand::Set { variables, generate: true, .. } = command {
        refuse_deployed(context, stack, variables)?;
    }
    change(context, stack, project, &edit)
}

/// Runs `skep env import`.
fn import(common: &Common, ui: &Ui, project: &ProjectArgs, path: &Path, overwrites: bool) -> Ended {
    let file = TextFile::read_with_hint(path, MAX_FILE_BYTES, "keep large data in a secret")?;
    let source = Source { name: file.name().to_owned(), text: file.text() };
    let project = &project_of_import(project, path, &source);
    let (context, stack) = &mut open_stack(common, ui, project, Intent::Change)?;

    let mut fallback = process_environment();
    fallback.extend(variables::values_of(read_with_inherited(context, stack)?)?);
    let values = with_warnings(&context.ui, |warnings| imported(&source, fallback, warnings))?;
    let on_conflict = if overwrites { OnConflict::Replace } else { OnConflict::Refuse };
    change(context, stack, project, &Edit::Set(values, on_conflict))
}

/// Returns the flags that choose the stack. A file that names a stack chooses it, as it does for `skep up --env-file`.
fn project_of_import(given: &ProjectArgs, path: &Path, source: &Source) -> ProjectArgs {
    let mut project = given.clone();
    let environment = process_environment();
    let read = |source: &Source| read_dotenv(source, environment.clone(), &mut Warnings::default());
    // Another line may require a variable of the swarm, which cannot be read before the stack is known.
    let naming_lines: Vec<&str> = source.text.lines().filter(|line| line.contains(PROJECT_NAME)).collect();
    let naming = Source { name: source.name.clone(), text: naming_lines.join("\n") };
    let values = read(source).or_else(|_| read(&naming)).unwrap_or_default();
    let Some(name) = values.get(PROJECT_NAME).filter(|name| !name.is_empty()) else { return project };
    if path.is_file() && project.env_file.is_empty() {
        project.env_file.push(path.to_owned());
    } else if project.stack.is_none() && project.env_file.is_empty() && !environment.contains_key(PROJECT_NAME) {
        // A pipe cannot be read again.
        project.stack = Some(name.clone());
    }
    project
}

/// Stores the edit, and prints what has happened to each variable.
fn change(context: &mut CommandContext, stack: &str, project: &ProjectArgs, edit: &Edit) -> Ended {
    let is_person = context.ui.has_person();
    let asks = is_person && is_protected(context, stack)?;
    // A preview may already run with the value of its pattern, which only an explicit change may override.
    let inherited = match edit {
        Edit::Set(_, OnConflict::Keep | OnConflict::Refuse) => read_with_inherited(context, stack)?.values,
        Edit::Set(_, OnConflict::Replace) | Edit::Remove(_) => Values::new(),
    };
    let ui = context.ui.clone();
    let changed = variables::change(context, stack, |stored| {
        let actions = edit.apply(stored, &inherited)?;
        let is_lost = |(_, action): &(&String, &Action)| matches!(action, Action::Update | Action::Remove);
        let lost = name_list(actions.iter().filter(is_lost).map(|(name, _)| name));
        if asks && !lost.is_empty() {
            let question = format!("The stack {stack} is protected, and loses its value of {lost} for good. Go on?");
            ui.confirm(&question, false)?;
        }
        Ok(actions)
    });
    let actions = changed.map_err(cannot("change the variables of stack", stack))?;
    let unused = unused_variables(context, project, &actions);
    report(context, stack, &actions, &unused)
}

/// Returns the variables that were set, and that the project's files do not use. Without readable files there are none.
fn unused_variables<'a>(context: &mut CommandContext, project: &ProjectArgs, actions: &'a Actions) -> Vec<&'a String> {
    // A pipe has been read already.
    if !project.compose_file.iter().chain(&project.env_file).all(|path| path.is_file()) {
        return Vec::new();
    }
    let Ok(Some(located)) = project.locate() else { return Vec::new() };
    let Ok(loaded) = located.load(context, &mut Warnings::default()) else { return Vec::new() };
    let set = actions.iter().filter(|(_, action)| matches!(action, Action::Create | Action::Update));
    set.map(|(name, _)| name).filter(|name| !loaded.project.uses_variable(name)).collect()
}

/// What a command does to the variables of a stack.
enum Edit {
    Set(Values, OnConflict),
    Remove(Vec<String>),
}

/// What happens to a variable that has another value in the swarm.
#[derive(Clone, Copy)]
enum OnConflict {
    Replace,
    Keep,
    Refuse,
}

impl Edit {
    /// Changes `stored`, and returns what has happened to each variable. After an error, `stored` must be discarded.
    fn apply(&self, stored: &mut Values, inherited: &Values) -> Result<Actions, Failure> {
        match self {
            Self::Set(values, on_conflict) => set(stored, inherited, values, *on_conflict),
            Self::Remove(names) => remove(stored, names),
        }
    }
}

type Actions = BTreeMap<String, Action>;

fn set(stored: &mut Values, inherited: &Values, values: &Values, on_conflict: OnConflict) -> Result<Actions, Failure> {
    let mut actions = Actions::new();
    let mut conflicts = Vec::new();
    for (name, value) in values {
        let action = match (stored.get(name).or(inherited.get(name)), on_conflict) {
            (None, _) => Action::Create,
            (Some(old), _) if old == value => Action::Keep,
            (Some(_), OnConflict::Keep) => Action::Keep,
            (Some(_), OnConflict::Replace) => Action::Update,
            (Some(_), OnConflict::Refuse) => {
                conflicts.push(name.as_str());
                continue;
            }
        };
        if action != Action::Keep {
            stored.insert(name.clone(), value.clone());
        }
        actions.insert(name.clone(), action);
    }
    if !conflicts.is_empty() {
        let why = format!("the swarm has another value for {:.400}; nothing was changed", conflicts.join(", "));
        return Err(Failure::refused(Code::AlreadyExists, why)
            .with_hint("if the file is meant for this stack, add --overwrite; --stack names another stack"));
    }
    Ok(actions)
}

fn remove(stored: &mut Values, names: &[String]) -> Result<Actions, Failure> {
    for name in names {
        if name.contains('=') {
            return Err(Failure::usage("an argument has a value").with_hint("give only the names"));
        }
        if !stored.contains_key(name) {
            return Err(Failure::refused(
                Code::NotFound,
                format!("it has no variable {name:.80}; nothing was changed"),
            )
            .with_hint("`skep env ls` lists the variables"));
        }
    }
    stored.retain(|name, _| !names.contains(name));
    Ok(names.iter().map(|name| (name.clone(), Action::Remove)).collect())
}

/// Reads the arguments of `env set`. A value is taken as it is, because the shell has already removed its quotes.
fn assigned(arguments: &[String], environment: &Values) -> Result<Values, Failure> {
    let mut values = Values::new();
    for (number, argument) in (1..).zip(arguments) {
        let inherited = environment.get(argument).map(|value| (argument.as_str(), value.as_str()));
        let Some((name, value)) = argument.split_once('=').or(inherited) else {
            return Err(Failure::usage(format!(
                "argument {number} has no =, and names no variable of the environment"
            ))
            .with_hint("write NAME=VALUE, with quotes around a value that has spaces; or add --generate"));
        };
        check(name, value)?;
        if values.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(Failure::usage(format!("{name} is given twice")).with_hint("give each variable once"));
        }
    }
    Ok(values)
}

/// Returns 256 random bits for each name. Hexadecimal digits need no quoting in a URL, in SQL or in a shell.
fn generated(names: &[String]) -> Result<Values, Failure> {
    let mut values = Values::new();
    for name in names {
        if name.contains('=') {
            return Err(Failure::usage("--generate takes names without values")
                .with_hint("set the other variables with a second command"));
        }
        let value = format!("{:032x}{:032x}", OsEntropy.next_u128(), OsEntropy.next_u128());
        check(name, &value)?;
        values.insert(name.clone(), value);
    }
    Ok(values)
}

/// Refuses to generate a variable that the stack has so far taken from a file. The random value would override that file,
/// and lock an application out of its database.
fn refuse_deployed(context: &mut CommandContext, stack: &str, names: &[String]) -> Result<(), Failure> {
    let stored = variables::read(context, stack)?.values;
    let Some(inputs) = deployed_inputs(context, stack)? else {
        if names.iter().all(|name| stored.contains_key(name)) || services_of(context, Some(stack))?.is_empty() {
            return Ok(());
        }
        let why =
            format!("the last deploy of {stack} has not recorded its variables, and --generate overwrites nothing");
        return Err(Failure::refused(Code::FailedPrecondition, why).with_hint("run `skep up` once, and then try again"));
    };
    for (file, given) in &inputs.from_files {
        if let Some(name) = names.iter().find(|name| given.contains(*name) && !stored.contains_key(*name)) {
            let why = format!("the stack {stack} runs with the {name} of {file}, and --generate overwrites nothing");
            return Err(Failure::refused(Code::AlreadyExists, why)
                .with_hint("`skep env import FILE` keeps that value, and `skep env set NAME=VALUE` replaces it"));
        }
    }
    Ok(())
}

/// Reads a file as a deploy reads `.env`. `fallback` has the values of the variables that the file uses and does not set.
fn imported(source: &Source, fallback: Values, warnings: &mut Warnings) -> Result<Values, Failure> {
    let mut values = Values::new();
    for (name, value) in read_dotenv(source, fallback, warnings)? {
        if configures_client(&name) {
            warnings
                .push(format!("{name} is left out, because it configures the client; each checkout still needs it"));
        } else {
            values.insert(name, value);
        }
    }
    if values.is_empty() {
        return Err(Failure::refused(Code::InvalidArgument, format!("{} has no variable to import", source.name))
            .with_hint("write one NAME=VALUE on each line"));
    }
    Ok(values)
}

/// Prints what has happened to each variable.
fn report(context: &mut CommandContext, stack: &str, actions: &Actions, unused: &[&String]) -> Ended {
    let ui = &context.ui;
    let rows = actions.iter().map(|(name, action)| json!({ "action": action.name(), "name": name, "stack": stack }));
    let lines = actions.iter().map(|(name, action)| format!("{:6} variable {name}", action.name()));
    ui.report(&rows.collect(), Text::of(lines))?;
    if !unused.is_empty() {
        let names = name_list(unused);
        ui.warn(&format!(
            "the Compose files do not use {names}; a service gets only what it names under `environment`"
        ));
    }
    if actions.values().filter(|action| **action != Action::Keep).count() > unused.len() {
        ui.note(format!("the next deploy of {stack} applies this"));
    }
    DONE
}

/// Runs `skep env ls`.
fn list(context: &mut CommandContext, stack: &str, shows_values: bool, format: &FormatArg) -> Ended {
    let stored = read_with_inherited(context, stack)?;
    if stored.values.is_empty() && !context.stale {
        // This fails for the deployer of another stack, who must not take the empty list for the truth.
        is_preview(context, stack)?;
        context.ui.note(format!("the stack {stack} has no variables"));
    }
    let values = if shows_values { variables::values_of(stored)? } else { stored.values };

    let mut rows = Vec::new();
    let mut lines = Vec::new();
    for (name, value) in values {
        if shows_values {
            rows.push(json!({ "name": name, "value": value }));
            lines.push(dotenv_line(&name, &value));
        } else {
            rows.push(json!({ "name": name }));
            lines.push(name);
        }
    }
    let ui = &context.ui;
    if let Some(format) = format.unless_plain_table() {
        format.print_documents(ui, &rows)?;
    } else {
        // A file must get the exact values, so that an import gives them back.
        let is_exact = shows_values && !stdout().is_terminal();
        let text = if is_exact { Text::block(&lines.join("\n")) } else { Text::of(lines) };
        ui.report(&rows.into(), text)?;
    }
    DONE
}

/// Returns the line of a `.env` file that sets this variable.
fn dotenv_line(name: &str, value: &str) -> String {
    if value.chars().all(|character| character.is_alphanumeric() || "_-+.,:/@=%".contains(character)) {
        return format!("{name}={value}");
    }
    let mut escaped = value.to_owned();
    for (character, escape) in
        [('\\', "\\\\"), ('"', "\\\""), ('$', "\\$"), ('\n', "\\n"), ('\r', "\\r"), ('\t', "\\t")]
    {
        escaped = escaped.replace(character, escape);
    }
    format!("{name}=\"{escaped}\"")
}

const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    fn values(line: &str) -> Values {
        assigned(&words(line), &Values::new()).unwrap()
    }

    fn import(text: &str) -> Result<Values, Failure> {
        let file = TextFile::decode(".env".to_owned(), text.as_bytes())?;
        let source = Source { name: file.name().to_owned(), text: file.text() };
        imported(&source, values("PASSWORD=outer USER=outer"), &mut Warnings::default())
    }

    #[test]
    fn a_stored_value_is_replaced_kept_or_defended_as_the_command_says() {
        let apply = |on_conflict| {
            let mut stored = values("A=1 B=1 C=1");
            set(&mut stored, &Values::new(), &values("A=1 B=2 D=2"), on_conflict).map(|_| stored)
        };
        assert_eq!(apply(OnConflict::Replace), Ok(values("A=1 B=2 C=1 D=2")));
        assert_eq!(apply(OnConflict::Keep), Ok(values("A=1 B=1 C=1 D=2")));
        assert!(apply(OnConflict::Refuse).unwrap_err().message.contains("another value for B;"));
    }

    #[test]
    fn an_inherited_value_is_kept_or_defended_too() {
        let mut stored = Values::new();
        set(&mut stored, &values("A=1"), &values("A=2 B=2"), OnConflict::Keep).unwrap();
        assert_eq!(stored, values("B=2"));
        assert!(set(&mut stored, &values("A=1"), &values("A=2"), OnConflict::Refuse).is_err());
    }

    #[test]
    fn a_name_alone_takes_its_value_from_the_environment() {
        assert_eq!(assigned(&words("A B= C=$x=y"), &values("A=1 B=1")), Ok(values("A=1 B= C=$x=y")));
    }

    #[test]
    fn a_wrong_argument_is_refused_and_not_quoted() {
        for line in ["A=1 hunter2", "=hunter2", "hunter2!=", "A=hunter2 A=1", "COMPOSE_FILE=hunter2"] {
            assert!(!assigned(&words(line), &Values::new()).unwrap_err().text().contains("hunter2"), "{line}");
        }
        assert!(!generated(&words("A=hunter2")).unwrap_err().text().contains("hunter2"));
    }

    #[test]
    fn an_import_reads_what_a_list_with_values_prints() {
        for value in ["", "a=b", " a # b ", "pa$$word ${A}", "it's \"so\"", "C:\\new\\", "one\r\n\ttwo\n", "grüße"] {
            assert_eq!(import(&dotenv_line("KEY", value)).unwrap()["KEY"], value);
        }
    }

    #[test]
    fn a_reference_gets_the_value_of_the_file_before_any_other() {
        assert_eq!(import("USER=own\nURL=${USER}:${PASSWORD}\n"), Ok(values("USER=own URL=own:outer")));
    }

    #[test]
    fn a_file_chooses_its_stack_although_it_requires_a_variable_of_the_swarm() {
        let text = "URL=${PASSWORD_OF_THE_SWARM:?}\nCOMPOSE_PROJECT_NAME=staging\n".to_owned();
        let flags = ProjectArgs { stack: None, compose_file: Vec::new(), env_file: Vec::new() };
        let project = project_of_import(&flags, Path::new("-"), &Source { name: "-".to_owned(), text });
        assert_eq!(project.stack.as_deref(), Some("staging"));
    }

    #[test]
    fn an_import_leaves_out_the_settings_of_the_client() {
        assert_eq!(import("\u{feff}export A=1\r\nCOMPOSE_PROFILES=dev\r\nSKEP_CONTEXT=x\r\n"), Ok(values("A=1")));
        assert!(import("# nothing\n").unwrap_err().message.contains("has no variable"));
    }
}
