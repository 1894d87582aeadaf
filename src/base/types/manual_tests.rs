//! Keeps the manual's tables of states, kinds and causes equal to the enums whose serialized names they list.

use std::collections::BTreeSet;

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};

use super::alert::AlertKind;
use super::finding::{Cause, Impact, SiteState};
use super::workload::https::status;

#[test]
fn the_manual_lists_every_state_of_a_route() {
    check::<status::Cause>("https.md", "### States of a route", &["unknown"]);
}

#[test]
fn the_manual_lists_every_cause_kind_and_impact_of_a_finding() {
    check::<Cause>("monitoring.md", "## Causes", &["other"]);
    check::<AlertKind>("monitoring.md", "## Kinds of alerts", &["other"]);
    check::<Impact>("monitoring.md", "## Impacts", &[]);
}

#[test]
fn the_manual_lists_every_state_of_a_site() {
    check::<SiteState>("monitoring.md", "## Sites", &[]);
}

/// Asserts that the first column of the table below `heading` has the serialized names of `T`, apart from `unlisted`.
fn check<T: DeserializeOwned>(page: &str, heading: &str, unlisted: &[&str]) {
    let path = format!("{}/../../docs/reference/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    let section = text.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('#'));
    let mut listed: BTreeSet<&str> = unlisted.iter().copied().collect();
    for line in section {
        if let Some(row) = line.strip_prefix('|') {
            let (first_cell, _) = row.split_once('|').unwrap();
            listed.extend(first_cell.split('`').skip(1).step_by(2));
        }
    }
    let mut variants = BTreeSet::new();
    assert!(T::deserialize(VariantNames(&mut variants)).is_err());
    let differing: Vec<_> = listed.symmetric_difference(&variants).collect();
    assert!(differing.is_empty(), "{page}, {heading}: only the page or only the code has {differing:?}");
}

/// A deserializer that records the names that an enum offers to serde, and then fails.
struct VariantNames<'a>(&'a mut BTreeSet<&'static str>);

impl<'de> Deserializer<'de> for VariantNames<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Error> {
        Err(Error::custom("the type is no enum"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        _visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.extend(variants.iter().copied());
        Err(Error::custom("only the names were wanted"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
