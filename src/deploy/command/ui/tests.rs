use std::io;

use serde_json::json;

use super::*;

/// Has an escape sequence, a carriage return, a C1 control, two bidi controls, a line separator, a tab and a line break.
const HOSTILE: &str = "a\x1b[2J\r\u{9b}\u{202e}\u{2066}\u{2028}\t\nü";
const CLEANED: &str = "a\u{fffd}[2J\u{fffd}\u{fffd}\u{fffd}\u{fffd}\u{fffd}\u{fffd}\u{fffd}ü";
const ESCAPED: &str = r#""a\u001b[2J\r\u009b\u202e\u2066\u2028\t\nü""#;

/// Returns what `command` writes to standard output and to standard error.
fn check(form: Form, command: impl FnOnce(&Ui)) -> (String, String) {
    let (stdout, stdout_writer) = io::pipe().unwrap();
    let (stderr, stderr_writer) = io::pipe().unwrap();
    command(&Ui::with_streams(form, Box::new(stdout_writer), Box::new(stderr_writer)));
    (io::read_to_string(stdout).unwrap(), io::read_to_string(stderr).unwrap())
}

#[test]
fn a_table_aligns_wide_characters_by_their_width_on_a_terminal() {
    let rows = [
        json!({ "name": "東京都", "note": "🚀", "n": null }),
        json!({ "name": "e\u{301}", "note": "", "n": 7 }),
        json!({ "name": "abc", "note": true, "n": "x " }),
    ];
    let table = Text::table(&[("NAME", "name"), ("NOTE", "note"), ("N", "n")], &rows);
    assert_eq!(table, "NAME    NOTE  N\n東京都  🚀    -\ne\u{301}       -     7\nabc     yes   x\n");
}

#[test]
fn a_table_of_one_column_or_without_rows_has_whole_lines() {
    assert_eq!(Text::table(&[("K", "k")], &[json!({ "k": "a" }), json!({})]), "K\na\n-\n");
    assert_eq!(Text::table(&[("", "k"), ("N", "n")], &[]), "  N\n");
}

#[test]
fn a_tree_leaves_out_what_is_empty() {
    let value = json!({"id": "x", "spec": {"annotations": {"name": "", "labels": {"gpu": ""}}, "indices": {}, "data": "one\n\ttwo\n", "list": [{"k": 1}, 2], "none": {"none": ""}}, "none": null});
    let expected = "id: x\nspec:\n  annotations:\n    labels:\n      gpu:\n  data:\n    one\n    \ttwo\n  list:\n    -\n      k: 1\n    - 2\n";
    assert_eq!(Text::tree(&value), expected);
}

fn say_everything(ui: &Ui) {
    let value = json!({ "k": HOSTILE });
    ui.report(&value, HOSTILE).unwrap();
    ui.rows(&[("K", "k"), ("L", "k")], std::slice::from_ref(&value)).unwrap();
    ui.stream(|| value.clone(), || HOSTILE).unwrap();
    ui.note(HOSTILE);
    ui.hint(HOSTILE);
    ui.warn(HOSTILE);
    ui.notify(&value, HOSTILE);
    let failure = ui.confirm_from(HOSTILE.into(), &mut io::empty()).unwrap_err();
    ui.error(&failure.with_hint(HOSTILE).while_attempting(|| HOSTILE.to_owned()).into());
}

#[test]
fn a_users_text_stays_on_its_line_and_cannot_act_on_a_terminal() {
    let (stdout, stderr) = check(Form::Text, say_everything);
    assert_eq!(stdout.replace(CLEANED, "@"), "@\nK              L\n@  @\n@\n");
    let expected = "@\nhint: @\nskep: warning: @\n@\n@\nType `yes` to continue:\n\
                    skep: @: the answer was not `yes`; nothing was changed\nhint: @\n";
    assert_eq!(stderr.replace(CLEANED, "@"), expected);
}

#[test]
fn json_has_a_users_text_escaped_and_no_line_for_people() {
    let (stdout, stderr) = check(Form::Json, say_everything);
    assert_eq!(stdout.replace(ESCAPED, "@"), "{\n  \"k\": @\n}\n[\n  {\n    \"k\": @\n  }\n]\n{\"k\":@}\n");
    let error = r#"{"code":"FailedPrecondition","hint":"@","message":"@: this cannot be undone; nothing was changed"}"#;
    let expected = [r#"{"warning":"@"}"#, r#"{"k":"@"}"#, error];
    assert_eq!(stderr.replace(ESCAPED.trim_matches('"'), "@").lines().collect::<Vec<_>>(), expected);
}

#[test]
fn a_block_keeps_only_line_breaks_and_tabs_and_raw_data_keeps_everything() {
    assert_eq!(Text::block("a\x1b\r\n\tb"), "a\u{fffd}\u{fffd}\n\tb\n");
    let (stdout, _) = check(Form::Text, |ui| assert!(ui.bytes(HOSTILE.as_bytes()).is_ok()));
    assert_eq!(stdout, HOSTILE);
}

#[test]
fn only_yes_is_yes_and_only_after_the_announcement() {
    for (answer, is_yes) in [
        ("yes\n", true),
        ("yes", true),
        (" yes \n", true),
        ("", false),
        ("\n", false),
        ("y\n", false),
        ("yes please\n", false),
        ("no\nyes\n", false),
    ] {
        let (_, asked) = check(Form::Text, |ui| {
            ui.prepare_announcement(json!({}), "changing swarm");
            assert_eq!(ui.confirm_from("?".into(), &mut answer.as_bytes()).is_ok(), is_yes, "{answer:?}");
            ui.announce();
        });
        assert_eq!(asked, "changing swarm\n?\nType `yes` to continue:\n");
        let (_, asked) = check(Form::Json, |ui| {
            assert!(ui.confirm_from("?".into(), &mut answer.as_bytes()).is_err() && ui.confirm("?", true).is_ok());
        });
        assert_eq!(asked, "");
    }
}

#[test]
fn a_reader_that_left_is_no_failure_and_a_full_disk_is() {
    struct Failing(io::ErrorKind);
    impl Write for Failing {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let failing = |kind| Ui::with_streams(Form::Text, Box::new(Failing(kind)), Box::new(io::sink()));
    let closed = failing(io::ErrorKind::BrokenPipe);
    assert!(closed.print("text").is_ok() && matches!(closed.flush(), Ok(Written::Closed)));
    assert!(failing(io::ErrorKind::StorageFull).print("text").is_err());
}
