use std::collections::BTreeMap;

use super::*;
use skep_base::types::api::{FEATURE_LEVEL, OLDEST_LEVEL};
use skep_base::types::labels::{self, OnChange};
use skep_base::types::object::{ContainerSpec, PublishMode, ResourceRequirements, Runtime};

fn spec(key: &str, value: Option<&str>) -> ServiceSpec {
    let mut spec = ServiceSpec::default();
    spec.annotations.labels.extend(value.map(|value| (key.to_owned(), value.to_owned())));
    spec
}

fn parse(key: &str, value: &str) -> Result<Settings, String> {
    let spec = spec(key, Some(value));
    labels::check(&spec.annotations.labels).map(|()| Settings::of(&spec)).map_err(|error| format!("{error:?}"))
}

#[test]
fn every_row_takes_its_example_and_explains_a_mistake() {
    for label in labels::ALL {
        let key = label.key;
        assert_eq!(labels::ALL.iter().filter(|other| other.key == key).count(), 1, "{key}");
        parse(key, label.example).expect(key);
        assert!(!label.reader.is_same(Some(label.example), None), "{key}");
        // Any text but none is a command.
        let mistake = if label.syntax.starts_with("COMMAND") { "" } else { "?" };
        let is_default_a_value = label.reader.check(label.default).is_ok() && !mistake.is_empty();
        assert!(!is_default_a_value || label.reader.is_same(Some(label.default), None), "{key}");
        assert!(parse(key, mistake).expect_err(key).contains(&format!("the syntax is {key}={}", label.syntax)));
        let misspelt = parse(&key[..key.len() - 1], label.example).expect_err(key);
        assert!(misspelt.contains(&format!("did you mean {key}?")), "{misspelt}");
    }
    assert!(parse("skep.colour", "x").is_err_and(|it| it.contains("no such setting") && !it.contains("you mean")));
}

#[test]
fn a_label_replaces_tasks_exactly_if_its_row_says_so() {
    let ingress = PortConfig { publish_mode: PublishMode::Ingress, ..PortConfig::default() };
    for label in labels::ALL {
        let replaces = [vec![], vec![ingress.clone()]].map(|ports| {
            let [old, new] = [None, Some(label.example)].map(|value| {
                let mut spec = spec(label.key, value);
                spec.endpoint.get_or_insert_default().ports.clone_from(&ports);
                TaskTemplate::of(&spec)
            });
            old != new
        });
        let needs_no_port = matches!(label.on_change, OnChange::Replaces | OnChange::ReplacesIfPortIsNew);
        let expected = [needs_no_port, label.on_change != OnChange::Keeps];
        assert_eq!(replaces, expected, "{}", label.key);
        assert!(label.node.is_none() || replaces[0], "{}: a node would keep its old copy", label.key);
    }
}

#[test]
fn another_spelling_of_a_value_replaces_no_task() {
    for (key, value, same, different) in [
        ("skep.drain", "1m", Some(" 60s"), Some("61s")),
        ("skep.shm-size", "1k", Some("1024"), Some("1000")),
        ("skep.shm-size", "unreadable", None, Some("1k")),
        ("skep.privileged", "False", None, Some("true")),
        ("skep.devices", "/dev/a,/dev/b", Some("/dev/b:rwm, /dev/a"), Some("/dev/a")),
        ("skep.port-addresses", "[::1]:1:2", Some("[::1]:1:2/tcp"), Some("[::1]:1:2/udp")),
        ("skep.docker-socket", "unreadable", Some("read-only"), None),
    ] {
        let template = |value| TaskTemplate::of(&spec(key, value));
        assert_eq!(template(Some(value)), template(same));
        assert_ne!(template(Some(value)), template(different));
    }
}

#[test]
fn labels_are_read_and_an_unknown_or_malformed_one_is_an_error() {
    assert_eq!(parse("skep.disconnect.wait", "1m30s").map(|it| it.disconnect_wait_ms), Ok(90_000));
    assert_eq!(parse("skep.disconnect.wait", "never").map(|it| it.disconnect_wait_ms), Ok(u64::MAX));
    assert_eq!(parse("skep.schedule", "30 3 * * *").map(|it| it.next_run_ms(999)), Ok(Some(12_600_000)));
    assert!(parse("skeptic", "x").is_ok());
    for (key, value) in [
        ("skep.disconect.wait", "1m"),
        ("skep.disconnect.wait", "soon"),
        ("skep.update.deadline", "0s"),
        ("skep.schedule", "* * * * * *"),
        ("skep.schedule", "0 0 30 2 *"),
        (TIME_ZONE.key, "Europe/Nowhere"),
        (TIME_ZONE.key, "Etc/Unknown"),
        (TIME_ZONE.key, "UTC+2"),
        (RUN_AT_CREATION.key, "no"),
        ("skep.proxy-protocol", "v3"),
    ] {
        assert!(parse(key, value).is_err_and(|error| error.contains(key)), "{key}={value}");
    }
}

#[test]
fn a_stored_label_that_cannot_be_read_leaves_the_others_in_effect() {
    let mut spec = ServiceSpec::default();
    let labels = [("skep.a", "x"), (DISCONNECT_WAIT.key, "1s"), (UPDATE_DEADLINE.key, "0")];
    spec.annotations.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let settings = Settings::of(&spec);
    assert_eq!((settings.disconnect_wait_ms, settings.update_deadline_ms), (1000, 600_000));
}

#[test]
fn a_label_is_refused_until_the_swarm_has_its_level() {
    for label in labels::ALL {
        let key = label.key;
        let level = label.level;
        let set = spec(key, Some(label.example)).annotations.labels;
        assert!((OLDEST_LEVEL..=FEATURE_LEVEL).contains(&level), "{key}");
        assert!(labels::node_levels(&set).eq(label.node), "{key}");
        let check = |level| check_level(&set, level).map_err(|it| it.message);
        assert_eq!(check(level - 1), Err(format!("label {key} needs feature level {level}")));
        assert_eq!(check(level), Ok(()));
    }
}

#[test]
fn order_and_defaults_do_not_change_a_template() {
    let template = |image: &str, env: &[&str], grace, resources| {
        let env = env.iter().map(|entry| (*entry).to_owned()).collect();
        let container =
            ContainerSpec { image: image.to_owned(), env, stop_grace_period_ms: grace, ..Default::default() };
        TaskTemplate::new(
            &TaskSpec { runtime: Runtime::Container(container.into()), resources, ..Default::default() },
            &[],
            &BTreeMap::new(),
        )
    };
    let plain = template("host", &["A=1", "B=2"], None, None);
    let spelled_out = Some(ResourceRequirements { limits: Some(Default::default()), ..Default::default() });
    assert_eq!(plain, template("host:latest", &["B=2", "A=0", "A=1"], Some(10_000), spelled_out));
    assert_ne!(plain, template("host", &["A=1", "B=2", "A=0"], None, None));
    assert_ne!(plain, template("host", &["A=1", "B=2"], Some(1000), None));
}
