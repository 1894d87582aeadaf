//! Encodes log commands into shared blocks of memory, to save allocations.

use bytes::{Bytes, BytesMut};

use skep_base::codec::envelope;
use skep_base::types::log::Command;

/// The size of a shared block, which is freed with its last command. Commands are proposed, written and applied in
/// encoding order, so the commands of a block have similar lifetimes.
const BLOCK: usize = 16 << 10;
/// A command longer than this gets its own allocation.
const LONG: usize = 4 << 10;

#[derive(Debug, Default)]
pub(super) struct Commands {
    /// The most recently encoded command.
    encoded: Vec<u8>,
    /// The unused rest of the current block.
    block: BytesMut,
}

impl Commands {
    /// Encodes a command for [`Self::take`], and returns its length.
    pub(super) fn encode(&mut self, command: &Command) -> usize {
        self.encoded.clear();
        envelope::encode_into(command, &mut self.encoded);
        self.encoded.len()
    }

    /// Returns the last encoded command. Call this only to propose it now: a command dropped early wastes space in a
    /// shared block.
    pub(super) fn take(&mut self) -> Bytes {
        if self.encoded.len() > LONG {
            // The buffer may have grown for a longer command that was never taken. Do not hand out that spare capacity.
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
    use skep_base::types::{Change, ChangeId, Kind, ObjectId, Operation, Revision, Timestamp};

    #[test]
    fn every_command_is_as_if_encoded_alone() {
        let command = |id: u128, operations: usize| {
            let remove = Operation::Remove { kind: Kind::Config, id: ObjectId(id), version: None };
            let id = ChangeId(id);
            let after = Revision(1);
            let time = Timestamp(2);
            let operations = vec![remove; operations];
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
