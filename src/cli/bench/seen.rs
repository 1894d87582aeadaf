//! A cache that avoids decoding the same watch item once for each watcher.

/// The number of cache slots: enough for the changes of a few tenths of a second.
const SLOTS: usize = 4096;
/// The size of the largest body that is cached.
const MAX_BODY_BYTES: usize = 1024;
/// The number of leading bytes that are hashed to choose a slot. They include the change's revision.
const HASHED_BYTES: usize = 16;

/// A direct-mapped cache from frame bodies to decoded values. Decoding a change for each of its watchers would take CPU
/// time from the managers under test.
pub struct Seen<T>(Vec<Option<(Box<[u8]>, T)>>);

impl<T: Copy> Seen<T> {
    /// Creates an empty cache.
    pub fn new() -> Self {
        Self(vec![None; SLOTS])
    }

    /// Returns the value cached for exactly these bytes.
    pub fn get(&self, body: &[u8]) -> Option<T> {
        self.0[slot(body)].as_ref().filter(|(known, _)| **known == *body).map(|(_, value)| *value)
    }

    /// Caches `value` unless `body` is too long. Evicts the slot's previous entry.
    pub fn put(&mut self, body: &[u8], value: T) {
        if body.len() <= MAX_BODY_BYTES {
            self.0[slot(body)] = Some((body.into(), value));
        }
    }
}

fn slot(body: &[u8]) -> usize {
    xxhash_rust::xxh3::xxh3_64(&body[..body.len().min(HASHED_BYTES)]) as usize % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_identical_short_bodies_hit_the_cache() {
        let mut seen = Seen::new();
        let mut body = vec![1; 100];
        seen.put(&body, 7);
        assert_eq!(seen.get(&body), Some(7));
        body[99] = 2;
        assert_eq!(seen.get(&body), None);
        body.resize(MAX_BODY_BYTES + 1, 0);
        seen.put(&body, 8);
        assert_eq!(seen.get(&body), None);
    }
}
