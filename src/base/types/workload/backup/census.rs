//! Counts the rows of a database around its backup, and compares a trial's copy with that.
//!
//! The original keeps changing, and no count is from the very moment of the backup. So it is counted before and after,
//! and a copy must have only what the counts agree on.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::sys::order::Order as _;

/// A count stops at this many rows of a table, which bounds its load on the database.
pub const ROW_LIMIT: u64 = 100_000;

/// The rows of each table of each database, at one time. Redis has no tables, so its keys are under the empty name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Count(BTreeMap<String, BTreeMap<String, u64>>);

/// What a backup must contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Census {
    pub totals: Totals,
    /// The databases by name. Beyond [`NAMES_BYTES`] of names, the smallest tables are only in `totals`.
    pub databases: BTreeMap<String, Expected>,
}

/// What a backup must contain of one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Expected {
    pub tables: BTreeSet<String>,
    /// The rows of the tables whose size is nearly the same in all counts. Any other table may be a queue, which was
    /// empty at the moment of the backup.
    pub steady_rows: u64,
}

/// The size of a count, for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Totals {
    pub tables: u64,
    /// The rows, or the keys if there are no tables.
    pub rows: u64,
    /// Whether a table has reached [`ROW_LIMIT`], so that there may be more rows.
    pub is_capped: bool,
}

impl Count {
    /// Parses lines of the form `DATABASE:TABLE:ROWS`. The names are in hexadecimal, so they may hold any text.
    pub fn parse(output: &[u8]) -> Result<Self, String> {
        let mut count = Self::default();
        for line in String::from_utf8_lossy(output).lines() {
            let (database, table, rows) = parse_line(line).ok_or_else(|| format!("it has printed {line:.80?}"))?;
            count.0.entry(database).or_default().insert(table, rows);
        }
        Ok(count)
    }

    pub fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        for (table, rows) in self.0.values().flatten() {
            totals.add(table, *rows);
        }
        totals
    }

    fn rows(&self, database: &str, table: &str) -> Option<u64> {
        self.0.get(database)?.get(table).copied()
    }
}

impl Census {
    /// Returns what the counts from `before` and `after` a backup agree on.
    ///
    /// A queue may have the same length in both by chance, so a table is steady only if the `later` counts agree too.
    pub fn of(before: &Count, after: &Count, later: &[Count]) -> Self {
        let mut common = Vec::new();
        for (database, tables) in &before.0 {
            for (table, &first) in tables {
                let Some(second) = after.rows(database, table) else { continue };
                let rows = first.min(second);
                let later_rows = later.iter().filter_map(|count| count.rows(database, table));
                let is_steady = later_rows.chain([first, second]).all(|other| other.abs_diff(rows) <= rows / 10);
                common.push((database, table, rows, is_steady));
            }
        }
        common.order_by_key(|(_, _, rows, _)| std::cmp::Reverse(*rows));

        let mut census = Self::default();
        let mut names_bytes = 0;
        for (database, table, rows, is_steady) in common {
            census.totals.add(table, rows);
            if !census.databases.contains_key(database) {
                names_bytes += encoded_bytes(database) + ENTRY_BYTES;
                if names_bytes > NAMES_BYTES {
                    continue;
                }
            }
            let expected = census.databases.entry(database.clone()).or_default();
            if is_steady {
                expected.steady_rows = expected.steady_rows.saturating_add(rows);
            }
            names_bytes += encoded_bytes(table);
            if !table.is_empty() && names_bytes <= NAMES_BYTES {
                expected.tables.insert(table.clone());
            }
        }
        census
    }

    /// Returns what a single count promises. It cannot tell a queue from a steady table, so that is only the tables.
    pub fn of_one(count: &Count) -> Self {
        let mut census = Self::of(count, count, &[]);
        for expected in census.databases.values_mut() {
            expected.steady_rows = 0;
        }
        census
    }

    /// Returns what a copy with the count `found` lacks, as the object of a sentence, or `None` if it lacks nothing.
    pub fn lack(&self, found: &Count) -> Option<String> {
        for (database, expected) in &self.databases {
            let mut missing = expected.tables.iter().filter(|table| found.rows(database, table).is_none());
            if let Some(table) = missing.next() {
                let others = match missing.count() {
                    0 => String::new(),
                    count => format!(", and {count} more"),
                };
                return Some(format!("the table {table:?} of the database {database:?}{others}"));
            }
            let tables = found.0.get(database).into_iter().flatten();
            let rows = tables.fold(0, |sum: u64, (_, rows)| sum.saturating_add(*rows));
            if expected.lacks_rows(rows) {
                let unit = self.totals.unit();
                let rows = grouped(rows);
                let expected_rows = grouped(expected.steady_rows);
                return Some(format!("most {unit}s of the database {database:?}: it has {rows} of {expected_rows}"));
            }
        }
        None
    }

    /// Whether most of the steady rows of a database are new since an `earlier` backup.
    pub fn has_gained_rows_since(&self, earlier: &Self) -> bool {
        let steady_rows = |database: &String| earlier.databases.get(database).map_or(0, |it| it.steady_rows);
        self.databases.iter().any(|(database, expected)| expected.lacks_rows(steady_rows(database)))
    }

    /// Whether a database has lost most of the steady rows that it had in an `earlier` backup.
    pub fn has_lost_rows_of(&self, earlier: &Self) -> bool {
        earlier.databases.iter().any(|(database, expected)| {
            // A table that is busy now still has its rows, but only the totals have them. So every row that is not
            // known to be in another database counts for this one.
            let others = self.databases.iter().filter(|(other, _)| *other != database);
            expected.lacks_rows(others.fold(self.totals.rows, |rows, (_, it)| rows.saturating_sub(it.steady_rows)))
        })
    }
}

impl Expected {
    /// Whether a database with so many rows has lost most of the steady ones.
    const fn lacks_rows(&self, rows: u64) -> bool {
        self.steady_rows >= LEAST_JUDGED_ROWS && rows < self.steady_rows.div_ceil(2)
    }
}

impl Totals {
    fn add(&mut self, table: &str, rows: u64) {
        self.rows = self.rows.saturating_add(rows);
        if !table.is_empty() {
            self.tables += 1;
            self.is_capped |= rows >= ROW_LIMIT;
        }
    }

    const fn unit(self) -> &'static str {
        if self.tables == 0 { "key" } else { "row" }
    }
}

/// Writes `14 tables, 50,001 rows` or `51 keys`. A plus says that there may be more.
impl fmt::Display for Totals {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = |count: u64| if count == 1 { "" } else { "s" };
        if self.tables == 0 && self.rows == 0 {
            return formatter.write_str("no lasting data");
        }
        if self.tables > 0 {
            write!(formatter, "{} table{}, ", grouped(self.tables), plural(self.tables))?;
        }
        let more = if self.is_capped { "+" } else { "" };
        write!(formatter, "{}{more} {}{}", grouped(self.rows), self.unit(), plural(self.rows))
    }
}

fn parse_line(line: &str) -> Option<(String, String, u64)> {
    let (database, rest) = line.split_once(':')?;
    let (table, rows) = rest.split_once(':')?;
    Some((from_hex(database)?, from_hex(table)?, rows.parse().ok()?))
}

fn from_hex(digits: &str) -> Option<String> {
    let mut bytes = Vec::new();
    for start in (0..digits.len()).step_by(2) {
        bytes.push(u8::from_str_radix(digits.get(start..start + 2)?, 16).ok()?);
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the length of a name in a list of JSON.
fn encoded_bytes(name: &str) -> usize {
    serde_json::json!(name).to_string().len() + 1
}

/// Writes a number with a comma between its thousands.
fn grouped(number: u64) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1000), number % 1000) }
}

/// A census must fit into one tag of restic, and into the record of its volume's backups.
const NAMES_BYTES: usize = 12 << 10;
/// The JSON of an [`Expected`] without tables is shorter than this.
const ENTRY_BYTES: usize = 48;
/// Fewer rows prove nothing. A short queue may well have the same length twice, and be empty in between.
const LEAST_JUDGED_ROWS: u64 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn count(tables: &[(&str, &str, u64)]) -> Count {
        let hex = |name: &str| name.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
        let lines = tables.iter().map(|(database, table, rows)| format!("{}:{}:{rows}\n", hex(database), hex(table)));
        Count::parse(lines.collect::<String>().as_bytes()).unwrap()
    }

    #[test]
    fn a_copy_needs_the_tables_of_both_counts_and_half_of_their_steady_rows() {
        let sizes = [None, Some(0), Some(9), Some(49), Some(50), Some(100), Some(110), Some(1000)];
        let with =
            |rows: Option<u64>| count(&rows.map(|rows| ("shop", "orders", rows)).into_iter().collect::<Vec<_>>());
        for before in sizes {
            for after in sizes {
                for found in sizes {
                    let is_sound = match (before, after, found) {
                        (None, _, _) | (_, None, _) => true,
                        (_, _, None) => false,
                        (Some(49 | 50), Some(49 | 50), Some(found)) => found >= 25,
                        (Some(100), Some(100 | 110), Some(found)) | (Some(110), Some(100), Some(found)) => found >= 50,
                        (Some(110), Some(110), Some(found)) => found >= 55,
                        (Some(1000), Some(1000), Some(found)) => found >= 500,
                        _ => true,
                    };
                    let lack = Census::of(&with(before), &with(after), &[]).lack(&with(found));
                    assert_eq!(lack.is_none(), is_sound, "{before:?} {after:?} {found:?}: {lack:?}");
                }
            }
        }
    }

    #[test]
    fn a_later_count_shows_that_a_table_with_the_same_length_twice_is_a_queue() {
        let with_queue = |rows: u64| count(&[("shop", "users", 200), ("shop", "queue", rows)]);
        let census = |later: [u64; 3]| Census::of(&with_queue(1154), &with_queue(1200), &later.map(with_queue));
        for later in [[0, 1154, 1154], [1154, 1154, 341], [1154, 1900, 1154]] {
            assert_eq!(census(later).lack(&with_queue(0)), None, "{later:?}");
            assert_eq!(census(later).totals.rows, 1354);
            assert!(census(later).lack(&count(&[("shop", "users", 1), ("shop", "queue", 0)])).is_some());
        }
        // A table that grows slowly is still judged.
        let lack = census([1210, 1220, 1230]).lack(&with_queue(341));
        assert_eq!(lack.unwrap(), r#"most rows of the database "shop": it has 541 of 1,354"#);
    }

    #[test]
    fn a_later_count_that_passes_over_a_locked_table_changes_nothing() {
        let whole = count(&[("shop", "users", 200)]);
        assert_eq!(Census::of(&whole, &whole, &[count(&[])]), Census::of(&whole, &whole, &[]));
    }

    #[test]
    fn each_database_is_judged_alone_and_its_names_stay_text() {
        let original = count(&[("a:\n", "t\u{1b}", 0), ("logs", "lines", 90_000), ("shop", "users", 50_001)]);
        let census = Census::of(&original, &original, &[]);
        assert_eq!(census.totals.to_string(), "3 tables, 140,001 rows");
        let lack = |found: &[(&str, &str, u64)]| census.lack(&count(found)).unwrap();
        assert_eq!(lack(&[]), r#"the table "t\u{1b}" of the database "a:\n""#);
        let seeded = [("a:\n", "t\u{1b}", 0), ("logs", "lines", 90_000), ("shop", "users", 1)];
        assert_eq!(lack(&seeded), r#"most rows of the database "shop": it has 1 of 50,001"#);
    }

    #[test]
    fn a_large_database_does_not_hide_the_loss_of_a_small_one() {
        let census = |tables: &[(&str, &str, u64)]| Census::of(&count(tables), &count(tables), &[]);
        let earlier = census(&[("logs", "lines", 90_000), ("shop", "users", 500)]);
        assert!(census(&[("logs", "lines", 90_000)]).has_lost_rows_of(&earlier));
        assert!(!census(&[("logs", "lines", 90_000), ("shop", "renamed", 500)]).has_lost_rows_of(&earlier));
    }

    #[test]
    fn a_single_count_promises_its_tables_and_no_rows() {
        let census = Census::of_one(&count(&[("shop", "queue", 5000)]));
        assert_eq!(census.lack(&count(&[("shop", "queue", 0)])), None);
        assert!(census.lack(&count(&[])).is_some());
    }

    #[test]
    fn totals_name_keys_and_say_where_the_count_has_stopped() {
        assert_eq!(count(&[("0", "", 51), ("1", "", ROW_LIMIT)]).totals().to_string(), "100,051 keys");
        assert_eq!(count(&[("a", "t", ROW_LIMIT)]).totals().to_string(), "1 table, 100,000+ rows");
        assert_eq!(count(&[]).totals().to_string(), "no lasting data");
        for output in ["ERROR", "61:6:1", "61:62:-1", "é1:62:1"] {
            assert!(Count::parse(output.as_bytes()).is_err(), "{output}");
        }
    }

    #[test]
    fn the_census_of_very_many_tables_is_small_and_names_the_largest() {
        let names: Vec<String> = (0..5000).map(|number| format!("name\"{number}")).collect();
        for is_one_database in [true, false] {
            let tables =
                names.iter().zip(0..).map(|(name, rows)| (if is_one_database { "a" } else { name }, &**name, rows));
            let original = count(&tables.collect::<Vec<_>>());
            let census = Census::of(&original, &original, &[]);
            assert!(serde_json::json!(census).to_string().len() < NAMES_BYTES + 200);
            assert_eq!(census.totals, original.totals());
            assert!(census.databases.values().any(|expected| expected.tables.contains(&names[4999])));
            assert_eq!(census.lack(&original), None);
        }
    }
}
