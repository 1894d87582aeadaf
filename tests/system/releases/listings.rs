//! What a release has listed of its own data, and the comparison with what this build lists.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::frame::Host;

/// Which values must be the same. `listings.txt` has the exceptions of each.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Nothing has been written since the recording.
    Stored,
    /// A leader has been at work, so only what users have stored is the same.
    Lasting,
}

/// Saves the manager's answer to each command.
pub fn record(manager: &Host, commands: &str, file: &Path) {
    let listings: Listings = commands.lines().map(|command| (command.to_owned(), list(manager, command))).collect();
    fs::write(file, serde_json::to_vec_pretty(&listings).unwrap()).unwrap();
}

/// Checks that the manager lists every recorded value. It may list further fields.
#[track_caller]
pub fn compare(manager: &Host, file: &Path, scope: Scope) {
    let recorded: Listings = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    let table = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/releases/listings.txt")).unwrap();
    let mut differences = Vec::new();
    for (command, expected) in &recorded {
        if let Some(ignored) = ignored_fields(&table, command, scope) {
            find_differences(command, expected, &list(manager, command), &ignored, &mut differences);
        }
    }
    assert!(differences.is_empty(), "{} lists other values:\n{}", manager.name, differences.join("\n"));
}

/// The answer to each command, as an array of its JSON documents.
type Listings = BTreeMap<String, Value>;

fn list(manager: &Host, command: &str) -> Value {
    let ended = manager.skep(&format!("--json --stale {command}"));
    // Exit code 4 comes with a whole listing that names a problem, such as a certificate that has expired since.
    assert!(matches!(ended.code, Some(0 | 4)), "{ended:?}");
    let output = ended.stdout;
    let documents: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(&output).into_iter().collect();
    let mut documents = documents.unwrap();
    // `skep events` also reports the managers that it cannot reach.
    documents.retain(|document| document.get("gap").is_none());
    Value::Array(documents)
}

/// Returns the fields of the command's answer that are not compared, or `None` if the whole answer is not.
fn ignored_fields<'a>(table: &'a str, command: &str, scope: Scope) -> Option<Vec<&'a str>> {
    for row in table.lines().filter(|row| !row.starts_with('#')) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [start, not_stored, changed] = cells[..] else { panic!("this row lacks a column: {row}") };
        if !command.starts_with(start) {
            continue;
        }
        let mut fields: Vec<&str> = not_stored.split_whitespace().collect();
        if scope == Scope::Lasting {
            fields.extend(changed.split_whitespace());
        }
        return (!fields.contains(&"*")).then_some(fields);
    }
    Some(Vec::new())
}

fn find_differences(place: &str, recorded: &Value, listed: &Value, ignored: &[&str], differences: &mut Vec<String>) {
    match (recorded, listed) {
        (Value::Object(recorded), Value::Object(listed)) => {
            for (field, value) in recorded.iter().filter(|(field, _)| !ignored.contains(&field.as_str())) {
                let place = format!("{place}.{field}");
                match listed.get(field) {
                    Some(listed) => find_differences(&place, value, listed, ignored, differences),
                    None => differences.push(format!("{place}: {value} is missing")),
                }
            }
        }
        (Value::Array(recorded), Value::Array(listed)) if recorded.len() == listed.len() => {
            for (index, (recorded, listed)) in recorded.iter().zip(listed).enumerate() {
                find_differences(&format!("{place}[{index}]"), recorded, listed, ignored, differences);
            }
        }
        _ if recorded == listed => {}
        _ => differences.push(format!("{place}: {recorded} has become {listed}")),
    }
}
