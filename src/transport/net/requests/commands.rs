//! Encoded commands, many in one piece of memory.

use bytes::{Bytes, BytesMut};

use crate::base::codec::envelope;
use crate::base::types::log::Command;

/// Bytes of commands that share an allocation, and go when the last of them does: they are proposed, written and applied in the
/// order in which they were encoded.
const BLOCK: usize = 16 << 10;
/// A longer one has its own.
const LONG: usize = 4 << 10;

/// Encodes commands.
#[derive(Debug, Default)]
pub(super) struct Commands {
    /// The one that was encoded last.
    encoded: Vec<u8>,
    /// What is left of the present block.
    block: BytesMut,
}

impl Commands {
    /// Encodes a command, for [`Self::take`]; how long it is.
    pub(super) fn encode(&mut self, command: &Command) -> usize {
        self.encoded.clear();
        envelope::encode_into(command, &mut self.encoded);
        self.encoded.len()
    }

    /// What was encoded last. Only for what is proposed now: what is dropped sooner would leave holes in the blocks of others.
    pub(super) fn take(&mut self) -> Bytes {
        if self.encoded.len() > LONG {
            // Its buffer is as long as the longest that was not taken.
            if self.encoded.capacity() > 2 * self.encoded.len() {
                return Bytes::copy_from_slice(&self.encoded);
            }
            return std::mem::take(&mut self.encoded).into();
        }
        if self.block.capacity() < self.encoded.len() {
            self.block = BytesMut::with_capacity(BLOCK);
        }
        self.block.extend_from_slice(&self.encoded);
        self.block.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::types::{Change, ChangeId, Kind, ObjectId, Operation, Revision, Timestamp};

    #[test]
    fn every_command_is_as_if_encoded_alone() {
        let command = |id: u128, operations: usize| {
            let remove = Operation::Remove { kind: Kind::Config, id: ObjectId(id), version: None };
            let (id, after, time, operations) = (ChangeId(id), Revision(1), Timestamp(2), vec![remove; operations]);
            Command::Change(Change { id, after, time, term: None, operations })
        };
        let mut commands = Commands::default();
        let made: Vec<_> = (0..500)
            .map(|id| {
                let length = commands.encode(&command(id, id as usize));
                let bytes = commands.take();
                assert_eq!(bytes.len(), length);
                (id, bytes)
            })
            .collect();
        for (id, bytes) in made {
            assert_eq!(bytes, envelope::encode(&command(id, id as usize)));
        }
    }
}
