//! From files to specs. Where Docker accepts a file, the expected values are what docker 28.2 sends for it.

use serde_json::{Value, json};

use super::*;

/// A file whose one service has these keys, which begin on line 4.
fn file(keys: &str) -> String {
    let keys: String = keys.lines().map(|line| format!("    {line}\n")).collect();
    format!("services:\n  web:\n    image: nginx\n{keys}{DECLARATIONS}")
}

const DECLARATIONS: &str = "
networks: {front: , outer: {external: {name: ext}}, host: {external: true}, bridge: {external: true}, unused: }
volumes: {data: {driver_opts: {o: 1}}, old: {external: true}}
secrets: {key: {file: key}, token: {environment: SET, name: a-token}}
configs: {motd: {content: hello $SET}}
";

/// The warnings, without those for the `DECLARATIONS` that the service leaves unused.
fn warnings(files: &[&str]) -> Vec<String> {
    load(files).unwrap().1.into_iter().filter(|warning| !warning.contains("no service uses it")).collect()
}

/// `path` is a JSON pointer into the spec of the first service; `~` stands for the container.
#[track_caller]
fn check_files(files: &[&str], path: &str, expected: Value) {
    let spec = json!(load(files).unwrap().0.services[0].spec);
    assert_eq!(spec.pointer(&path.replace('~', "/task/runtime/container")), Some(&expected), "{files:?}");
}

#[track_caller]
fn check(keys: &str, path: &str, expected: Value) {
    check_files(&[&file(keys)], path, expected);
}

#[test]
fn a_service_gets_the_names_and_labels_of_docker() {
    check("", "/annotations/name", json!("s_web"));
    let labels = json!({ "a": "", "com.docker.stack.image": "nginx", NAMESPACE_LABEL: "s" });
    check("deploy: {labels: [a]}", "/annotations/labels", labels);
    check("labels: {port: 80, on: true}", "~/labels", json!({ "port": "80", "on": "true", NAMESPACE_LABEL: "s" }));
    for (image, sent) in
        [("docker.io/library/nginx", "nginx:latest"), ("r.test:5000/a", "r.test:5000/a:latest"), ("a/b:1", "a/b:1")]
    {
        check_files(&[&format!("services: {{a: {{image: '{image}'}}}}")], "~/image", json!(sent));
    }
}

#[test]
fn a_command_is_split_without_a_shell() {
    let line = r#"command: |
  sh -c 'echo "a b" # c' x\ y "q\n\$$z" '' a#b #d
  e"#;
    check(line, "~/args", json!(["sh", "-c", "echo \"a b\" # c", "x y", "qn$z", "", "a#b", "e"]));
    check("entrypoint: [sleep, 010]", "~/command", json!(["sleep", "010"]));
    check("healthcheck: {test: a b}", "~/healthcheck/test", json!(["CMD-SHELL", "a b"]));
    check("healthcheck: {disable: true, interval: 1s}", "~/healthcheck/test", json!(["NONE"]));
}

#[test]
fn the_environment_overrides_env_files_and_fills_empty_values() {
    let keys =
        "env_file: [vars, {path: gone, required: false}]\nenvironment: {A: 0440, A1: '0440', SET: '', N: , NO: }";
    check(keys, "~/env", json!(["A1=0440", "A=288", "B=file", "N=3", "NO", "SET=here"]));
}

#[test]
fn ports_are_expanded_and_sorted() {
    let (stack, _) =
        load(&[&file("ports: ['90-91:9-10/udp', 80, 22:22, {target: 1, published: '$N', mode: host}]")]).unwrap();
    let ports = &stack.services[0].spec.endpoint.as_ref().unwrap().ports;
    let shown = ports
        .iter()
        .map(|it| format!("{}:{} {:?} {:?}", it.published_port, it.target_port, it.protocol, it.publish_mode));
    let expected = ["0:80 Tcp Ingress", "3:1 Tcp Host", "22:22 Tcp Ingress", "90:9 Udp Ingress", "91:10 Udp Ingress"];
    assert_eq!(shown.collect::<Vec<_>>(), expected);
}

#[test]
fn a_volume_is_named_by_its_declaration_and_a_path_is_made_absolute() {
    for (volume, field, expected) in [
        ("data:/d:ro", "source", json!("s_data")),
        ("data:/d:ro", "read_only", json!(true)),
        ("data:/d:nocopy", "kind/volume/no_copy", json!(true)),
        ("data:/d", "kind/volume/driver/options", json!({ "o": "1" })),
        ("data:/d", "kind/volume/labels", json!({ NAMESPACE_LABEL: "s" })),
        ("old:/d", "source", json!("old")),
        ("old:/d", "kind/volume/labels", json!({})),
        ("/anonymous", "source", json!("")),
        ("../x/./y:/d:rshared,z", "source", json!("/srv/x/y")),
        ("./y:/d:rshared,z", "kind/bind/propagation", json!("rshared")),
        ("~/h:/d", "source", json!("/home/me/h")),
        ("/a/../b/:/d", "source", json!("/a/../b/")),
        ("{type: bind, source: rel, target: /d}", "source", json!("/srv/app/rel")),
        ("{type: tmpfs, target: /d, tmpfs: {size: 1k}}", "kind/tmpfs/size_bytes", json!(1024)),
    ] {
        check(&format!("volumes:\n- {volume}"), &format!("~/mounts/0/{field}"), expected);
    }
}

#[test]
fn secrets_and_configs_get_their_data_and_default_targets() {
    let target = |name, uid, mode| json!({ "name": name, "uid": uid, "gid": "0", "mode": mode });
    let keys = "secrets: [key, {source: token, target: t, uid: 7, mode: '0400'}]";
    check(keys, "~/secrets/0/target", target("t", "7", 0o400));
    check(keys, "~/secrets/1/target", target("key", "0", 0o444));
    let (stack, _) = load(&[&file(keys)]).unwrap();
    let data: BTreeMap<&str, &[u8]> =
        stack.data.iter().map(|it| (it.name.as_str(), it.spec.as_ref().unwrap().data.0.as_slice())).collect();
    assert_eq!(data, [("a-token", &b"here"[..]), ("s_key", b"hunter2"), ("s_motd", b"hello here")].into());
}

#[test]
fn only_used_networks_are_kept_and_the_key_is_an_alias() {
    let names = |keys: &str| {
        let (stack, _) = load(&[&file(keys)]).unwrap();
        stack.networks.iter().map(|it| format!("{} {}", it.name, it.spec.is_some())).collect::<Vec<_>>()
    };
    assert_eq!(names(""), ["s_default true"]);
    assert_eq!(names("networks: [front, outer]"), ["s_front true", "ext false"]);
    check("networks: {front: {aliases: [x]}, outer: }", "/task/networks/1/aliases", json!(["x", "web"]));
    assert_eq!(names("networks: [bridge]"), [""; 0]);
    check("networks: [host]", "/task/networks/0/aliases", json!([]));
}

#[test]
fn deploy_has_the_defaults_of_docker() {
    check("deploy: {replicas: $N}", "/mode", json!({ "replicated": { "replicas": 3 } }));
    check("deploy: {mode: replicated-job, replicas: 2}", "/mode/replicated_job/max_concurrent", json!(2));
    check("deploy: {update_config: {}}", "/update/parallelism", json!(1));
    check("deploy: {restart_policy: {condition: none}}", "/task/restart/delay_ms", json!(5000));
    check("restart: on-failure:3", "/task/restart/max_attempts", json!(3));
    check("restart: no", "/task/restart", Value::Null);
    let limits = json!({ "nano_cpus": 500_000_000, "memory_bytes": 3 << 29, "pids": 0 });
    check("deploy: {resources: {limits: {cpus: 0.5, memory: 1.5G}}}", "/task/resources/limits", limits);
    check("cap_add: [b, a]\ncap_drop: [a, c]", "~/capability_drop", json!(["CAP_C"]));
    check("cap_add: [a, ALL]", "~/capability_add", json!(["ALL"]));
    check("extra_hosts: {z: 1.1.1.1, b: '::1'}", "~/hosts", json!(["::1 b", "1.1.1.1 z"]));
}

#[test]
fn a_later_file_overrides_an_earlier_one() {
    let merged = |first: &str, second: &str, path: &str, expected: Value| {
        check_files(&[&file(first), &format!("services: {{web: {{{second}}}}}")], path, expected);
    };
    merged("command: a b", "command: c", "~/args", json!(["c"]));
    merged("environment: [A=1, B=2]", "environment: {A: 9, B: }", "~/env", json!(["A=9", "B=2"]));
    merged("dns: 1.1.1.1", "dns: [2.2.2.2]", "~/dns/nameservers", json!(["1.1.1.1", "2.2.2.2"]));
    merged("ports: ['80:80']", "ports: ['80:90']", "/endpoint/ports/0/target_port", json!(90));
    merged("volumes: ['/z:/z', '/a:/a']", "volumes: ['/y:/z']", "~/mounts/1/source", json!("/y"));
    merged("logging: {driver: a, options: {x: y}}", "logging: {driver: b}", "/task/log_driver/options", json!({}));
    merged("deploy: {update_config: {delay: 1s}}", "deploy: {replicas: 0}", "/update/delay_ms", json!(1000));
    merged("healthcheck: {test: a}", "healthcheck: {test: [CMD, b]}", "~/healthcheck/test", json!(["CMD", "b"]));
    merged("read_only: true", "read_only: false", "~/read_only", json!(false));
    let error = load(&[&file(""), "services:\n  web:\n    init: maybe"]).err().unwrap();
    assert!(error.starts_with("2, line 3: init: expected true or false"), "{error}");
}

#[test]
fn an_error_names_its_line_and_key() {
    for (keys, start) in [
        ("enviroment: {}", "1, line 4: enviroment: unknown key (did you mean environment?)"),
        ("deploy:\n  replicas: -1", "1, line 5: replicas: -1 is out of range"),
        ("deploy:\n  mode: global\n  replicas: 2", "1, line 6: replicas: a service of mode global has no replicas"),
        ("deploy:\n  placement:\n    constraints: [a]", "1, line 2: web: constraint a"),
        ("deploy: {labels: {skep.nothing: x}}", "1, line 2: web: label skep.nothing"),
        (
            "mem_limit: 1G",
            "1, line 4: mem_limit: not supported in a stack (use deploy.resources.limits.memory, or --compose)",
        ),
        ("stop_grace_period: 10", "1, line 4: stop_grace_period: expected numbers"),
        ("ports:\n- 80\n- 127.0.0.1:80:80", "1, line 6: ports: a port is published on each node's own address"),
        ("ports: [1-65535]", "1, line 4: ports: a service publishes at most 256 ports"),
        ("ports: [80: 80]", "1, line 4: ports: a space or line break after a colon makes this a mapping"),
        ("ports: [{published: 80}]", "1, line 4: ports: target is missing"),
        ("ports: [{target: 70000}]", "1, line 4: target: 70000 is out of range; it must be from 0 to 65535"),
        ("volumes:\n- data: /d", "1, line 5: volumes: a space or line break after a colon makes this a mapping"),
        ("deploy: {replicas: 1000001}", "1, line 2: web: replicas: 1000001 tasks exceed the swarm's limit of 1000000"),
        ("volumes:\n- nowhere:/d", "1, line 5: volumes: the volume nowhere is not declared"),
        ("volumes:\n- /a:/b:r0", "1, line 5: volumes: unknown option r0"),
        ("networks:\n- back", "1, line 5: networks: the network back is not declared"),
        ("networks: [host, front]", "1, line 2: web: network: host cannot be combined"),
        ("secrets:\n- motd", "1, line 5: secrets: the secret motd is not declared"),
        ("secrets: [{source: key, mode: 600}]", "1, line 4: mode: expected an octal number"),
        ("env_file: gone", "1, line 4: env_file: cannot read /srv/app/gone"),
        ("environment:\n- A: 1", "1, line 5: environment: expected a string, found a mapping"),
        ("command: a 'b", "1, line 4: command: a quote is not closed"),
    ] {
        let error = load(&[&file(keys)]).err().expect(keys);
        assert!(error.starts_with(start), "{error}");
    }
    for (text, start) in [
        ("- a", "1, line 1: expected a mapping, found a list"),
        ("version: '3'", "1, line 1: the file has no services"),
        ("service: {a: {image: b}}", "1, line 1: service: unknown key (did you mean services?)"),
        ("services:\n  a:\n    build: .", "1, line 3: build: this command builds nothing, and image is missing"),
        ("services:\n  a: {image: b}\n  A: {image: b}", "1, line 2: a: the service on line 3 has the name s_a too"),
        ("secrets:\n  a:", "1, line 2: a: a secret needs exactly one of"),
        ("services: {a: {image: b}}\nnetworks:\n  default: {driver: bridge}", "1, line 3: default: driver"),
    ] {
        let error = load(&[text]).err().expect(text);
        assert!(error.starts_with(start), "{error}");
    }
}

#[test]
fn aliases_of_short_forms_are_refused_before_they_fill_the_memory() {
    let words = format!("command: {}", "a ".repeat(2000));
    for (keys, count, said) in [
        ("ports: ['1-256']", 20_000, "a stack has at most 1000 services"),
        ("ports: ['1-256']", 1000, "more than 250000 values"),
        (&words, 1000, "more than 250000 values"),
    ] {
        let services: Vec<_> = (0..count).map(|number| format!("  s{number}: *a")).collect();
        let text = format!("x-a: &a {{image: x, {keys}}}\nservices:\n{}", services.join("\n"));
        let error = project(&[&text], &[], &mut Warnings::default()).err().unwrap();
        assert!(error.message.contains(said), "{error}");
    }
}

#[test]
fn keys_without_effect_and_surprising_values_are_listed() {
    let keys = "x-note: a\nprivileged: true\nenvironment: {V: 1.10}\nsecrets: [{source: key, mode: 400}]\nrestart: no\ncommand: a\u{a0}b";
    let warnings = warnings(&[&file(keys)]);
    let places: BTreeSet<&str> = warnings.iter().map(|warning| warning.rsplit_once(": ").unwrap().0).collect();
    assert_eq!(
        places,
        ["1, line 5: privileged", "1, line 6: V", "1, line 7: mode", "1, line 8: restart", "1, line 9"].into()
    );
}

#[test]
fn a_value_without_effect_is_reported_at_its_line() {
    for (keys, start) in [
        ("environment: [A = hunter2]", "4: environment: the white space in \"A \" is part of the name"),
        ("environment:\n- A=hunter2\n- A=2", "6: environment: A is given more than once"),
        ("environment: {A: “hunter2”}", "4: a typographic quote is part of the value"),
        ("command: sh -c ‘echo hunter2’", "4: command: a typographic quote is part of the value"),
        ("environment: [UNSET]", "4: environment: UNSET has no value"),
        ("environment: [A hunter2]", "4: environment: a variable has no value"),
        ("user: ${UNSET:-}", "4: user: is empty, so the default applies"),
        ("entrypoint: ''", "4: entrypoint: is empty"),
        ("deploy:\n  resources:\n    limits:\n      memory:", "7: memory: is empty"),
        ("deploy: {update_config: {monitor: 0s}}", "4: monitor: 0 means the default"),
        ("deploy: {mode: global-job}\nrestart: always", "5: restart: means on-failure"),
        ("deploy: {labels: [com.docker.stack.namespace=t]}", "4: labels: com.docker.stack.namespace is replaced"),
        ("labels: [skep.schedule=x]", "2: web: container-label skep.schedule has no effect"),
        ("cap_add: [chown]\ncap_drop: [CHOWN]", "5: cap_drop: has no effect"),
        ("volumes: ['/a:/a:Z']", "4: volumes: the option Z has no effect"),
        ("volumes: [{type: volume, target: /a, volume: {nocopy: true}}]", "4: volumes: nocopy and subpath"),
    ] {
        let warnings = warnings(&[&file(keys)]);
        let is_right = warnings.len() == 1 && warnings[0].starts_with(&format!("1, line {start}"));
        assert!(is_right && !warnings[0].contains("hunter2"), "{keys}: {warnings:?}");
    }
    let keys =
        "labels: [a, b=, b=]\nnetworks: {front: }\ncommand: [a, '']\nports: []\nlogging: {options: {max-file: 2}}";
    assert_eq!(warnings(&[&file(keys)]), [""; 0]);
    check(keys, "/task/log_driver", json!({ "name": "", "options": { "max-file": "2" } }));
}

#[test]
fn a_declaration_without_effect_is_reported() {
    let text = "services: {a: {image: i, networks: [n, e], volumes: ['v:/v']}}
networks:
  n: {driver_opts: {mtu: 1400}}
  e: {external: true, attachable: true}
  idle:
volumes: {v: , w: }";
    let (_, warnings) = load(&[text]).unwrap();
    let places: Vec<&str> = warnings.iter().map(|it| it.split(" has no effect").next().unwrap()).collect();
    assert_eq!(places, ["1, line 3: n: option mtu", "1, line 4: attachable:", "1, line 5: idle:"]);
    assert!(warnings[2].ends_with("(2 times; also at w)"), "{warnings:?}");
}

#[test]
fn an_empty_value_in_a_later_file_that_removes_nothing_is_reported() {
    let later = "services:\n  web:\n    ports: []\n    user:\n    networks: [front]";
    let said = ["2, line 3: ports: is empty, and does not remove the value of an earlier file (2 times; also at user)"];
    assert_eq!(warnings(&[&file("ports: [80]\nuser: a\nnetworks: {front: {aliases: [a]}}"), later]), said);
}

#[test]
fn an_env_file_counts_once_at_its_last_place_and_all_uses_have_a_limit() {
    check("env_file: [vars, more]", "~/env", json!(["A=more", "B=file"]));
    check(&format!("env_file: [{}more, vars]", "large, vars, ".repeat(10_000)), "~/env", json!(["A=file", "B=file"]));
    let paths: Vec<String> = (0..1000).map(|number| format!("{number}/large")).collect();
    let error = load(&[&file(&format!("env_file: [{}]", paths.join(", ")))]).err().unwrap();
    assert!(error.contains("together, the files take more than 256 MiB"), "{error}");
}

#[test]
fn copies_of_a_large_declaration_are_refused_with_the_limit() {
    let mounts = "'v:/a', ".repeat(20_000);
    let label = "x".repeat(100_000);
    let text = format!("services: {{a: {{image: i, volumes: [{mounts}]}}}}\nvolumes: {{v: {{labels: [a={label}]}}}}");
    assert!(load(&[&text]).is_err_and(|error| error.contains("the mounts alone exceed the limit of 131072")));
    let configs: String = (0..3000).map(|number| format!("  c{number}: {{file: large}}\n")).collect();
    let text = format!("services: {{a: {{image: i}}}}\nconfigs:\n{configs}");
    assert!(load(&[&text]).is_err_and(|error| error.contains("at most 256 MiB")));
    // These files have a size, and cannot be read.
    assert!(load(&[&text.replace("large", "unread")]).is_err_and(|error| error.contains("at most 256 MiB")));
}

#[test]
fn a_profile_that_no_service_has_is_reported() {
    let mut warnings = Warnings::default();
    project(&[&file("profiles: [debug]")], &["debug", "debgu", "*"], &mut warnings).unwrap();
    assert_eq!(warnings.messages(), ["--profile debgu has no effect: no service has that profile"]);
}

#[test]
fn a_profile_selects_its_services() {
    let text = "services: {a: {image: i}, b: {image: i, profiles: [x, y]}, c: {image: i, profiles: [z]}}";
    let active = |profiles: &[&str]| {
        let tree = project(&[text], profiles, &mut Warnings::default()).unwrap().to_json();
        tree["services"].as_object().unwrap().keys().cloned().collect::<String>()
    };
    assert_eq!([active(&[]), active(&["y"]), active(&["*"])], ["a", "ab", "abc"]);
}

#[test]
fn the_printed_file_has_the_same_meaning() {
    let keys = r#"command: sh -c 'echo $$HOME; no'
environment: {A: '0440', B: 'yes', C: "a\nb\x85\u202eü", D: '', E: , 'a b': 'x: y', F: 'null', G: 'a:'}
ports: [80-81]
volumes: [./a:/a:ro]
secrets: [{source: key, mode: 0400}]
deploy: {replicas: $N, update_config: {}, placement: {constraints: []}}"#;
    let printed = project(&[&file(keys)], &[], &mut Warnings::default()).unwrap().to_yaml();
    let ((first, _), (second, _)) = (load(&[&file(keys)]).unwrap(), load(&[&printed]).unwrap());
    assert_eq!(first.services[0].spec, second.services[0].spec, "{printed}");
    assert!(!printed.contains('\u{202e}'));
    let warnings = warnings(&[&printed]);
    assert!(warnings.len() == 1 && warnings[0].contains("E has no value"), "{warnings:?}");
}

proptest::proptest! {
    #[test]
    fn a_damaged_file_is_read_or_refused_with_a_line(at in 0..300_usize, cut in 0..6_usize, put in "[-:{}$&*'\"#~, \nü0\\[\\]]{0,3}") {
        let mut text = file("ports: ['80:80']\nvolumes: ['./a:/a:ro']\ncommand: a \"${N:-b}\"\nnetworks: &n [front]");
        text.replace_range(at..at + cut, &put);
        if let Err(error) = load(&[&text]) {
            proptest::prop_assert!(error.starts_with("1, line "), "{error}");
        }
    }
}

#[test]
fn an_error_about_a_merged_value_names_the_later_file() {
    for (earlier, later, start) in [
        ("", "deploy: {labels: {skep.backup: sometimes}}", "2, line 3: skep.backup: label skep.backup: "),
        ("deploy: {labels: {skep.backup: sometimes}}", "init: true", "1, line 4: skep.backup: label skep.backup: "),
        ("", "ports: ['80:80', '80:81']", "1, line 2 and 2, line 2: web: "),
        ("healthcheck: {test: a}", "healthcheck: {disable: true}", "1, line 4 and 2, line 3: healthcheck: "),
    ] {
        let error = load(&[&file(earlier), &format!("services:\n  web:\n    {later}")]).err().unwrap();
        assert!(error.starts_with(start), "{error}");
    }
}
