//! `skep help labels`, from the table of labels. The tests write `docs/reference/labels.md` from the same text.

use std::ffi::OsString;

use clap::Command;
use clap::error::ErrorKind;

use skep_base::types::api::OLDEST_LEVEL;
use skep_base::types::labels::{self, Label, OnChange};

/// The help, if the arguments ask for it. clap has help only for commands, so the topic is one during this parse alone.
pub fn requested(grammar: Command, arguments: &[OsString]) -> Option<clap::Error> {
    let topic = Command::new("labels").about(text()).help_template("{about}").disable_help_flag(true);
    let error = grammar.subcommand(topic).try_get_matches_from(arguments).err()?;
    (error.kind() == ErrorKind::DisplayHelp).then_some(error)
}

fn text() -> String {
    let mut text = INTRODUCTION.to_owned();
    for label in labels::ALL {
        text += &format!("\n{}\n  {}\n", label.key, label.help);
        let page = label.page.map(|page| format!("More: docs/{page}"));
        text.extend(facts(label).chain(page).map(|fact| format!("    {}\n", fact.replace('`', ""))));
    }
    text + "\n" + OTHER_LABELS
}

fn facts(label: &Label) -> impl Iterator<Item = String> {
    let change = match label.on_change {
        OnChange::Keeps => "does not replace the service's tasks",
        OnChange::Replaces => "replaces the service's tasks",
        OnChange::ReplacesIfPortIsNew => "replaces the service's tasks only if they lack the port",
        OnChange::ReplacesIfProxied => "replaces the service's tasks if the service has an ingress port",
    };
    let node = label.node.map(|(level, _)| format!(", and {level} or higher on the task's node")).unwrap_or_default();
    let facts = [
        Some(format!("Syntax: `{}`", label.syntax)),
        label.reader.is_family().then(|| format!("To give more than one: `{}.NAME`", label.key)),
        Some(format!("Example: `{}={}`", label.key, label.example)),
        Some(format!("Default: {}", label.default)),
        Some(format!("Changing this label {change}")),
        (label.level > OLDEST_LEVEL)
            .then(|| format!("Requires feature level {} or higher on all managers{node}", label.level)),
        label.set_by.map(|others| format!("Also set by: {others}")),
    ];
    facts.into_iter().flatten()
}

const INTRODUCTION: &str = "\
Settings that Docker Swarm lacks are service labels under `skep.`.
Set them with `service create --label`, `service update --label-add`, or `deploy.labels` in a stack.
An unknown or malformed one is refused. Another spelling of the same value replaces no task.
";

const OTHER_LABELS: &str = "\
The swarm has three labels, which the flags of `skep cluster update` set:

- `skep.encrypt-traffic`: `--encrypt-traffic`
- `skep.traffic-key-generation`: `--rotate-traffic-keys`
- `skep.path-mtu`: `--path-mtu`

Other keys under `skep.`, as on tasks, networks and containers, are skep's own bookkeeping.
Do not set them.
";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grammar::Cli;

    const PAGE_NOTE: &str = "\
<!-- Generated from src/base/types/labels/table.rs: see contributing.md. -->

`skep help labels` also gives an example of each label, and says whether a change replaces tasks.

| Label | Meaning | Default |
|---|---|---|
";

    #[test]
    fn the_page_of_labels_matches_the_table() {
        let mut text = format!("# Labels\n\n{INTRODUCTION}\n{PAGE_NOTE}");
        for label in labels::ALL {
            let mut name = format!("`{}={}`", label.key, label.syntax.replace('|', "\\|"));
            if let Some(page) = label.page {
                name = format!("[{name}](../{page})");
            }
            let first_sentence = label.help.split(". ").next().unwrap().trim_end_matches('.');
            text += &format!("| {name} | {first_sentence}. | {} |\n", label.default);
        }
        text += &format!("\n## Other labels\n\n{OTHER_LABELS}");
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/labels.md");
        if std::env::var_os("SKEP_BLESS").is_some() {
            std::fs::write(path, &text).unwrap();
        }
        assert!(
            text == std::fs::read_to_string(path).unwrap(),
            "docs/reference/labels.md is stale; run with SKEP_BLESS=1"
        );
    }

    #[test]
    fn labels_is_a_topic_of_help_and_no_command() {
        let read = |line: &str| Cli::read(&line.split(' ').map(Into::into).collect::<Vec<_>>()).expect_err(line);
        for line in ["skep help labels", "skep --stale help labels"] {
            let help = read(line);
            assert!(!help.use_stderr() && labels::ALL.iter().all(|it| help.to_string().contains(it.key)), "{help}");
        }
        assert!(read("skep help service create").to_string().contains("Usage: skep service create"));
        for line in ["skep labels", "skep help nothing", "skep service help labels"] {
            assert_eq!(read(line).kind(), ErrorKind::InvalidSubcommand, "{line}");
        }
    }
}
