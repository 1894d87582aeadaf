//! One side of an exchange between two managers. Each sends its summary, and then the lines that the other lacks.
//!
//! An exchange may break anywhere. What has arrived stays, and the next one sends the rest.

use serde::{Deserialize, Serialize};

use super::ring::lines;
use super::{History, Saved};
use crate::sys::time::monotonic;
use crate::types::NodeId;
use crate::types::event::{Event, Position, Ring};

/// What a manager has.
#[derive(Serialize, Deserialize)]
struct Summary {
    position: Position,
    state: Saved,
}

pub struct Exchange<'a> {
    history: &'a History,
    peer: NodeId,
    theirs: Summary,
    /// Once a line was refused, later ones would leave a hole.
    is_full: bool,
}

impl History {
    /// The JSON that [`Self::exchange`] of the other manager takes.
    pub fn summary(&self) -> String {
        let state = self.state();
        serde_json::to_string(&Summary { position: state.position(), state: state.to_save() })
            .expect("it is plain data")
    }

    /// `None` if the summary cannot be read.
    pub fn exchange(&self, peer: NodeId, summary: &str) -> Option<Exchange<'_>> {
        let theirs: Summary = serde_json::from_slice(summary.as_bytes()).ok()?;
        self.await_recorded();
        // Before the lines, whose sequences begin where the other manager has deleted.
        self.change(|state| {
            for (ring, evicted) in state.rings.iter_mut().zip(theirs.state.evicted) {
                ring.note_evicted(evicted);
                state.clock.observe(evicted.order, monotonic());
            }
        });
        Some(Exchange { history: self, peer, theirs, is_full: false })
    }
}

impl Exchange<'_> {
    /// Calls `send` with whole lines, at most a segment of them at a time.
    pub fn give<E>(&self, mut send: impl FnMut(Vec<u8>) -> Result<(), E>) -> Result<(), E> {
        let position = &self.theirs.position;
        for ring in Ring::ALL {
            let parts = self.history.state().rings[ring as usize].parts_after(&position.0[ring as usize]);
            // The other manager finds the hole that an unreadable segment leaves.
            for bytes in parts.iter().filter_map(|part| part.read_all().ok()) {
                let is_lacking = |line: &&[u8]| serde_json::from_slice(line).is_ok_and(|it: Event| position.lacks(&it));
                let lacking: Vec<_> = lines(&bytes).map(|(_, line)| line).filter(is_lacking).collect();
                send(lacking.join(&b'\n'))?;
            }
        }
        Ok(())
    }

    pub fn take(&mut self, bytes: &[u8]) {
        self.history.change(|state| {
            for (_, line) in lines(bytes).filter(|(_, line)| line.len() <= MAX_LINE_BYTES) {
                let Ok(event) = serde_json::from_slice::<Event>(line) else { continue };
                let ring = &mut state.rings[event.ring as usize];
                if !ring.lacks(&event) {
                    continue;
                }
                self.is_full = self.is_full || self.history.is_closed() || !ring.make_room();
                if self.is_full {
                    return;
                }
                ring.append(&event, line);
                state.clock.observe(event.order, monotonic());
                state.peers.share(Some(self.peer), monotonic());
                state.version += 1;
            }
        });
    }

    /// The other manager has sent all. Returns whether all was stored.
    pub fn finish_taking(&self) -> bool {
        self.history.change(|state| {
            if self.is_full {
                return state.peers.lacked_room(self.peer, monotonic());
            }
            state.began = state.began.min(self.theirs.state.began);
            state.peers.received_all(self.peer, &self.theirs.state.peers, monotonic());
        });
        !self.is_full
    }
}

/// Twice the longest line that a recorder makes.
const MAX_LINE_BYTES: usize = 32 << 10;
