//! Alerts: the leader turns failures that last into [`Alert`] records, and ends them.
//!
//! Not here: who is told, and the lost majority, during which no record can be written.

mod rules;

use crate::base::types::alert::{self, Alert, AlertSettings};
use crate::consensus::store::State;
use crate::manager::records;

/// In the order of [`alert::open`].
pub fn open(state: &State) -> Vec<Alert> {
    alert::open(records::list(state))
}

pub fn settings(state: &State) -> AlertSettings {
    records::get(state, AlertSettings::KEY).unwrap_or_default()
}
