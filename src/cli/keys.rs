//! Lets a service's key in the Compose project of this directory stand for its name.
//!
//! The keys are replaced before the command runs, so no command knows of them. A service with that very name comes first.

use std::collections::BTreeSet;
use std::time::Duration;

use super::grammar::{Cli, Command};
use super::swarm::alerts::AlertCommand;
use super::swarm::nodes::NodeCommand;
use super::workload::https::RouteCommand;
use super::workload::project_args::ProjectArgs;
use super::workload::service::{ServiceCommand, TaskCommand};
use super::workload::stack::StackCommand;
use skep_base::types::Code;
use skep_base::types::api::Filter;
use skep_base::types::object::Annotations;
use skep_deploy::command::args::Common;
use skep_deploy::command::args::Freshness;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::remote;
use skep_deploy::command::ui::Ui;
use skep_deploy::project::LocatedProject;
use skep_deploy::project::files::FileOptions;
use skep_deploy::stack::NAMESPACE_LABEL;

/// Replaces the keys among the arguments. A command with a key also goes to the swarm that the project's files name.
pub fn resolve(ui: &Ui, cli: &mut Cli) -> Result<(), Failure> {
    let typed = service_words(&mut cli.command).pop().cloned();
    replace_keys(ui, cli)?;
    if let Command::Service(ServiceCommand::Run(args)) = &mut cli.command {
        args.key = typed.filter(|word| *word != args.words[0]);
    }
    Ok(())
}

fn replace_keys(ui: &Ui, Cli { common, command }: &mut Cli) -> Result<(), Failure> {
    if let Some(flags) = project_flags(command).filter(|flags| flags.is_given()).cloned() {
        return resolve_in(ui, &flags, common, command);
    }
    // Standard input belongs to the command.
    let reads_input = std::env::var("COMPOSE_FILE").is_ok_and(|list| list.split(':').any(|path| path == "-"));
    if reads_input || takes_only_names(command) {
        return Ok(());
    }
    // Events can be read without a leader.
    let freshness = if matches!(command, Command::Events(_)) { Freshness::Stale } else { common.freshness() };
    let mut words = service_words(command);
    if words.is_empty() {
        return Ok(());
    }
    // A command that names its services in full must not fail for a file that it does not need.
    let Ok(located) = LocatedProject::new(FileOptions::of_directory(), None) else { return Ok(()) };
    let keys = keys_among(ui, &words, &located, common);
    if keys.is_empty() {
        return Ok(());
    }
    let context_of_file = located.destination.context.as_deref();
    if context_of_file.is_some() && remote::is_undecided(common) {
        let of_usual_swarm = look_up(ui, common).unwrap_or_default();
        if words.iter().any(|word| is_name(&of_usual_swarm, word)) {
            return Ok(());
        }
        *common = remote::with_context_of_file(common, context_of_file)?;
    }
    let mut context = connect(ui, common, freshness)?;
    let services = list(&mut context)?;
    let stack = located.stack_name(&mut context);
    words.retain(|word| keys.contains(service_of(word)) && !is_name(&services, word));
    for word in words {
        *word = format!("{stack}_{word}");
    }
    Ok(())
}

/// Replaces the keys of a command whose flags name the project. No word then leads to a service of another stack.
fn resolve_in(ui: &Ui, flags: &ProjectArgs, common: &mut Common, command: &mut Command) -> Result<(), Failure> {
    let mut stack = flags.stack.clone().unwrap_or_default();
    if let Some(located) = flags.locate()? {
        *common = remote::with_context_of_file(common, located.destination.context.as_deref())?;
        stack = located.name;
    }
    let mut services = list(&mut connect(ui, common, common.freshness())?)?;
    services.retain(|service| service.labels.get(NAMESPACE_LABEL) == Some(&stack));
    for word in service_words(command).into_iter().filter(|word| !is_name(&services, word)) {
        *word = format!("{stack}_{word}");
    }
    Ok(())
}

fn project_flags(command: &Command) -> Option<&ProjectArgs> {
    match command {
        Command::Exec(args) => Some(&args.session.project),
        Command::Service(ServiceCommand::Run(args)) => Some(&args.session.project),
        Command::Cp(args) => Some(&args.project),
        Command::PortForward(args) => Some(&args.project),
        _ => None,
    }
}

/// Returns the keys of the project's services that `words` name. If the files cannot be read without the swarm's
/// variables, the deployed services decide.
fn keys_among(ui: &Ui, words: &[&mut String], located: &LocatedProject, common: &Common) -> BTreeSet<String> {
    let candidates = words.iter().map(|word| service_of(word).to_owned());
    if let Ok(project) = located.load_without_swarm() {
        return candidates.filter(|key| project.declares_service(key)).collect();
    }
    let of_project = remote::with_context_of_file(common, located.destination.context.as_deref());
    let mut services =
        of_project.and_then(|common| list(&mut connect(ui, &common, Freshness::Stale)?)).unwrap_or_default();
    services.retain(|service| service.labels.get(NAMESPACE_LABEL) == Some(&located.name));
    let is_deployed = |key: &String| is_name(&services, &format!("{}_{key}", located.name));
    candidates.filter(|key| is_deployed(key) || located.destination.service_keys.contains(key)).collect()
}

/// Adds the full name to "not found", if an argument is the key of a service of some stack.
pub fn suggest_name(ui: &Ui, Cli { common, command }: &mut Cli, failure: &mut Failure) {
    let words = service_words(command);
    if failure.code != Code::NotFound.name() || words.is_empty() {
        return;
    }
    let services = look_up(ui, common).unwrap_or_default();
    if let Some(hint) = words.iter().find_map(|word| suggestion(&services, word)) {
        failure.hint = hint;
    }
}

fn suggestion(services: &[Annotations], word: &str) -> Option<String> {
    let mut names = Vec::new();
    for service in services {
        let Some(stack) = service.labels.get(NAMESPACE_LABEL) else { continue };
        if service.name == format!("{stack}_{}", service_of(word)) {
            names.push(format!("{stack}_{word}"));
        }
    }
    if names.is_empty() || is_name(services, word) {
        return None;
    }
    names.sort();
    names.truncate(MAX_SUGGESTIONS);
    Some(format!("did you mean {}? `skep service ls` lists the services", names.join(" or ")))
}

/// Scripts use these commands to remove a service if it exists, or to ask whether it does.
const fn takes_only_names(command: &Command) -> bool {
    matches!(
        command,
        Command::Service(ServiceCommand::Rm { .. } | ServiceCommand::Inspect { .. })
            | Command::Task(TaskCommand::Inspect { .. })
    )
}

/// Returns the arguments that may be `SERVICE` or `SERVICE.SLOT`.
fn service_words(command: &mut Command) -> Vec<&mut String> {
    match command {
        Command::Service(command) => words_of_service_command(command),
        Command::Exec(args) => args.words.iter_mut().take(1).collect(),
        Command::Cp(args) => args.targets_mut(),
        Command::PortForward(args) => vec![&mut args.target],
        Command::Top(args) => args.services.iter_mut().collect(),
        Command::Events(args) => args.service.iter_mut().collect(),
        // There, a word with a dot is a host.
        Command::Route(RouteCommand::Logs(args)) => args.subjects.iter_mut().filter(|it| !it.contains('.')).collect(),
        Command::Alert(AlertCommand::Silence { scope, .. } | AlertCommand::Unsilence { scope, .. }) => {
            scope.service.iter_mut().collect()
        }
        // There, a word without a dot is the prefix of an id.
        Command::Task(TaskCommand::Logs { task, .. } | TaskCommand::Why(task)) if task.task.contains('.') => {
            vec![&mut task.task]
        }
        Command::Task(TaskCommand::Inspect { tasks }) => tasks.iter_mut().filter(|it| it.contains('.')).collect(),
        Command::Task(TaskCommand::Ls(list)) | Command::Node(NodeCommand::Ps { list, .. }) => list.services_mut(),
        Command::Stack(StackCommand::Ps { stack, list }) if !stack.as_flags().is_given() => list.services_mut(),
        _ => Vec::new(),
    }
}

fn words_of_service_command(command: &mut ServiceCommand) -> Vec<&mut String> {
    match command {
        ServiceCommand::Create(_) | ServiceCommand::Ls(_) => Vec::new(),
        ServiceCommand::Ps { services, .. }
        | ServiceCommand::Inspect { services }
        | ServiceCommand::Restart { services, .. }
        | ServiceCommand::Rm { services, .. }
        | ServiceCommand::Wait { services, .. } => services.iter_mut().collect(),
        ServiceCommand::Rollback { service, .. }
        | ServiceCommand::Rebalance { service, .. }
        | ServiceCommand::Logs { service, .. }
        | ServiceCommand::Why(service) => vec![&mut service.service],
        ServiceCommand::Update(args) => vec![&mut args.service.service],
        ServiceCommand::Scale { targets, .. } => targets.iter_mut().map(|(service, _)| service).collect(),
        ServiceCommand::Run(args) => args.words.iter_mut().take(1).collect(),
    }
}

fn service_of(word: &str) -> &str {
    word.split_once('.').map_or(word, |(service, _slot)| service)
}

fn is_name(services: &[Annotations], word: &str) -> bool {
    services.iter().any(|service| service.name.eq_ignore_ascii_case(service_of(word)))
}

/// Lists the services without a long wait, for a caller that can do without them.
fn look_up(ui: &Ui, common: &Common) -> Result<Vec<Annotations>, Failure> {
    list(&mut connect(ui, &Common { timeout: common.timeout.min(PATIENCE), ..common.clone() }, Freshness::Stale)?)
}

/// Connects without the warning about stale reads, which the command itself gives.
fn connect(ui: &Ui, common: &Common, freshness: Freshness) -> Result<CommandContext, Failure> {
    let mut context = CommandContext::open(&Common { stale: false, works_alone: false, ..common.clone() }, ui)?;
    context.stale = freshness.is_stale() || (common.works_alone && context.lone_node().is_some());
    Ok(context)
}

fn list(context: &mut CommandContext) -> Result<Vec<Annotations>, Failure> {
    let services = context.client.services(&Filter::default(), context.stale, context.timeout)?;
    Ok(services.into_iter().map(|summary| summary.service.spec.annotations).collect())
}

const MAX_SUGGESTIONS: usize = 5;
const PATIENCE: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn only_the_arguments_that_name_services_can_be_keys() {
        for (line, expected) in [
            ("exec web.2 ping db", "web.2"),
            ("cp ./db:1 web.2:/db", "web.2"),
            ("service run web db", "web"),
            ("service scale web=2 db=1", "web db"),
            ("service create --name web db", ""),
            ("route logs web web.example.com", "web"),
            ("task logs db", ""),
            ("task ls -f service=web -f node=db", "web"),
            ("stack ps other -f service=web", ""),
        ] {
            let mut cli = Cli::try_parse_from(format!("skep {line}").split(' ')).expect(line);
            let words: Vec<&str> = service_words(&mut cli.command).into_iter().map(|word| word.as_str()).collect();
            assert_eq!(words.join(" "), expected, "{line}");
        }
    }

    #[test]
    fn a_key_suggests_the_services_of_all_stacks_that_have_it() {
        let services = [("shop", "web"), ("blog", "web"), ("shop", "old_db")].map(|(stack, key)| Annotations {
            name: format!("{stack}_{key}"),
            labels: [(NAMESPACE_LABEL.to_owned(), stack.to_owned())].into(),
            ..Annotations::default()
        });
        assert!(suggestion(&services, "web.2").is_some_and(|hint| hint.contains("blog_web.2 or shop_web.2?")));
        assert_eq!(suggestion(&services, "db"), None);
    }
}
