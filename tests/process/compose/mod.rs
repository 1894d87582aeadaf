//! `--compose` reads files as Compose does: generated projects against the real `docker-compose config`, the names that 0.3.0
//! has read, and the limit for all files together.
//!
//! `SKEP_COMPOSE_SEEDS` sets the number of projects, and `SKEP_COMPOSE_SEED` repeats one and keeps its files.

mod generate;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::command::run_to_end;
use super::needs;
use super::swarm::{Ended, binary, skep};
use super::workloads::Cluster;
use generate::Case;

#[test]
fn generated_projects_are_read_as_compose_reads_them() {
    if !needs::unpackaged(needs::is_in_path("docker-compose"), "docker-compose") {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    // Compose 2 differs from Compose 5 in a few rules, and skep follows the later one.
    let reading = Case::of_newer_rules().write(&root.path().join("probe")).compose();
    let is_current = reading.code == Some(0) && reading.stdout.contains("from-environment-too");
    if !needs::unpackaged(is_current, "a current docker-compose") {
        return;
    }
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let one = number("SKEP_COMPOSE_SEED");
    let seeds = one.map_or(0..number("SKEP_COMPOSE_SEEDS").unwrap_or(SEEDS), |seed| seed..seed + 1);
    let root_path = if one.is_some() { tempfile::tempdir().unwrap().keep() } else { root.path().to_owned() };
    let mut differences = Vec::new();
    let mut refused = 0;
    for seed in seeds.clone() {
        let case = Case::generate(seed);
        let directory = root_path.join(seed.to_string());
        let written = case.write(&directory);
        let theirs = written.compose();
        let ours = written.skep();
        let difference = match (theirs.code, ours.code) {
            (Some(0), Some(0)) => difference("", &common_form(theirs.json(), true), &common_form(ours.json(), false)),
            (Some(0), _) => Some(format!("only skep refuses it: {}", ours.stderr)),
            (_, Some(0)) => Some(format!("only Compose refuses it: {}", theirs.stderr)),
            _ => {
                refused += 1;
                None
            }
        };
        let shown =
            |what| format!("SKEP_COMPOSE_SEED={seed}: {what}\n  in {}: {}", directory.display(), case.command());
        differences.extend(difference.map(shown));
    }
    assert!(differences.is_empty(), "{} projects differ:\n{}", differences.len(), differences.join("\n"));
    assert!(one.is_some() || refused <= seeds.count() / 5, "both refuse {refused} projects, so little is compared");
}

/// A case on disk.
struct Written<'a> {
    case: &'a Case,
    directory: &'a Path,
}

impl Case {
    fn write<'a>(&'a self, directory: &'a Path) -> Written<'a> {
        write(directory, self.files.iter().map(|(path, text)| (path.as_str(), text.as_str())));
        fs::create_dir_all(directory.join(&self.working_directory)).unwrap();
        Written { case: self, directory }
    }
}

impl Written<'_> {
    fn compose(&self) -> Ended {
        let mut command = Command::new("docker-compose");
        command.args(self.case.flags.iter().flat_map(|(flag, value)| [*flag, value.as_str()]));
        command.args(["config", "--format", "json"]);
        self.run(command)
    }

    fn skep(&self) -> Ended {
        let mut command = binary();
        command.args(["stack", "config", "--compose", "--json"]);
        let flags = self.case.flags.iter();
        command.args(flags.flat_map(|(flag, value)| [if *flag == "-f" { "-c" } else { *flag }, value.as_str()]));
        self.run(command)
    }

    fn run(&self, mut command: Command) -> Ended {
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.directory);
        // `config` needs no engine, and must reach none.
        command.env("DOCKER_HOST", format!("unix://{}/none.sock", self.directory.display()));
        command.envs(&self.case.environment).current_dir(self.directory.join(&self.case.working_directory));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        run_to_end(command, b"")
    }
}

fn write<'a>(directory: &Path, files: impl IntoIterator<Item = (&'a str, &'a str)>) {
    for (path, text) in files {
        let path = directory.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
}

/// Removes what is only a matter of printing: defaults that one program spells out, the types of scalars, and the order of
/// lists in which order means nothing.
fn common_form(mut project: Value, is_compose: bool) -> Value {
    let name = project["name"].as_str().unwrap().to_owned();
    let mut used = Vec::new();
    for service in project["services"].as_object_mut().unwrap().values_mut() {
        service.as_object_mut().unwrap().remove("profiles");
        if service["networks"].as_object().is_none_or(|networks| networks.is_empty()) {
            service["networks"] = json!({ "default": null });
        }
        used.extend(service["networks"].as_object().unwrap().keys().map(|key| ("networks", json!(key))));
        for port in service["ports"].as_array_mut().into_iter().flatten() {
            with_defaults(port, &[("mode", "ingress"), ("protocol", "tcp")]);
        }
        for mount in service["volumes"].as_array_mut().into_iter().flatten() {
            mount.as_object_mut().unwrap().retain(|key, value| key != "bind" && *value != false);
            used.push(("volumes", mount["source"].clone()));
        }
        for secret in service["secrets"].as_array_mut().into_iter().flatten() {
            let target = format!("/run/secrets/{}", secret["source"].as_str().unwrap());
            with_defaults(secret, &[("target", &target)]);
            used.push(("secrets", secret["source"].clone()));
        }
        for host in service["extra_hosts"].as_array_mut().into_iter().flatten() {
            *host = json!(host.as_str().unwrap().replacen(':', "=", 1));
        }
        for dependency in service["depends_on"].as_object_mut().into_iter().flat_map(|all| all.values_mut()) {
            with_defaults(dependency, &[("required", "true")]);
        }
    }
    for section in ["networks", "volumes", "secrets"] {
        let mut objects = project[section].as_object().cloned().unwrap_or_default();
        if section == "networks" {
            objects.entry("default").or_insert(Value::Null);
        }
        // Compose prints only those that are used.
        objects.retain(|key, _| used.contains(&(section, json!(key))));
        for (key, object) in &mut objects {
            let default = if object["external"] == true { key.clone() } else { format!("{name}_{key}") };
            with_defaults(object, &[("name", &default)]);
        }
        project[section] = Value::Object(objects);
    }
    project.as_object_mut().unwrap().retain(|key, _| !key.starts_with("x-"));
    simplified("", project, is_compose)
}

fn with_defaults(object: &mut Value, defaults: &[(&str, &str)]) {
    for (key, default) in defaults {
        if object[key].is_null() {
            object[key] = json!(default);
        }
    }
}

/// `key` is the one that `value` stands under.
fn simplified(key: &str, value: Value, is_compose: bool) -> Value {
    match value {
        Value::Object(map) => {
            let entries = map.into_iter().map(|(name, value)| (simplified(&name, value, is_compose), name));
            let entries = entries.filter_map(|(value, name)| match (key, value) {
                ("labels" | "sysctls", Value::Null) => Some((name, json!(""))),
                (_, Value::Null) if !["environment", "networks"].contains(&key) => None,
                (_, value) => Some((name, value)),
            });
            Some(Value::Object(entries.collect())).filter(|map| *map != json!({})).unwrap_or_default()
        }
        Value::Array(items) => {
            let mut items: Vec<_> = items.into_iter().map(|item| simplified("", item, is_compose)).collect();
            if ["ports", "volumes", "secrets", "extra_hosts", "constraints", "cap_add"].contains(&key) {
                items.sort_by_key(Value::to_string);
                items.dedup();
            }
            if items.is_empty() { Value::Null } else { Value::Array(items) }
        }
        // Compose doubles each `$` in JSON too.
        Value::String(text) => json!(if is_compose { text.replace("$$", "$") } else { text }),
        Value::Null => Value::Null,
        scalar => json!(scalar.to_string()),
    }
}

/// The first one.
fn difference(path: &str, theirs: &Value, ours: &Value) -> Option<String> {
    if let (Value::Object(one), Value::Object(other)) = (theirs, ours)
        && let Some(key) = one.keys().chain(other.keys()).find(|key| theirs[key] != ours[key])
    {
        return difference(&format!("{path}/{key}"), &theirs[key], &ours[key]);
    }
    (theirs != ours).then(|| format!("at {path} Compose has {theirs}, and skep {ours}"))
}

#[test]
fn names_that_an_earlier_version_has_read_are_kept_while_they_have_data() {
    let cluster = Cluster::start(1, 0);
    let directory = cluster.shared_dir();
    let run = |line: &str, variable: Option<&str>| {
        skep(|command| {
            command.args(line.split(' ')).env("SKEP_SOCKET", cluster.manager().socket()).current_dir(&directory);
            command.envs(variable.map(|name| ("COMPOSE_PROJECT_NAME", name)));
        })
    };
    let file = |name: &str, volume: &str| {
        let service = "image: host, command: sleep 1000, volumes: ['data:/data']";
        let text = format!("name: {name}\nservices: {{db: {{{service}}}}}\nvolumes: {{data: {{name: '{volume}'}}}}");
        write(&directory, [("compose.yaml", text.as_str())]);
    };
    let names =
        |kind: &str| cluster.rows(&format!("{kind} ls")).iter().map(|row| row["name"].clone()).collect::<Vec<_>>();

    // With the name as an argument, the swarm gets what 0.3.0 made of this file.
    file("MyApp", "${COMPOSE_PROJECT_NAME}_data");
    run("stack deploy --compose MyApp", None).ok();
    let again = run("stack deploy --compose", None);
    assert!(again.stderr.contains("the stack keeps the name MyApp"), "{again:?}");
    assert!(again.ok().ends_with("keep   service MyApp_db"));
    assert!(run("stack services", None).ok().contains("MyApp_db"));

    // The claim alone keeps the name, also for the deploys after that.
    run("stack rm --detach=false MyApp", None).ok();
    for _ in 0..2 {
        assert!(run("stack deploy --compose", None).ok().contains("service MyApp_db"));
    }
    assert_eq!((names("stack"), names("volume")), (vec![json!("MyApp")], vec![json!("MyApp_data")]));

    // For 0.3.0 the variable came before the argument, so the volume of this stack was `old_data`.
    file("unused", "old_data");
    run("stack deploy --compose shop", None).ok();
    file("unused", "${COMPOSE_PROJECT_NAME}_data");
    let again = run("stack deploy --compose shop", Some("old"));
    assert!(again.stderr.contains("the stack keeps old_data"), "{again:?}");
    assert!(again.ok().ends_with("keep   service shop_db"));

    // A stack of this version is not taken for the former name of a second instance.
    file("blog", "${COMPOSE_PROJECT_NAME}_data");
    run("stack deploy --compose", None).ok();
    let second = run("stack deploy --compose", Some("staging"));
    assert!(!second.stderr.contains("earlier versions"), "{second:?}");
    assert!(second.ok().contains("create service staging_db"));
    assert_eq!(names("volume"), ["MyApp_data", "blog_data", "old_data", "staging_data"]);
}

#[test]
fn small_files_that_stand_for_huge_ones_are_refused_within_one_limit() {
    let list = |count: usize, item: &dyn Fn(usize) -> String| (0..count).map(item).collect::<Vec<_>>().join(", ");
    let repeated = |count: usize, item: &str| list(count, &|_| item.to_owned());
    // About 200,000 values, which one file may have.
    let lists = format!("x-a: &a [{}]\n", repeated(450, "x"));
    let large = format!("{lists}services: {{a: {{image: i}}, b: {{image: i, x-b: [{}]}}}}", repeated(450, "*a"));
    let services = |keys: &dyn Fn(usize) -> String| {
        format!("services: {{{}}}", list(199, &|number| format!("s{number}: {{image: i, {}}}", keys(number))))
    };
    let variables: String = (0..20_000).map(|number| format!("V{number}=x\n")).collect();
    let directory = tempfile::tempdir().unwrap();
    let bases: Vec<_> = (0..199).map(|number| format!("{number}.yml")).collect();
    write(directory.path(), bases.iter().map(|path| (path.as_str(), large.as_str())));
    write(directory.path(), [(".env", variables.as_str()), ("small.env", "A=1")]);
    let config = |text: &str| {
        write(directory.path(), [("compose.yaml", text)]);
        skep(|command| _ = command.args(["stack", "config", "--compose", "-q"]).current_dir(directory.path()))
    };
    for text in [
        format!("include: [{{path: [{}]}}]", repeated(199, "0.yml")),
        services(&|number| format!("extends: {{file: {number}.yml, service: a}}")),
        services(&|_| "extends: {file: 0.yml, service: b}".to_owned()),
    ] {
        config(&text).refused_with_hint(3, &["together, the files take more than 256 MiB to read"]);
    }
    // What is only named many times is not copied.
    config(&services(&|_| "extends: {file: 0.yml, service: a}, env_file: small.env".to_owned())).ok();
}

const SEEDS: u64 = 20;
