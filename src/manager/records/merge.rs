//! Applies a writer's edit to stored JSON of which the writer has seen only a part.
//!
//! Objects are merged field by field, at any depth. The items of a list have no identity, so an item keeps its unseen fields
//! only while the writer leaves it unchanged. Items that are edited belong in a map.

use serde_json::Value;

use skep_base::types::object::Sensitive;

/// `stored` with the differences between `before` and `after`. `None` if one of them is not JSON.
pub fn merge(stored: &[u8], before: &[u8], after: &[u8]) -> Option<Sensitive> {
    // Nothing was unseen. This also keeps the writer's order of fields.
    if stored == before {
        return Some(Sensitive(after.to_vec()));
    }
    serde_json::to_vec(&merged(parse(stored)?, &parse(before)?, parse(after)?)).ok().map(Sensitive)
}

/// The name of a field that `given` has and `kept` lacks.
pub fn lost_field(given: &[u8], kept: &[u8]) -> Option<String> {
    lost(&parse(given)?, &parse(kept)?).map(str::to_owned)
}

fn merged(stored: Value, before: &Value, after: Value) -> Value {
    match (stored, before, after) {
        (stored, before, after) if *before == after => stored,
        (Value::Object(mut stored), Value::Object(before), Value::Object(after)) => {
            stored.retain(|name, _| after.contains_key(name) || !before.contains_key(name));
            for (name, new) in after.into_iter().filter(|(name, new)| before.get(name) != Some(new)) {
                let value = match stored.remove(&name).zip(before.get(&name)) {
                    Some((old, seen)) => merged(old, seen, new),
                    None => new,
                };
                stored.insert(name, value);
            }
            Value::Object(stored)
        }
        (Value::Array(stored), Value::Array(before), Value::Array(after)) if stored.len() == before.len() => {
            let mut by_view = std::collections::BTreeMap::<String, Vec<Value>>::new();
            for (seen, old) in before.iter().zip(stored).rev() {
                by_view.entry(seen.to_string()).or_default().push(old);
            }
            after.into_iter().map(|new| by_view.get_mut(&new.to_string()).and_then(Vec::pop).unwrap_or(new)).collect()
        }
        (_, _, after) => after,
    }
}

fn lost<'a>(given: &'a Value, kept: &Value) -> Option<&'a str> {
    match (given, kept) {
        (Value::Object(given), Value::Object(kept)) => {
            given.iter().find_map(|(name, value)| kept.get(name).map_or(Some(name.as_str()), |kept| lost(value, kept)))
        }
        (Value::Array(given), Value::Array(kept)) => given.iter().zip(kept).find_map(|(given, kept)| lost(given, kept)),
        _ => None,
    }
}

fn parse(json: &[u8]) -> Option<Value> {
    serde_json::from_slice(json).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_writer_has_not_seen_stays() {
        #[rustfmt::skip]
        let cases = [
            // Stored, before, after, and the result.
            [r#"{"b":1,"a":1}"#,           r#"{"b":1,"a":1}"#,   r#"{"b":2,"a":1}"#,   r#"{"b":2,"a":1}"#],
            [r#"{"a":1,"x":9}"#,           r#"{"a":1}"#,         r#"{"b":2}"#,         r#"{"b":2,"x":9}"#],
            [r#"{"a":1,"k":"key"}"#,       r#"{"a":1,"k":""}"#,  r#"{"a":2,"k":""}"#,  r#"{"a":2,"k":"key"}"#],
            [r#"{"a":1}"#,                 r#"{"a":1,"n":0}"#,   r#"{"a":2,"n":0}"#,   r#"{"a":2}"#],
            [r#"{"m":{"a":1,"x":9}}"#,     r#"{"m":{"a":1}}"#,   r#"{"m":{"a":2}}"#,   r#"{"m":{"a":2,"x":9}}"#],
            [r#"{"m":{"a":1,"x":9}}"#,     r#"{"m":{"a":1}}"#,   r#"{"m":null}"#,      r#"{"m":null}"#],
            [r#"[{"a":1,"x":9},{"a":2}]"#, r#"[{"a":1},{"a":2}]"#, r#"[{"a":3},{"a":1}]"#, r#"[{"a":3},{"a":1,"x":9}]"#],
            [r#"[{"x":8},{"x":9}]"#,       "[{},{}]",            "[{},{},{}]",         r#"[{"x":8},{"x":9},{}]"#],
        ];
        for case in cases {
            let [stored, before, after, result] = case.map(str::as_bytes);
            assert_eq!(merge(stored, before, after).and_then(|json| parse(&json.0)), parse(result), "{case:?}");
        }
    }

    #[test]
    fn a_lost_field_is_found_at_any_depth() {
        let more = br#"{"list":[{"a":1,"x":9}]}"#;
        let less = br#"{"list":[{"a":2}]}"#;
        assert_eq!((lost_field(more, less).as_deref(), lost_field(less, more)), (Some("x"), None));
    }
}
