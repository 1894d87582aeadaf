use super::*;
use crate::types::ObjectId;

fn context(slot: u64) -> Context {
    let mut task = Task { id: ObjectId(35), slot, node_id: Some(NodeId(1)), ..Task::default() };
    task.service_annotations.name = "web".to_owned();
    task.service_annotations.labels = [("a.b".to_owned(), "x".to_owned())].into();
    Context::new(&task, &NodeFields { hostname: "w1".to_owned(), ..NodeFields::default() })
}

fn expand(template: &str) -> Result<String, String> {
    let mut lookup = |function: &str, name: &str| match (function, name) {
        ("secret", "t2") => Ok(b"two".to_vec()),
        ("secret", "large") => Ok(vec![b'x'; 1 << 20]),
        _ => Err(format!("no {function} {name}")),
    };
    let expanded = context(2).expand_file(template.as_bytes(), &mut lookup).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&expanded).into_owned())
}

#[test]
fn templates_expand_as_in_go() {
    for (template, expected) in [
        ("plain } }} {", "plain } }} {"),
        ("{{.Service.Name}}-{{ .Task.Slot }}@{{.Node.Hostname}}", "web-2@w1"),
        ("{{.Task.Name}}", "web.2.000000000000000000000000z"),
        (r#"{{index .Service.Labels "a.b"}}|{{index .Service.Labels "none"}}|"#, "x||"),
        (r#"{{join "-" .Service.Name .Task.Slot}}"#, "web-2"),
        (r#"{{ printf "t%s" .Task.Slot | secret }}"#, "two"),
        (r#"{{ secret (print "t" .Task.Slot) }}"#, "two"),
        (r#"{{printf "%03s|%-3d|%q|%%" .Task.Slot 7 "a"}}"#, "002|7  |\"a\"|%"),
        ("a  {{- `}}` -}} \n b{{/* c */}}", "a}}b"),
        (r#"{{if eq .Task.Slot "1"}}a{{else if eq .Task.Slot "3" "2"}} b{{else}}c{{end}} d"#, " b d"),
        (r#"{{or (index .Service.Labels "none") "default"}}"#, "default"),
        (r#"{{if and (index .Service.Labels "x") (eq .Service.Labels.x "1")}}a{{else}}b{{end}}"#, "b"),
        (r#"{{or "a" (secret "missing")}}{{"b" | and 1}}{{"c" | or 0}}{{0 | or "d"}}"#, "abcd"),
        (r#"{{print 1 2 "a" 3 true "b" "c"}}"#, "1 2a3 truebc"),
        (r#"{{printf "%.2s|%5.1s|%-4s|%.1q|%.1v|%5t" "äbc" "äb" "ü" "xy" "ab" true}}"#, "äb|    ä|ü   |\"x\"|a| true"),
        (r#"{{printf "%04d|%+d|% d|%.3d|%06.3d|%.0d|%+05d" -7 3 3 5 5 0 3}}"#, "-007|+3| 3|005|   005||+0003"),
        (r#"{{printf "%x|%.1x|%X|%o|%b" "hi" "hi" 255 8 5}}"#, "6869|68|FF|10|101"),
        ("{{printf `%q` `a\u{1b}\n\u{a0}ü\u{202e}`}}", r#""a\x1b\n\u00a0ü\u202e""#),
    ] {
        assert_eq!(expand(template).as_deref(), Ok(expected), "{template}");
    }
}

#[test]
fn a_broken_template_is_an_error_that_says_where_and_why() {
    let nested = format!("{{{{{}1{}}}}}", "(".repeat(10_000), ")".repeat(10_000));
    for (template, expected) in [
        ("a\n{{.Task.Slot", "line 2: {{ has no }}"),
        ("{{.Task.Solt}}", "no field .Task.Solt; there are ID, Name, Slot"),
        ("{{range .Service.Labels}}{{end}}", "range is not supported"),
        ("{{if true}}", "has no {{end}}"),
        ("{{end}}", "without {{if}}"),
        ("{{}}", "a value is missing"),
        ("{{$x}}", "variables are not supported"),
        ("{{eq .Task.Slot 2}}", "is a string"),
        (r#"{{printf "%d" .Task.Slot}}"#, "is a string"),
        (r#"{{printf "%99999999999999999999s" "a"}}"#, "at most 1000"),
        ("{{and}}", "and needs an argument"),
        (r#"{{secret "t3"}}"#, "no secret t3"),
        (&nested, "levels are nested"),
        (&r#"{{secret "large"}}"#.repeat(5), "expands to more than"),
    ] {
        let error = expand(template).expect_err(template);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_spec_expands_values_but_not_names_and_a_global_slot_is_the_node() {
    let mut spec = ContainerSpec { env: vec!["{{N}}={{.Task.Slot}}".to_owned()], ..ContainerSpec::default() };
    assert_eq!(context(0).expand_spec(&mut spec), Ok(()));
    assert_eq!(spec.env, [format!("{{{{N}}}}={}", NodeId(1))]);
    spec.env = vec![r#"A={{secret "x"}}"#.to_owned()];
    assert!(context(1).expand_spec(&mut spec).is_err_and(|error| error.contains("env A")));
}

#[test]
fn a_check_finds_an_unknown_field_in_any_branch_but_accepts_any_label() {
    assert_eq!(check(br#"{{.Service.Labels.tier}} {{index .Service.Labels "a"}} {{secret .Task.Slot}}"#), Ok(()));
    for template in ["{{.Bogus}}", "{{if true}}{{else}}{{print (.Task.Solt)}}{{end}}", "{{if .Node.ID.X}}{{end}}"] {
        assert!(check(template.as_bytes()).is_err_and(|error| error.message.contains("no field")), "{template}");
    }
}

proptest::proptest! {
    #[test]
    fn no_template_panics(parts in proptest::collection::vec(r#"\{\{|\}\}|-|\(|\)|"|\||\.Task| |if|else|end|printf|%|/\*|é"#, 0..24)) {
        let _ = expand(&parts.concat());
    }
}
