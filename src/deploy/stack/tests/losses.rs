//! The ranks of variables, and what a deploy takes away compared with the last one.

use super::*;
use crate::stack::plan::Existing;
use skep_base::types::object::Service;

/// The files in `/srv/app`, by name. The entries `shell` and `swarm` stand for those sources of variables, and an
/// entry whose name begins with `.env.` is given with `--env-file`.
struct Checkout<'a>(&'a [(&'a str, &'a str)]);

impl Checkout<'_> {
    fn project(&self, compose: &str) -> Project {
        let variables = |source: &str| -> BTreeMap<String, String> {
            let lines = self.0.iter().filter(|(name, _)| *name == source).flat_map(|(_, text)| text.lines());
            lines.filter_map(|line| line.split_once('=')).map(|(name, value)| (name.into(), value.into())).collect()
        };
        let source = |name: &str, text: &str| Source { name: format!("/srv/app/{name}"), text: text.to_owned() };
        let named = |prefix: &str| -> Vec<Source> {
            self.0.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(name, text)| source(name, text)).collect()
        };
        let input = Input {
            files: [vec![source("compose.yaml", compose)], named("override")].concat(),
            env_files: named(".env."),
            environment: variables("shell"),
            swarm_variables: variables("swarm"),
            searched_from: Some("/srv/app".into()),
            profiles: Vec::new(),
            directory: "/srv/app".into(),
            name: None,
            dialect: Dialect::Compose,
        };
        Project::load(input, self, &mut Warnings::default()).unwrap()
    }

    /// Reads a stack whose service `web` has these keys, and whose inactive service uses `$TOOL`.
    fn stack(&self, keys: &str) -> Stack {
        let tool = "{image: i, profiles: [dev], environment: [TOOL]}";
        let project = self.project(&format!("services:\n  web: {{image: i, {keys}}}\n  tool: {tool}"));
        project.stack("s", self, &mut Warnings::default()).unwrap()
    }
}

impl Files for Checkout<'_> {
    fn exists(&self, path: &Path) -> bool {
        self.source(path).is_ok()
    }

    fn source(&self, path: &Path) -> Result<Source, Status> {
        let found = self.0.iter().find(|(name, _)| Path::new("/srv/app").join(name) == path);
        let (_, text) = found.ok_or_else(|| Status::new(Code::NotFound, "no such file"))?;
        Ok(Source { name: path.display().to_string(), text: (*text).to_owned() })
    }

    fn env_file(&self, path: &Path, _: &mut Vec<String>) -> Result<Vec<String>, Status> {
        Ok(self.source(path)?.text.lines().map(str::to_owned).collect())
    }

    fn data(&self, path: &Path, _: usize) -> Result<Vec<u8>, Status> {
        Ok(self.source(path)?.text.into_bytes())
    }
}

/// Returns the losses of deploying `new` over `old`. The service is always updated, as it is after a build.
fn check(old: &Stack, new: &Stack) -> Vec<String> {
    let mut spec = old.services[0].spec.clone();
    spec.annotations.labels.insert("version".to_owned(), "old".to_owned());
    let existing = Existing { services: vec![Service { spec, ..Service::default() }], ..Existing::default() };
    let plan = DeployPlan::new(new, &existing, true, &mut Warnings::default()).unwrap();
    let losses = plan.losses(new, old.inputs.as_ref().map(|inputs| &inputs.recorded));
    losses.iter().map(|loss| format!("{:?}: {}", loss.kind, loss.text)).collect()
}

fn env(stack: &Stack) -> String {
    stack.services[0].spec.task.container().unwrap().env.join(" ")
}

const LAPTOP: Checkout<'static> = Checkout(&[(".env", "KEY=hunter2\nPORT=80\nTOOL=x\nSITE=a.test")]);
const BARE: Checkout<'static> = Checkout(&[]);

#[test]
fn a_missing_env_file_is_noticed_in_every_form_of_a_variable() {
    let common = ("common", "KEY=${KEY}");
    for keys in [
        "environment: {KEY: '${KEY}'}",
        "environment: {URL: 'db://u:${KEY}@db'}",
        "environment: ['KEY=${KEY:-dev}']",
        "environment: [KEY]",
        "environment: {KEY: null}",
        "command: 'serve --key=$KEY'",
        "env_file: common",
        "env_file: [{path: .env, required: false}]",
        "env_file: [{path: .env, required: false, format: raw}]",
    ] {
        let losses = check(&Checkout(&[(".env", "KEY=hunter2"), common]).stack(keys), &Checkout(&[common]).stack(keys));
        assert_eq!(losses, ["MissingEnvFile: the stack loses the value of KEY, because .env is missing"], "{keys}");
    }
}

#[test]
fn an_env_file_is_not_missed_if_no_deployed_value_needs_it() {
    let keys = "environment: [KEY], command: 'serve ${PORT:-80}'";
    for source in ["shell", "swarm"] {
        assert_eq!(check(&LAPTOP.stack(keys), &Checkout(&[(source, "KEY=other")]).stack(keys)), [""; 0]);
    }
    assert_eq!(check(&LAPTOP.stack(keys), &BARE.stack("environment: ['KEY=${KEY:-hunter2}']")), [""; 0]);
    let fixed = ("override.yaml", "services: {web: {command: serve}}");
    let keys = "command: 'serve $KEY'";
    assert_eq!(check(&Checkout(&[LAPTOP.0[0], fixed]).stack(keys), &Checkout(&[fixed]).stack(keys)), [""; 0]);
}

#[test]
fn an_edit_that_drops_a_variable_or_adds_a_file_is_a_change_of_settings() {
    let keys = "environment: [KEY]";
    let old = LAPTOP.stack(keys);
    for new in [BARE.stack(""), LAPTOP.stack("")] {
        assert_eq!(check(&old, &new), ["Setting: the stack loses the value of KEY"]);
    }
    assert_eq!(
        check(&old, &Checkout(&[LAPTOP.0[0], ("override.yaml", "services: {web: {user: dev}}")]).stack(keys)),
        ["Setting: the settings come from compose.yaml, override.yaml, .env instead of compose.yaml, .env"]
    );
}

#[test]
fn a_lost_host_counts_more_if_another_env_file_is_read() {
    let keys = "labels: {skep.route: '${SITE}:80'}";
    let old = LAPTOP.stack(keys);
    let first_loss = |file| check(&old, &Checkout(&[(file, "SITE=b.test")]).stack(keys)).remove(0);
    assert_eq!(first_loss(".env.staging"), "OtherEnvFile: s_web loses its route a.test");
    assert_eq!(first_loss(".env"), "Setting: s_web loses its route a.test");
    let moved = LAPTOP.stack("labels: {skep.route: 'host=a.test,path=/app,port=80'}");
    assert_eq!(check(&old, &moved), ["Route: s_web loses its route a.test"]);
}

#[test]
fn the_swarms_variables_rank_between_a_named_env_file_and_dotenv() {
    let read = |file| {
        let sources = [("shell", "A=shell"), ("swarm", "A=swarm\nB=swarm\nC=swarm"), (file, "A=file\nB=file\nD=$C")];
        Checkout(&sources).stack("environment: [A, B, C, D]")
    };
    assert_eq!(env(&read(".env.named")), "A=shell B=file C=swarm D=swarm");
    assert_eq!(env(&read(".env")), "A=shell B=swarm C=swarm D=swarm");
    let inputs = read(".env").inputs.unwrap();
    assert_eq!([inputs.shadowed, inputs.recorded.from_swarm].map(name_list), ["B", "B, C"]);
}

#[test]
fn a_service_that_lists_dotenv_gets_the_swarms_variables_with_or_without_the_file() {
    let swarm = ("swarm", "A=swarm");
    assert_eq!(env(&Checkout(&[swarm, (".env", "A=file\nB=file")]).stack("env_file: .env")), "A=swarm B=file");
    assert_eq!(env(&Checkout(&[swarm]).stack("env_file: .env")), "A=swarm");
}

#[test]
fn the_swarms_variables_choose_neither_the_name_nor_the_profiles() {
    let swarm = ("swarm", "X=dev\nCOMPOSE_PROJECT_NAME=other\nCOMPOSE_PROFILES=dev");
    for dotenv in ["", "COMPOSE_PROFILES=$X\nCOMPOSE_PROJECT_NAME=shop$X"] {
        let project = Checkout(&[swarm, (".env", dotenv)]).project("name: shop$X\nservices: {a: {profiles: [dev]}}");
        assert_eq!([project.name().unwrap(), project.name_variable()], [Some("shop"); 2]);
        assert!(!project.has_service("a"));
    }
}

#[test]
fn the_shell_also_wins_over_the_swarm_in_a_service_that_lists_dotenv() {
    assert_eq!(env(&Checkout(&[("swarm", "A=swarm"), ("shell", "A=shell")]).stack("env_file: .env")), "A=shell");
}

#[test]
fn the_swarms_variables_hide_no_missing_dotenv_of_a_stack_without_recorded_inputs() {
    let old = Stack { inputs: None, ..Checkout(&[(".env", "KEY=hunter2")]).stack("env_file: .env") };
    let new = Checkout(&[("swarm", "OTHER=1")]).stack("env_file: .env");
    assert_eq!(check(&old, &new), ["MissingEnvFile: the stack loses the value of KEY, because .env is missing"]);
}

#[test]
fn the_shell_takes_something_away_only_if_it_replaces_a_value_that_came_from_the_swarm() {
    let keys = "environment: [KEY]";
    let replaced = ["Setting: the shell replaces the value that `skep env` has for KEY"];
    let exported = |value| Checkout(&[("swarm", "KEY=production"), ("shell", value)]).stack(keys);
    let of_swarm = Checkout(&[("swarm", "KEY=production")]).stack(keys);
    assert_eq!(check(&of_swarm, &exported("KEY=dev")), replaced);
    assert_eq!(check(&of_swarm, &exported("KEY=production")), [""; 0]);
    assert_eq!(check(&exported("KEY=1"), &exported("KEY=2")), [""; 0]);
}

#[test]
fn a_setting_of_the_client_is_not_missed_when_the_swarm_replaces_the_env_file() {
    let keys = "env_file: [{path: .env, required: false}]";
    let old = Checkout(&[(".env", "COMPOSE_PROJECT_NAME=s\nKEY=1")]).stack(keys);
    assert_eq!(check(&old, &Checkout(&[("swarm", "KEY=1")]).stack(keys)), [""; 0]);
}

const LOST: [&str; 1] = ["Variable: the stack loses the value of KEY"];

#[test]
fn a_variable_that_the_files_still_require_must_not_lose_its_value() {
    let exported = Checkout(&[("shell", "KEY=hunter2")]);
    for keys in ["environment: {KEY: '${KEY}'}", "environment: {URL: 'db://u:${KEY}@db'}", "environment: [KEY]"] {
        assert_eq!(check(&exported.stack(keys), &BARE.stack(keys)), LOST, "{keys}");
        assert_eq!(check(&LAPTOP.stack(keys), &Checkout(&[(".env", "KEY=")]).stack(keys)), LOST, "{keys}");
        assert_eq!(check(&BARE.stack(keys), &BARE.stack(keys)), [""; 0], "{keys}");
    }
    for keys in ["environment: {KEY: '${KEY:-}'}", "environment: {KEY: '${KEY:-dev}'}", "command: 'a ${KEY:+-v}'"] {
        let losses = check(&exported.stack(keys), &BARE.stack(keys));
        assert_eq!(losses, ["Setting: the stack loses the value of KEY"], "{keys}");
    }
}

#[test]
fn an_outdated_copy_of_an_env_file_loses_its_variable() {
    let keys = "env_file: .env";
    assert_eq!(
        check(&Checkout(&[(".env", "A=1\nKEY=2")]).stack(keys), &Checkout(&[(".env", "A=1")]).stack(keys)),
        LOST
    );
}

#[test]
fn a_stack_file_loses_a_variable_if_its_text_disappears_from_the_deployed_value() {
    let stack =
        |value: &str| load(&[&format!("services: {{web: {{image: i, environment: {{KEY: '{value}'}}}}}}")]).unwrap().0;
    for (old, new) in [("hunter2", "${KEY}"), ("db://u:hunter2@db", "db://u:${KEY}@db")] {
        assert_eq!(check(&stack(old), &stack(new)), LOST, "{new}");
    }
    for (old, new) in [("hunter2", "${KEY:-}"), ("hunter2", ""), ("db://u:@old", "db://u:${KEY}@new"), ("", "${KEY}")] {
        assert_eq!(check(&stack(old), &stack(new)), [""; 0], "{new}");
    }
}
