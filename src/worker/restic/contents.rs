//! Reads the list of a repository's snapshots, and finds the markers that make copies good.
//!
//! A marker is a snapshot with the tag `good`. It contains a single file, which holds a [`GoodCopy`] as JSON. The
//! file's name is the id of the copy's data snapshot. The marker also has a tag `copy=` with the same JSON in base64,
//! so one run of `restic snapshots` is enough to list all copies.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;

use skep_base::sys::order::Order as _;
use skep_base::types::Timestamp;
use skep_base::types::workload::backup::Fault;
use skep_base::types::workload::backup::repository::GoodCopy;

/// The snapshots of one repository, divided into data and markers.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// All snapshots except the markers, oldest first.
    pub data: Vec<Snapshot>,
    /// The markers, ordered by the times of their copies.
    pub markers: Vec<Marker>,
    /// The error if restic could not read some snapshots. `data` and `markers` are then incomplete.
    pub read_fault: Option<Fault>,
}

/// A snapshot, as restic lists it.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub id: String,
    pub time_ms: i64,
    /// The lineage of the swarm that made the snapshot, or `None` if skep has not made it.
    pub lineage: Option<String>,
    /// The snapshot's former id, if a person has changed the snapshot with restic, which gives it a new id.
    ///
    /// After `restic tag` or `restic copy`, this is the snapshot's very first id. After `restic rewrite` or `restic
    /// repair`, it is the id just before that command (restic's `cmd/restic/cmd_tag.go`, `cmd_copy.go` and
    /// `cmd_rewrite.go`).
    pub original: Option<String>,
    /// Whether the snapshot has a tag that skep did not set. Users add one to protect a snapshot from removal.
    pub is_tagged: bool,
}

/// A snapshot that marks a copy as good.
#[derive(Clone, Debug, Default)]
pub struct Marker {
    pub snapshot: Snapshot,
    /// The copy that the marker describes. If the marker's tag `copy=` cannot be read, `copy.snapshot` is taken from
    /// the name of the marker's file. All other fields of `copy` then have their defaults, such as an empty lineage.
    pub copy: GoodCopy,
    /// Whether the tag `copy=` could be read.
    pub is_readable: bool,
}

impl Contents {
    /// Parses the output of `restic snapshots --json`. Returns `None` if it is malformed.
    pub fn parse(json: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct SnapshotJson {
            id: String,
            time: String,
            paths: Option<Vec<String>>,
            tags: Option<Vec<String>>,
            original: Option<String>,
        }

        // Accept `null` in place of an empty list.
        let snapshots: Option<Vec<SnapshotJson>> = serde_json::from_slice(json).ok()?;
        let mut contents = Self::default();
        for SnapshotJson { id, time, paths, tags, original } in snapshots.unwrap_or_default() {
            let tags = tags.unwrap_or_default();
            let tag_value = |prefix: &str| tags.iter().find_map(|tag| tag.strip_prefix(prefix));
            let is_tagged = tags.iter().any(|tag| !is_set_by_skep(tag));
            let lineage = tag_value(LINEAGE).map(str::to_owned);

            // The only file of a marker is named after the id of the data snapshot.
            let file_name = paths.unwrap_or_default().concat().trim_start_matches('/').to_owned();
            // `restic tag --set` removes a marker's tags. Such a marker is recognized by the name of its file.
            let is_stripped_marker = original.is_some() && lineage.is_none() && is_id(&file_name);
            let is_marker = is_stripped_marker || tags.iter().any(|tag| tag == GOOD);
            let snapshot = Snapshot { id, time_ms: time_ms(&time)?, lineage, original, is_tagged };
            if !is_marker {
                contents.data.push(snapshot);
                continue;
            }

            let copy = tag_value(COPY).and_then(decode_copy);
            let is_readable = copy.is_some();
            let copy = copy.unwrap_or(GoodCopy { snapshot: file_name, ..GoodCopy::default() });
            contents.markers.push(Marker { snapshot, copy, is_readable });
        }
        contents.data.order_by_key(|snapshot| snapshot.time_ms);
        contents.markers.order_by_key(|marker| (marker.copy.time, marker.snapshot.time_ms));
        contents.follow_new_ids();
        Some(contents)
    }

    /// Updates the snapshot ids in the markers' copies. A data snapshot gets a new id when a person changes it with
    /// restic, but its marker still has the old id.
    fn follow_new_ids(&mut self) {
        for Marker { copy, .. } in &mut self.markers {
            let mut named_ids = vec![&mut copy.snapshot];
            named_ids.extend(copy.images.as_mut());
            for id in named_ids {
                let still_exists = self.data.iter().any(|snapshot| snapshot.is(id));
                if still_exists {
                    continue;
                }
                if let Some(successor) = self.data.iter().find(|snapshot| snapshot.was(id)) {
                    id.clone_from(&successor.id);
                    copy.has_new_id = true;
                }
            }
        }
    }

    /// Returns the readable markers whose data exists, oldest first.
    pub fn good(&self) -> impl DoubleEndedIterator<Item = &Marker> {
        self.markers.iter().filter(|marker| marker.is_readable && self.has(&marker.copy.snapshot))
    }

    /// Returns the good copies, oldest first.
    pub fn copies(&self) -> Vec<GoodCopy> {
        self.good().map(|marker| marker.copy.clone()).collect()
    }

    /// Returns the value of [`GoodCopy::follows`] for the next copy.
    pub fn newest_time(&self, now: Timestamp) -> Option<Timestamp> {
        let newest =
            self.good().rfind(|marker| !marker.copy.is_ahead(now)).map_or(Timestamp(0), |marker| marker.copy.time);
        self.read_fault.is_none().then_some(newest)
    }

    /// Whether a data snapshot with this id exists.
    pub fn has(&self, id: &str) -> bool {
        self.data.iter().any(|snapshot| snapshot.is(id))
    }
}

impl Snapshot {
    /// Whether `id` is this snapshot's id, or a prefix of it. restic 0.14 reports only the first 8 digits of a new
    /// snapshot's id (restic's changelog of 0.15.0, issue 2724).
    pub fn is(&self, id: &str) -> bool {
        is_id(id) && self.id.starts_with(id)
    }

    /// Whether `id` is this snapshot's former id, or a prefix of it.
    fn was(&self, id: &str) -> bool {
        is_id(id) && self.original.as_ref().is_some_and(|original| original.starts_with(id))
    }
}

impl Marker {
    /// Returns the ids of the copy's data snapshots: the main snapshot, and the snapshot with pushed images if there is
    /// one.
    pub fn named(&self) -> impl Iterator<Item = &str> {
        [self.copy.snapshot.as_str()].into_iter().chain(self.copy.images.as_deref())
    }
}

/// Whether the text is a full or shortened id of restic.
pub fn is_id(text: &str) -> bool {
    (8..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_set_by_skep(tag: &str) -> bool {
    tag == GOOD || tag.starts_with(LINEAGE) || tag.starts_with(COPY)
}

pub fn lineage_tag(lineage: &str) -> String {
    format!("{LINEAGE}{lineage}")
}

/// Returns the tags that a marker has in addition to the tag of its lineage.
pub fn marker_tags(copy: &GoodCopy) -> [String; 2] {
    [GOOD.to_owned(), format!("{COPY}{}", URL_SAFE_NO_PAD.encode(serde_json::json!(copy).to_string()))]
}

/// Decodes the value of a marker's tag `copy=`.
fn decode_copy(tag: &str) -> Option<GoodCopy> {
    let json = URL_SAFE_NO_PAD.decode(tag).ok()?;
    serde_json::from_slice(&json).ok()
}

/// Parses a time as restic writes it in JSON, and returns the milliseconds since 1970.
pub fn time_ms(text: &str) -> Option<i64> {
    text.parse().ok().map(jiff::Timestamp::as_millisecond)
}

const GOOD: &str = "good";
const LINEAGE: &str = "lineage=";
const COPY: &str = "copy=";
