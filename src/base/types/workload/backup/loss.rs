//! Detects that a volume has lost its data, so that the last copy from before the loss is kept and offered to the user.
//!
//! A database writes files into a fresh volume at once, so skep cannot detect a loss by looking for an empty volume.
//! Instead, two things count as a loss: a volume that has backups is created again, or a volume shrinks by more than
//! half.

use serde::{Deserialize, Serialize};

use super::repository::GoodCopy;
use crate::types::Timestamp;
use crate::types::size::binary_size;
use crate::types::workload::volumes::paths::quoted;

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
    /// The time of the last copy before the loss. It identifies that copy, because restic may change a snapshot's id.
    pub saved_at: Timestamp,
    /// The size of the last copy before the loss.
    pub size_bytes: u64,
    /// The time of the first copy after the loss.
    pub noticed_at: Timestamp,
    /// The generation that the volume's claim had when the data was lost. If the claim now has another generation, a
    /// person has since replaced or moved the data.
    pub generation: u64,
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
            "{name} has begun anew or lost most of its data; `skep volume restore {} --at {copy_time}` brings back the \
             last backup from before ({}), which stays until {kept_until_date}",
            quoted(name),
            binary_size(self.size_bytes),
        )
    }
}

impl GoodCopy {
    /// Notes in this new copy whether the volume has lost data since `previous_copy`. `generation` is the current
    /// generation of the volume's claim.
    pub fn note_loss(&mut self, previous_copy: &Self, continuity: Continuity, generation: u64) {
        let had_data = !previous_copy.is_empty;
        let was_recreated = continuity == Continuity::BegunAnew;
        let has_lost_data = had_data && (was_recreated || self.has_shrunk_from(previous_copy));
        self.may_follow_loss = has_lost_data || continuity == Continuity::Unknown;

        self.loss = previous_copy.loss_to_pass_on(self.time, generation);
        if !has_lost_data {
            return;
        }

        // Of two losses, the larger one is reported. A second mistake may lose only a fresh database, and must not hide
        // the first mistake.
        let new_loss = Loss {
            saved_at: previous_copy.time,
            size_bytes: previous_copy.size_bytes,
            noticed_at: self.time,
            generation,
        };
        let is_old_loss_larger = self.loss.is_some_and(|old_loss| old_loss.size_bytes > new_loss.size_bytes);
        if !is_old_loss_larger {
            self.loss = Some(new_loss);
        }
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
        let is_dump = |copy: &Self| copy.method == super::Method::Dump;
        is_dump(self) == is_dump(previous) && self.size_bytes < previous.size_bytes.div_ceil(2)
    }
}

#[cfg(test)]
mod tests {
    use super::Continuity::{BegunAnew, Continues, Unknown};
    use super::*;

    /// Simulates a first copy of 100 bytes, followed by `copies`. Each tuple has a copy's day, size, continuity and
    /// generation. Returns the size of the loss that the last copy reports.
    fn check(copies: &[(u64, u64, Continuity, u64)]) -> Option<u64> {
        let mut last = GoodCopy { size_bytes: 100, ..GoodCopy::default() };
        for &(day, size_bytes, continuity, generation) in copies {
            let mut copy = GoodCopy { time: Timestamp(day * 86_400_000), size_bytes, ..GoodCopy::default() };
            copy.note_loss(&last, continuity, generation);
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

    #[test]
    fn the_largest_loss_is_offered_for_thirty_days_or_until_a_restore() {
        let loss = (1, 10, BegunAnew, 0);
        assert_eq!(check(&[loss, (2, 10, BegunAnew, 0), (30, 10, Continues, 0)]), Some(100));
        assert_eq!(check(&[loss, (31, 10, Continues, 0)]), None);
        assert_eq!(check(&[loss, (2, 100, Continues, 7)]), None);
    }
}
