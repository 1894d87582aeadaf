//! What was made of bytes that many watchers get alike.

/// Bodies that are kept: the changes of some tenths of a second.
const PLACES: usize = 4096;
/// The longest of them.
const LONGEST: usize = 1024;
/// Bytes that choose a body's place; a change's revision is among them.
const HEAD: usize = 16;

/// Values by the bodies they were decoded from, as long as no other body takes the place. To decode a change for each of its
/// watchers takes processor from the managers that are measured.
pub struct Seen<T>(Vec<Option<(Box<[u8]>, T)>>);

impl<T: Copy> Seen<T> {
    /// With nothing in it.
    pub fn new() -> Self {
        Self(vec![None; PLACES])
    }

    /// What was put here for exactly these bytes.
    pub fn get(&self, body: &[u8]) -> Option<T> {
        self.0[place(body)].as_ref().filter(|(known, _)| **known == *body).map(|(_, value)| *value)
    }

    /// Keeps it, if the body is short.
    pub fn put(&mut self, body: &[u8], value: T) {
        if body.len() <= LONGEST {
            self.0[place(body)] = Some((body.into(), value));
        }
    }
}

fn place(body: &[u8]) -> usize {
    xxhash_rust::xxh3::xxh3_64(&body[..body.len().min(HEAD)]) as usize % PLACES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_very_same_bytes_are_known() {
        let (mut seen, mut body) = (Seen::new(), vec![1; 100]);
        seen.put(&body, 7);
        assert_eq!(seen.get(&body), Some(7));
        body[99] = 2;
        assert_eq!(seen.get(&body), None);
        body.resize(LONGEST + 1, 0);
        seen.put(&body, 8);
        assert_eq!(seen.get(&body), None);
    }
}
