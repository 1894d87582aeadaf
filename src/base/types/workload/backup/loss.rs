//! Detects that a volume has lost its data, so that the last copy from before the loss is kept and offered to the user.
//!
//! A database writes files into a fresh volume at once, so skep cannot detect a loss by looking for an empty volume.
//! Instead, each backup is compared with the one before it. It follows a loss if the volume was created again, has
//! lost most of its rows, has shrunk by more than half or has gone back in time. Size says little about content, so a
//! shrink always keeps the earlier copy, but is often [harmless](Loss::is_harmless).

use serde::{Deserialize, Serialize};

use super::Method;
use super::order::Volume;
use super::repository::GoodCopy;
use crate::types::size::binary_size;
use crate::types::workload::volumes::loss::{LossKind, UnconfirmedLoss};
use crate::types::workload::volumes::paths::quoted;
use crate::types::{NodeId, Timestamp};

/// How long the last copy that was made before a loss of data is kept, even if the retention policy would remove it.
pub const KEPT_MS: u64 = 30 * 86_400_000;

/// Says whether a volume still holds the data of its last backup, apart from normal writes, as far as the leader knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Continuity {
    #[default]
    Continues,
    /// The volume has started empty again: it was deleted or released, or a recovery did not restore it.
    BegunAnew,
    /// The leader knows of no backup of this data. That happens after `skep backup enable`, and after a restore.
    #[serde(other)]
    Unknown,
}

/// A loss of data, described by the last copy that was made before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Loss {
    pub kind: LossKind,
    /// The time of the last copy before the loss. It identifies that copy, because restic may change a snapshot's id.
    pub saved_at: Timestamp,
    /// The size of the last copy before the loss.
    pub size_bytes: u64,
    /// The time of the first copy after the loss.
    pub noticed_at: Timestamp,
    /// The generation that the volume's claim had when the data was lost. If the claim now has another generation, a
    /// person has since replaced or moved the data.
    pub generation: u64,
    /// Whether the loss is a shrink that needs no notice: the volume was small, the counts explain it, or a person
    /// has accepted that it shrinks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_harmless: bool,
}

/// The number that a node has given to a copy. The node keeps its last number on its disk, so a disk that returns to a
/// snapshot does not know the numbers of the later copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Serial {
    pub node: NodeId,
    /// The generation of the volume's claim.
    pub generation: u64,
    pub number: u64,
}

impl Serial {
    /// Whether a node whose last serial is `self` has forgotten that it has made the copy with the serial `saved`. That
    /// does not matter if the data was replaced since.
    pub fn is_behind(&self, saved: &Self) -> bool {
        self.node == saved.node && self.generation <= saved.generation && self.number < saved.number
    }
}

impl Continuity {
    pub fn continues(&self) -> bool {
        *self == Self::Continues
    }
}

impl Loss {
    /// Whether the loss was noticed less than [`KEPT_MS`] ago. For that long, the last copy before the loss is kept.
    pub fn is_recent(&self, now: Timestamp) -> bool {
        now.0 < self.noticed_at.0.saturating_add(KEPT_MS)
    }

    /// Returns a sentence about the loss, with the command that restores the copy from before it.
    pub fn describe(&self, name: &str) -> String {
        // The first 19 characters of a timestamp end with the seconds, and the first 10 are the date.
        let copy_time = format!("{:.19}Z", self.saved_at.to_string());
        let kept_until = Timestamp(self.noticed_at.0.saturating_add(KEPT_MS));
        let kept_until_date = format!("{:.10}", kept_until.to_string());
        format!(
            "{name} {}; `skep volume restore {} --at {copy_time}` brings back the last backup from before ({}), which \
             stays until {kept_until_date}",
            if self.is_harmless { "has shrunk" } else { self.kind.text() },
            quoted(name),
            binary_size(self.size_bytes),
        )
    }
}

impl GoodCopy {
    /// Notes in this new copy of `volume` whether data was lost since the copy `previous`.
    pub fn note_loss(&mut self, previous: &Self, volume: &Volume, has_gone_back: bool) {
        // A recipe dumps all databases. A user's own command may dump the wrong one, whatever the counts have found.
        let is_own_dump = self.method == Method::Dump && volume.recipe.as_ref().is_none_or(|it| it.has_own_dump);
        let is_first_tiny_dump = previous.method != Method::Dump && self.is_tiny_dump_of(previous.size_bytes);
        let (kind, is_harmless) = if previous.is_empty {
            (None, false)
        } else if volume.continuity == Continuity::BegunAnew {
            (Some(LossKind::Shrunk), false)
        } else if has_gone_back {
            (Some(LossKind::WentBack), false)
        } else if self.is_empty {
            // The dump of a database may have passed to a volume inside this one, which then has only its mount point.
            let has_passed_dump_on =
                previous.method == Method::Dump && self.method != Method::Dump && volume.recipe.is_none();
            (Some(LossKind::Emptied), volume.may_shrink || has_passed_dump_on)
        } else if is_first_tiny_dump && is_own_dump {
            (Some(LossKind::TinyDump), false)
        } else if self.has_lost_rows_of(previous) {
            (Some(LossKind::Shrunk), volume.may_shrink)
        } else {
            let is_explained = !is_own_dump && self.counts_explain_shrink_from(previous);
            let is_harmless = volume.may_shrink || previous.size_bytes < NOTICED_BYTES || is_explained;
            (self.has_shrunk_from(previous).then_some(LossKind::Shrunk), is_harmless)
        };
        self.may_follow_loss = kind.is_some() || is_first_tiny_dump || volume.continuity == Continuity::Unknown;

        self.confirmations_due = self.confirmations_due_after(previous);

        self.loss = previous.loss_to_pass_on(self.time, volume.generation);
        let Some(kind) = kind else { return };

        // If a volume shrinks twice, the graver loss is reported. A second mistake may lose only a fresh database, and
        // must not hide the first mistake.
        let new_loss = Loss {
            kind,
            saved_at: previous.time,
            size_bytes: previous.size_bytes,
            noticed_at: self.time,
            generation: volume.generation,
            is_harmless,
        };
        let gravity = |loss: &Loss| (!loss.is_harmless, loss.size_bytes);
        let is_old_loss_graver =
            self.loss.is_some_and(|old| old.kind.is_of_size() && gravity(&old) > gravity(&new_loss));
        if !kind.is_of_size() || !is_old_loss_graver {
            self.loss = Some(new_loss);
        }
    }

    /// Returns the loss that this copy reports, unless it is harmless, or was noticed by the time `known_until`.
    pub fn loss_after(&self, known_until: Timestamp) -> Option<UnconfirmedLoss> {
        let loss = self.loss.filter(|loss| !loss.is_harmless && loss.noticed_at > known_until)?;
        Some(UnconfirmedLoss { kind: loss.kind, noticed_at: loss.noticed_at, saved_at: Some(loss.saved_at) })
    }

    /// Whether most rows have gone that were not a queue's. Nobody drops the table of a queue in order to drain it.
    fn has_lost_rows_of(&self, previous: &Self) -> bool {
        let Some((now, before)) = self.census.as_ref().zip(previous.census.as_ref()) else { return false };
        let is_no_queue = previous.confirmations_due.is_none() || now.totals.tables < before.totals.tables;
        is_no_queue && now.has_lost_rows_of(before)
    }

    /// Returns the value of `confirmations_due`. A queue may have a backlog for a while, or by chance the same length in
    /// both counts of one backup. So rows that have just appeared must last through some more backups.
    fn confirmations_due_after(&self, previous: &Self) -> Option<u8> {
        let now = self.census.as_ref()?;
        if previous.census.as_ref().is_none_or(|before| now.has_gained_rows_since(before)) {
            return Some(CONFIRMATIONS);
        }
        previous.confirmations_due.filter(|due| *due > 1).map(|due| due - 1)
    }

    /// Whether the counts show that only a queue, a log or free space has gone. A count that has stopped at its limit
    /// cannot tell. The single count of the method `stop` knows no steady rows, so there half of all rows must remain.
    fn counts_explain_shrink_from(&self, previous: &Self) -> bool {
        let Some((now, before)) = self.census.as_ref().zip(previous.census.as_ref()) else { return false };
        let has_rows = match previous.method {
            Method::Stop => now.totals.rows >= before.totals.rows.div_ceil(2),
            _ => !now.has_lost_rows_of(before),
        };
        has_rows && !before.totals.is_capped
    }

    fn is_tiny_dump_of(&self, files_bytes: u64) -> bool {
        self.method == Method::Dump && self.size_bytes < files_bytes / TINY_DUMP_RATIO
    }

    /// Returns this copy's loss if the next copy should report it too. That is so while the loss is recent, and the
    /// claim's `generation` shows that nobody has replaced the data since.
    fn loss_to_pass_on(&self, now: Timestamp, generation: u64) -> Option<Loss> {
        let loss = self.loss?;
        if loss.is_recent(now) && loss.generation == generation { Some(loss) } else { None }
    }

    /// Whether this copy has less than half the size of `previous`. A dump is much smaller than the files of its
    /// database, so a dump is compared only with another dump.
    pub fn has_shrunk_from(&self, previous: &Self) -> bool {
        let is_dump = |copy: &Self| copy.method == Method::Dump;
        is_dump(self) == is_dump(previous) && self.size_bytes < previous.size_bytes.div_ceil(2)
    }
}

/// A dump is tiny if the files are this many times as large. Indexes and logs seldom explain such a factor.
const TINY_DUMP_RATIO: u64 = 100;
/// New rows count as lasting once this many further backups have found them.
const CONFIRMATIONS: u8 = 2;
/// The shrink of a smaller volume is harmless.
const NOTICED_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::Continuity::{BegunAnew, Continues, Unknown};
    use super::*;
    use crate::types::workload::backup::census::{Census, Count};
    use crate::types::workload::backup::database::RecipeOrder;

    /// Simulates a first copy of 100 bytes, followed by `copies`. Each tuple has a copy's day, size, continuity and
    /// generation. Returns the size of the loss that the last copy reports.
    fn check(copies: &[(u64, u64, Continuity, u64)]) -> Option<u64> {
        let mut last = GoodCopy { size_bytes: 100, ..GoodCopy::default() };
        for &(day, size_bytes, continuity, generation) in copies {
            let mut copy = GoodCopy { time: Timestamp(day * 86_400_000), size_bytes, ..GoodCopy::default() };
            copy.note_loss(&last, &Volume { continuity, generation, ..Volume::default() }, false);
            last = copy;
        }
        last.loss.map(|loss| loss.size_bytes)
    }

    #[test]
    fn a_new_beginning_and_a_fall_by_more_than_half_are_losses() {
        assert_eq!(check(&[(1, 50, Continues, 0)]), None);
        assert_eq!(check(&[(1, 100, Unknown, 0)]), None);
        assert_eq!(check(&[(1, 49, Continues, 0)]), Some(100));
        assert_eq!(check(&[(1, 120, BegunAnew, 0)]), Some(100));
    }

    /// Returns a copy whose database had these rows in its one table, before and after the backup.
    fn copy(time: u64, size_bytes: u64, rows: Option<[u64; 2]>) -> GoodCopy {
        let counts = rows.map(|rows| rows.map(|rows| Count::parse(format!("61:62:{rows}").as_bytes()).unwrap()));
        GoodCopy {
            time: Timestamp(time),
            size_bytes,
            is_empty: size_bytes == 0,
            census: counts.map(|[before, after]| Census::of(&before, &after, &[]).into()),
            ..GoodCopy::default()
        }
    }

    /// Returns the notice for the copy `new`, and whether the copy `previous` is kept.
    fn judge(previous: &GoodCopy, mut new: GoodCopy, recipe: Option<RecipeOrder>) -> (Option<LossKind>, bool) {
        new.note_loss(previous, &Volume { recipe, ..Volume::default() }, false);
        (new.loss_after(previous.time).map(|loss| loss.kind), new.may_follow_loss)
    }

    #[test]
    fn counts_decide_the_notice_whatever_the_size_does() {
        let notice = (Some(LossKind::Shrunk), true);
        for (story, before, after, size_bytes, expected) in [
            ("the rows are deleted, and the files stay", [50_000; 2], [0; 2], 40 << 20, notice),
            ("half of the rows remain", [50_000; 2], [25_000; 2], 40 << 20, (None, false)),
            ("the table has become busy", [50_000; 2], [50_000, 70_000], 40 << 20, (None, false)),
            ("a queue drains", [9000, 5000], [0; 2], 40 << 20, (None, false)),
            ("a queue drains, and frees its space", [9000, 5000], [0; 2], 89, (None, true)),
            ("one large list drains", [1; 2], [0; 2], 89, (None, true)),
            ("the count has stopped at its limit", [100_000; 2], [100_000; 2], 89, notice),
        ] {
            let judged = judge(&copy(1, 40 << 20, Some(before)), copy(2, size_bytes, Some(after)), None);
            assert_eq!(judged, expected, "{story}");
        }

        // The only count of the method `stop` has no steady rows.
        let stopped = |time, size_bytes, rows| GoodCopy {
            method: Method::Stop,
            ..copy(time, size_bytes, Some([rows, 9 * rows]))
        };
        assert_eq!(judge(&stopped(1, 40 << 20, 100), stopped(2, 89, 50), None), (None, true));
        assert_eq!(judge(&stopped(1, 40 << 20, 100), stopped(2, 89, 49), None), notice);
    }

    #[test]
    fn a_backlog_that_comes_and_goes_is_no_loss_unless_it_has_lasted_or_its_table_is_gone() {
        // Each number is the length of a table that has not changed during its backup. `None` is no table.
        let is_notice = |lengths: &[Option<u64>]| {
            let mut last = copy(1, 40 << 20, Some([0; 2]));
            for (rows, time) in lengths.iter().zip(2..) {
                let mut new = copy(time, 40 << 20, rows.map(|rows| [rows; 2]));
                new.census.get_or_insert_default();
                new.note_loss(&last, &Volume::default(), false);
                last = new;
            }
            last.loss.is_some()
        };
        let full = Some(5000);
        let empty = Some(0);
        assert!(!is_notice(&[full, empty, full, full, empty]));
        assert!(is_notice(&[full, full, full, empty]));
        assert!(is_notice(&[full, None]));
    }

    #[test]
    fn a_shrink_always_keeps_the_earlier_copy_and_is_a_notice_only_if_nothing_excuses_it() {
        let copy = |time, size_bytes, rows: Option<u64>| copy(time, size_bytes, rows.map(|rows| [rows; 2]));
        for former_bytes in [2000, NOTICED_BYTES] {
            for size_bytes in [0, 89] {
                for rows in [None, Some(49), Some(50)] {
                    for may_shrink in [false, true] {
                        let mut new = copy(2, size_bytes, rows);
                        let volume = Volume { may_shrink, ..Volume::default() };
                        new.note_loss(&copy(1, former_bytes, Some(100)), &volume, false);
                        let is_grave = size_bytes == 0 || rows.map_or(former_bytes == NOTICED_BYTES, |rows| rows < 50);
                        assert!(new.may_follow_loss && new.loss.is_some());
                        assert_eq!(new.loss_after(Timestamp(1)).is_some(), is_grave && !may_shrink, "{new:?}");
                    }
                }
            }
        }

        let dump = |time, size_bytes| GoodCopy { method: Method::Dump, ..copy(time, size_bytes, Some(100)) };
        for has_own_dump in [false, true] {
            let recipe = Some(RecipeOrder { has_own_dump, ..RecipeOrder::default() });
            let mut collapsed = dump(2, 693);
            collapsed.note_loss(&dump(1, 50 << 20), &Volume { recipe, ..Volume::default() }, false);
            assert_eq!(collapsed.loss_after(Timestamp(1)).is_some(), has_own_dump);
        }

        // A rewritten log must not hide the smaller loss of all rows that follows it.
        let mut rewritten = copy(2, 2 << 20, Some(100));
        rewritten.note_loss(&copy(1, 38 << 20, Some(100)), &Volume::default(), false);
        let mut flushed = copy(3, 89, Some(0));
        flushed.note_loss(&rewritten, &Volume::default(), false);
        assert_eq!(flushed.loss_after(rewritten.time).and_then(|loss| loss.saved_at), Some(rewritten.time));
    }

    #[test]
    fn a_tiny_first_dump_keeps_the_files_and_is_a_notice_unless_a_recipe_has_made_it() {
        let files = copy(1, 30_000_000, None);
        let dump = |time, size_bytes| GoodCopy { method: Method::Dump, ..copy(time, size_bytes, None) };
        let recipe = |has_own_dump| Some(RecipeOrder { has_own_dump, ..RecipeOrder::default() });
        for own in [None, recipe(true)] {
            assert_eq!(judge(&files, dump(2, 299_999), own.clone()), (Some(LossKind::TinyDump), true));
            assert_eq!(judge(&files, dump(2, 300_000), own.clone()), (None, false));
            assert_eq!(judge(&dump(1, 900), dump(2, 900), own), (None, false));
        }
        assert_eq!(judge(&files, dump(2, 900), recipe(false)), (None, true));
    }

    #[test]
    fn only_the_node_that_has_made_a_copy_of_the_same_data_can_be_behind_it() {
        let saved = Serial { node: NodeId(1), generation: 5, number: 3 };
        let older = Serial { number: 2, ..saved };
        assert!(older.is_behind(&saved) && Serial { generation: 0, ..older }.is_behind(&saved));
        for sound in [saved, Serial { node: NodeId(2), ..older }, Serial { generation: 6, ..older }] {
            assert!(!sound.is_behind(&saved));
        }
    }

    #[test]
    fn the_largest_loss_is_offered_for_thirty_days_or_until_a_restore() {
        let loss = (1, 10, BegunAnew, 0);
        assert_eq!(check(&[loss, (2, 10, BegunAnew, 0), (30, 10, Continues, 0)]), Some(100));
        assert_eq!(check(&[loss, (31, 10, Continues, 0)]), None);
        assert_eq!(check(&[loss, (2, 100, Continues, 7)]), None);
    }
}
