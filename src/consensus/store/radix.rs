//! A persistent radix tree with 128-bit keys, for the indexes by id and by name.
//!
//! Each branch selects a child by one six-bit digit of the key. Each leaf holds up to [`LEAF_CAPACITY`] unsorted
//! entries. A lookup reads one table entry per branch, then scans a one-byte tag per key in the leaf instead of
//! comparing keys. A million random keys need four levels. Other keys may need a few more, and at most 21, the number
//! of digits.

use std::cmp::Reverse;
use std::hint::black_box;
use std::ops::RangeInclusive;

use triomphe::Arc;

/// Entries per leaf. Larger leaves make the tree shallower, but cost more to copy at the first write after a clone.
const LEAF_CAPACITY: usize = 24;
const _: () = assert!(LEAF_CAPACITY.is_multiple_of(8), "tags are looked at eight at a time");
/// After a removal, adjacent leaves are merged if they have at most this many entries in total.
const MERGE_THRESHOLD: usize = LEAF_CAPACITY / 2;
/// Bits of a key that a branch looks at.
const DIGIT_BITS: u32 = 6;
/// The shift of the lowest digit. Keys that differ only in the bits below it always fit in one leaf.
const LOWEST_SHIFT: u32 = u128::BITS % DIGIT_BITS;
/// One in each byte of a word.
pub(super) const EACH: u64 = 0x0101_0101_0101_0101;

/// Entries in order of key. A clone shares everything until one side writes.
#[derive(Clone)]
pub(super) struct Radix<V> {
    root: Option<Node<V>>,
    len: usize,
}

#[derive(Clone)]
enum Node<V> {
    Leaf(Arc<Leaf<V>>),
    Branch(Arc<Branch<V>>),
}

#[derive(Clone)]
#[repr(C)]
struct Leaf<V> {
    len: usize,
    /// A one-byte hash of each key, parallel to `keys`. Placed next to `len` to share its cache line.
    tags: [u8; LEAF_CAPACITY],
    keys: [u128; LEAF_CAPACITY],
    values: [Option<V>; LEAF_CAPACITY],
}

/// The field order matters to [`Paths::prefetch`], which prefetches the struct's start, middle and end.
#[derive(Clone)]
#[repr(C)]
struct Branch<V> {
    children: Vec<Node<V>>,
    /// Where in a key the digit begins, counted from the lowest bit.
    shift: u32,
    /// The child index for each digit. Each child covers a contiguous range of digits, in ascending order.
    places: [u8; 1 << DIGIT_BITS],
    /// The lowest key that this branch covers. All its keys share the bits above the digit.
    lowest: u128,
}

impl<V> Default for Radix<V> {
    fn default() -> Self {
        Self { root: None, len: 0 }
    }
}

impl<V: Clone> Radix<V> {
    pub fn get(&self, key: u128) -> Option<&V> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Branch(branch) => node = &branch.children[branch.child(key)],
                Node::Leaf(leaf) => return leaf.values[leaf.find(key)?].as_ref(),
            }
        }
    }

    /// Meant for keys that exist: a path shared with a clone is copied even if the key is absent.
    pub fn get_mut(&mut self, key: u128) -> Option<&mut V> {
        let mut node = self.root.as_mut()?;
        loop {
            match node {
                Node::Branch(branch) => {
                    let branch = Arc::make_mut(branch);
                    let child = branch.child(key);
                    node = &mut branch.children[child];
                }
                Node::Leaf(leaf) => {
                    let leaf = Arc::make_mut(leaf);
                    return leaf.find(key).and_then(|place| leaf.values[place].as_mut());
                }
            }
        }
    }

    /// Returns the key's previous value.
    pub fn insert(&mut self, key: u128, value: V) -> Option<V> {
        let old = match &mut self.root {
            Some(root) => root.put(key, value).unwrap_or_else(|value| root.insert(key, value)),
            None => {
                self.root = Some(Node::leaf(key, value));
                None
            }
        };
        self.len += usize::from(old.is_none());
        old
    }

    /// Copies no node if the key is absent.
    pub fn remove(&mut self, key: u128) -> Option<V> {
        self.get(key)?;
        let root = self.root.as_mut()?;
        let old = root.remove(key);
        root.shorten();
        if root.is_empty() {
            self.root = None;
        }
        self.len -= 1;
        old
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub fn iter(&self) -> Range<'_, V> {
        self.range(0..=u128::MAX)
    }

    /// The entries whose keys are in the range, in order.
    pub fn range(&self, keys: RangeInclusive<u128>) -> Range<'_, V> {
        let root = if keys.is_empty() { None } else { self.root.as_ref() };
        let mut range = Range { above: Vec::new(), leaf: Vec::new(), keys };
        if let Some(root) = root {
            range.enter(root);
        }
        range
    }
}

/// Prefetches the paths to several keys, possibly in different maps. It walks them in lockstep so that cache misses
/// overlap.
pub(super) struct Paths<'a, V> {
    /// The paths that have not reached a leaf.
    active: Vec<(&'a Node<V>, u128)>,
    leaves: Vec<(&'a Arc<Leaf<V>>, u128)>,
}

impl<'a, V: Clone> Paths<'a, V> {
    pub fn with_capacity(paths: usize) -> Self {
        Self { active: Vec::with_capacity(paths), leaves: Vec::with_capacity(paths) }
    }

    pub fn add(&mut self, map: &'a Radix<V>, key: u128) {
        if let Some(root) = &map.root {
            self.active.push((root, key));
        }
    }

    /// Brings into the processor's cache what a `get` or `insert` of these keys will read.
    pub fn prefetch(&mut self) {
        // Each load has its own short loop that does not branch on the loaded value. The CPU's lookahead is limited,
        // and ends at a mispredicted branch.
        while !self.active.is_empty() {
            for (node, _) in &self.active {
                black_box(match node {
                    Node::Branch(branch) => {
                        Arc::strong_count(branch) as u8 ^ branch.places[16] ^ (branch.lowest >> 120) as u8
                    }
                    Node::Leaf(leaf) => Arc::strong_count(leaf) as u8 ^ leaf.tags[LEAF_CAPACITY - 1],
                });
            }
            self.active.retain_mut(|(node, key)| match *node {
                Node::Branch(branch) => {
                    *node = &branch.children[branch.child(*key)];
                    true
                }
                Node::Leaf(leaf) => {
                    self.leaves.push((leaf, *key));
                    false
                }
            });
            for (node, _) in &self.active {
                black_box(std::mem::discriminant(*node));
            }
        }
        for (leaf, _) in &self.leaves {
            // The slot that an insertion will use.
            let free = leaf.len.min(LEAF_CAPACITY - 1);
            black_box((leaf.keys[free] as u64, leaf.values[free].is_some()));
        }
    }

    /// The values of the prefetched keys that exist.
    pub fn found(&self) -> Vec<&'a V> {
        self.leaves.iter().filter_map(|(leaf, key)| leaf.values[leaf.find(*key)?].as_ref()).collect()
    }
}

/// See [`Radix::range`].
pub(super) struct Range<'a, V> {
    /// The unvisited children of each branch above the current leaf.
    above: Vec<&'a [Node<V>]>,
    /// The remaining entries of the current leaf, in reverse order.
    leaf: Vec<(u128, &'a V)>,
    keys: RangeInclusive<u128>,
}

impl<'a, V> Range<'a, V> {
    /// Descends to the first leaf under `node` that may have keys in the range.
    fn enter(&mut self, mut node: &'a Node<V>) {
        while let Node::Branch(branch) = node {
            let first = match branch.place(*self.keys.start()) {
                KeyPosition::Before => 0,
                KeyPosition::Within => branch.child(*self.keys.start()),
                KeyPosition::After => return,
            };
            let last = match branch.place(*self.keys.end()) {
                KeyPosition::Before => return,
                KeyPosition::Within => branch.child(*self.keys.end()),
                KeyPosition::After => branch.children.len() - 1,
            };
            self.above.push(&branch.children[first + 1..=last]);
            node = &branch.children[first];
        }
        if let Node::Leaf(leaf) = node {
            let entries = leaf.keys.iter().zip(&leaf.values).take(leaf.len);
            let inside = entries.filter(|(key, _)| self.keys.contains(key));
            self.leaf.extend(inside.filter_map(|(key, value)| Some((*key, value.as_ref()?))));
            self.leaf.sort_unstable_by_key(|(key, _)| Reverse(*key));
        }
    }
}

impl<'a, V> Iterator for Range<'a, V> {
    type Item = (u128, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        while self.leaf.is_empty() {
            let following = self.above.last_mut()?;
            match following.split_first() {
                Some((node, rest)) => {
                    *following = rest;
                    self.enter(node);
                }
                None => drop(self.above.pop()),
            }
        }
        self.leaf.pop()
    }
}

impl<V> Node<V> {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Leaf(leaf) if leaf.len == 0)
    }
}

impl<V: Clone> Node<V> {
    fn leaf(key: u128, value: V) -> Self {
        let mut leaf = Leaf::new();
        leaf.push(key, value);
        Self::Leaf(Arc::new(leaf))
    }

    /// The fast path of [`Self::insert`], for a key whose leaf has room. Otherwise returns the value as the error. Only
    /// the last branch's prefix is checked, because it includes the prefixes of the branches above.
    fn put(&mut self, key: u128, value: V) -> Result<Option<V>, V> {
        let mut node = self;
        let mut last = None;
        loop {
            match node {
                Self::Branch(branch) => {
                    let branch = Arc::make_mut(branch);
                    last = Some((branch.lowest, branch.shift));
                    let child = branch.child(key);
                    node = &mut branch.children[child];
                }
                Self::Leaf(leaf) => {
                    let belongs = last.is_none_or(|(lowest, shift)| (key ^ lowest) >> shift >> DIGIT_BITS == 0);
                    return match leaf.find(key) {
                        Some(place) => Ok(Arc::make_mut(leaf).values[place].replace(value)),
                        None if belongs && leaf.len < LEAF_CAPACITY => {
                            Arc::make_mut(leaf).push(key, value);
                            Ok(None)
                        }
                        None => Err(value),
                    };
                }
            }
        }
    }

    fn insert(&mut self, key: u128, value: V) -> Option<V> {
        match self {
            Self::Branch(branch) if branch.place(key) == KeyPosition::Within => {
                Arc::make_mut(branch).insert(key, value)
            }
            Self::Branch(branch) => {
                let lowest = branch.lowest;
                let shift = digit_between(key, branch.lowest);
                let own = digit(lowest, shift);
                let other = digit(key, shift);
                let mut children = vec![self.clone(), Self::leaf(key, value)];
                if other < own {
                    children.reverse();
                }
                *self = Branch::of_two(lowest, shift, children, own.max(other));
                None
            }
            Self::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                if let Some(place) = leaf.find(key) {
                    return leaf.values[place].replace(value);
                }
                if leaf.len < LEAF_CAPACITY {
                    leaf.push(key, value);
                    return None;
                }
                let like = leaf.keys[0];
                let furthest = leaf.keys.iter().copied().max_by_key(|key| key ^ like).unwrap_or(like);
                let shift = digit_between(furthest, like);
                let (second, from) = leaf.split(shift).expect("two keys of a full leaf differ in that digit");
                let first = std::mem::replace(leaf, Leaf::new());
                let children = [first, second].map(|leaf| Self::Leaf(Arc::new(leaf))).into();
                *self = Branch::of_two(like, shift, children, from);
                self.insert(key, value)
            }
        }
    }

    /// The key must exist.
    fn remove(&mut self, key: u128) -> Option<V> {
        match self {
            Self::Branch(branch) => Arc::make_mut(branch).remove(key),
            Self::Leaf(leaf) => Arc::make_mut(leaf).remove(key),
        }
    }

    /// Replaces a branch that has one child with that child.
    fn shorten(&mut self) {
        if let Self::Branch(branch) = self
            && let [only] = &branch.children[..]
        {
            *self = only.clone();
        }
    }
}

/// A key's position relative to the range that a branch covers.
#[derive(PartialEq)]
enum KeyPosition {
    Before,
    Within,
    After,
}

impl<V> Branch<V> {
    /// The index of the child that would hold the key.
    fn child(&self, key: u128) -> usize {
        self.places[digit(key, self.shift) as usize].into()
    }

    fn place(&self, key: u128) -> KeyPosition {
        let above = |key: u128| key >> self.shift >> DIGIT_BITS;
        match above(key).cmp(&above(self.lowest)) {
            std::cmp::Ordering::Less => KeyPosition::Before,
            std::cmp::Ordering::Equal => KeyPosition::Within,
            std::cmp::Ordering::Greater => KeyPosition::After,
        }
    }
}

impl<V: Clone> Branch<V> {
    /// A branch with two children whose keys match `like` above the digit. The second child covers the digits from
    /// `from` on.
    fn of_two(like: u128, shift: u32, children: Vec<Node<V>>, from: u32) -> Node<V> {
        let lowest = like >> shift >> DIGIT_BITS << DIGIT_BITS << shift;
        let places = std::array::from_fn(|digit| u8::from(digit >= from as usize));
        Node::Branch(Arc::new(Self { lowest, shift, places, children }))
    }

    fn add(&mut self, place: usize, first: u32, node: Node<V>) {
        for place in &mut self.places[first as usize..] {
            *place += 1;
        }
        self.children.insert(place, node);
    }

    /// The key must be in this branch's range.
    fn insert(&mut self, key: u128, value: V) -> Option<V> {
        let place = self.child(key);
        let other = digit(key, self.shift);
        let own = match &mut self.children[place] {
            Node::Leaf(leaf) if leaf.len == LEAF_CAPACITY && leaf.find(key).is_none() => {
                // If the leaf's keys differ in this digit, split it here rather than adding a level.
                if let Some((second, from)) = Arc::make_mut(leaf).split(self.shift) {
                    self.add(place + 1, from, Node::Leaf(Arc::new(second)));
                    let old = self.insert(key, value);
                    // Without this merge, sequential keys would leave a row of half-empty leaves.
                    if place > 0 {
                        self.join(place - 1, LEAF_CAPACITY);
                    }
                    return old;
                }
                digit(leaf.keys[0], self.shift)
            }
            Node::Branch(branch) if branch.place(key) != KeyPosition::Within => digit(branch.lowest, self.shift),
            _ => other,
        };
        if own != other {
            self.add(place + usize::from(own < other), own.max(other), Node::leaf(key, value));
            return None;
        }
        self.children[place].insert(key, value)
    }

    fn remove(&mut self, key: u128) -> Option<V> {
        let place = self.child(key);
        let child = &mut self.children[place];
        let old = child.remove(key);
        child.shorten();
        let left = if let Node::Leaf(leaf) = child { leaf.len } else { LEAF_CAPACITY };
        if left == 0 {
            self.drop_child(place);
        } else if left <= MERGE_THRESHOLD && !self.join(place, MERGE_THRESHOLD) && place > 0 {
            self.join(place - 1, MERGE_THRESHOLD);
        }
        old
    }

    /// Merges the leaves at `place` and `place + 1` if they have at most `most` entries in total. Returns whether it
    /// did.
    fn join(&mut self, place: usize, most: usize) -> bool {
        let [Node::Leaf(first), Node::Leaf(second), ..] = &mut self.children[place..] else { return false };
        if first.len + second.len > most {
            return false;
        }
        // Move the values: cloning the `Arc`s would touch each object.
        let first = Arc::make_mut(first);
        let second = Arc::make_mut(second);
        for (key, value) in second.keys.iter().zip(&mut second.values).take(second.len) {
            first.push(*key, value.take().expect("a leaf has as many values as its length says"));
        }
        self.drop_child(place + 1);
        true
    }

    /// Removes a child. Its digits go to the previous child, or to the next if it was the first.
    fn drop_child(&mut self, place: usize) {
        self.children.remove(place);
        let moved = place.max(1) as u8;
        for place in &mut self.places {
            *place -= u8::from(*place >= moved);
        }
    }
}

impl<V: Clone> Leaf<V> {
    const fn new() -> Self {
        Self { len: 0, tags: [0; LEAF_CAPACITY], keys: [0; LEAF_CAPACITY], values: [const { None }; LEAF_CAPACITY] }
    }

    fn find(&self, key: u128) -> Option<usize> {
        let wanted = EACH * u64::from(tag(key));
        for (word, tags) in self.tags.as_chunks().0.iter().enumerate() {
            // `alike` gets the top bit of each zero byte of `differ`. A byte after a zero byte may be a false positive.
            let differ = u64::from_le_bytes(*tags) ^ wanted;
            let mut alike = differ.wrapping_sub(EACH) & !differ & (0x80 * EACH);
            while alike != 0 {
                let place = word * 8 + alike.trailing_zeros() as usize / 8;
                if self.keys[place] == key && place < self.len {
                    return Some(place);
                }
                alike &= alike - 1;
            }
        }
        None
    }

    /// The leaf must not be full.
    fn push(&mut self, key: u128, value: V) {
        self.put(self.len, key, Some(value));
        self.len += 1;
    }

    fn put(&mut self, place: usize, key: u128, value: Option<V>) {
        self.tags[place] = tag(key);
        self.keys[place] = key;
        self.values[place] = value;
    }

    fn remove(&mut self, key: u128) -> Option<V> {
        let place = self.find(key)?;
        let old = self.values[place].take();
        self.len -= 1;
        if place < self.len {
            let last = self.values[self.len].take();
            self.put(place, self.keys[self.len], last);
        }
        old
    }

    /// Splits the leaf about in half by the digit at `shift`. Returns the upper half and the digit where it starts.
    /// Returns `None` and changes nothing if all keys have the same digit.
    fn split(&mut self, shift: u32) -> Option<(Self, u32)> {
        let mut digits = [u8::MAX; LEAF_CAPACITY];
        for (it, key) in digits.iter_mut().zip(&self.keys[..self.len]) {
            *it = digit(*key, shift) as u8;
        }
        // Count instead of sorting, to avoid branch mispredictions.
        let below = |from: u8| digits.iter().map(|digit| u8::from(*digit < from)).sum::<u8>();
        // Binary search for the highest digit with at most half of the keys below it. A cut just before or after that
        // digit works unless all keys have it.
        let median = (0..DIGIT_BITS).rev().fold(0, |from, bit| {
            if usize::from(below(from | 1 << bit)) <= self.len / 2 { from | 1 << bit } else { from }
        });
        let cuts = [median, median + 1].map(|from| (usize::from(below(from)), from));
        let cuts = cuts.into_iter().filter(|(below, _)| (1..self.len).contains(below));
        let (_, from) = cuts.min_by_key(|(below, _)| below.abs_diff(self.len / 2))?;
        let mut second = Self::new();
        for (place, digit) in digits.into_iter().enumerate().take(std::mem::take(&mut self.len)) {
            let key = self.keys[place];
            let value = self.values[place].take();
            let half = if digit < from { &mut *self } else { &mut second };
            half.put(half.len, key, value);
            half.len += 1;
        }
        Some((second, from.into()))
    }
}

/// A one-byte hash of the whole key. The leading bits alone would not do, because a leaf's keys share them.
const fn tag(key: u128) -> u8 {
    ((key as u64 ^ (key >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8
}

const fn digit(key: u128, shift: u32) -> u32 {
    (key >> shift) as u32 & ((1 << DIGIT_BITS) - 1)
}

/// The shift of the digit that holds the highest differing bit, which must not be one of the lowest two. Digits are
/// aligned, so a branch never tests the same bits as its ancestors.
const fn digit_between(one: u128, other: u128) -> u32 {
    let bit = u128::BITS - 1 - (one ^ other).leading_zeros();
    (bit - LOWEST_SHIFT) / DIGIT_BITS * DIGIT_BITS + LOWEST_SHIFT
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use skep_base::sys::entropy::{Entropy as _, SeededEntropy};

    /// Checks that keys are in the right nodes, no bit is tested twice, and no node is redundant. Returns the entry
    /// count.
    fn check_shape<V>(node: &Node<V>, keys: RangeInclusive<u128>, shift_above: u32) -> usize {
        match node {
            Node::Leaf(leaf) => {
                assert!(leaf.len > 0 && leaf.keys[..leaf.len].iter().all(|key| keys.contains(key)));
                assert!(leaf.values.iter().enumerate().all(|(place, value)| value.is_some() == (place < leaf.len)));
                leaf.len
            }
            Node::Branch(branch) => {
                let Branch { lowest, shift, places, children } = &**branch;
                assert!(children.len() > 1 && places.is_sorted() && usize::from(places[63]) + 1 == children.len());
                let first =
                    |child| places.iter().position(|place| usize::from(*place) == child).expect("it has a digit");
                let firsts: Vec<u128> = (0..children.len()).map(|child| first(child) as u128).collect();
                let base = lowest >> shift;
                assert!(base % 64 == 0 && base << shift == *lowest && shift + DIGIT_BITS <= shift_above);
                let check = |(number, child): (usize, _)| {
                    let after = firsts.get(number + 1).map_or(64, |next: &u128| *next) - 1;
                    let first: u128 = (base | firsts[number]) << shift;
                    let last = (base | after) << shift | ((1 << shift) - 1);
                    check_shape(child, first.max(*keys.start())..=last.min(*keys.end()), *shift)
                };
                children.iter().enumerate().map(check).sum()
            }
        }
    }

    /// Runs the same operations on a `Radix` and a `BTreeMap`. `make` turns random numbers into keys.
    fn check(make: impl Fn(u128) -> u128) {
        let mut entropy = SeededEntropy::new(1);
        let mut map = Radix::default();
        let mut expected = BTreeMap::new();
        let mut clones = Vec::new();
        for step in 0..30_000_u64 {
            // The map grows, shrinks to almost empty, and grows again.
            let grows = step / 6000 % 2 == 0;
            let key = make(entropy.next_u128());
            let present = expected.range(key..).next().map_or(key, |(key, _)| *key);
            match entropy.next_u64() % 8 {
                0 => assert_eq!(map.insert(present, step), expected.insert(present, step)),
                1 => assert_eq!(map.remove(key), expected.remove(&key)),
                2 => {
                    assert_eq!(map.get_mut(present).map(std::mem::take), expected.get_mut(&present).map(std::mem::take))
                }
                3..6 if !grows => assert_eq!(map.remove(present), expected.remove(&present)),
                _ => assert_eq!(map.insert(key, step), expected.insert(key, step)),
            }
            assert_eq!((map.get(key), map.get(present)), (expected.get(&key), expected.get(&present)));
            if step % 499 == 0 {
                let other = make(entropy.next_u128());
                let within = key.min(other)..=key.max(other);
                assert!(map.range(within.clone()).eq(expected.range(within).map(|(key, value)| (*key, value))));
                assert!(map.range(key..=key).count() == usize::from(expected.contains_key(&key)));
                assert_eq!(map.root.as_ref().map_or(0, |root| check_shape(root, 0..=u128::MAX, u128::BITS)), map.len());
                clones.push((map.clone(), expected.clone()));
            }
        }
        for (map, expected) in clones {
            assert_eq!(map.len(), expected.len());
            assert!(map.iter().eq(expected.iter().map(|(key, value)| (*key, value))), "a clone has changed");
        }
        while let Some((key, value)) = expected.pop_last() {
            assert_eq!(map.remove(key), Some(value));
        }
        assert!(map.root.is_none() && map.len() == 0 && map.iter().next().is_none());
    }

    #[test]
    fn keys_that_come_in_order_fill_their_leaves() {
        fn leaves(node: &Node<()>) -> usize {
            if let Node::Branch(branch) = node { branch.children.iter().map(leaves).sum() } else { 1 }
        }
        let mut map = Radix::default();
        for number in 0..10_000 {
            assert_eq!(map.insert(number << LOWEST_SHIFT, ()), None);
        }
        let root = map.root.expect("it has entries");
        assert_eq!(check_shape(&root, 0..=u128::MAX, u128::BITS), 10_000);
        assert!(leaves(&root) * LEAF_CAPACITY * 3 / 4 < 10_000, "{} leaves", leaves(&root));
    }

    #[test]
    fn random_keys_are_found_in_order() {
        check(|random| random);
    }

    #[test]
    fn keys_that_begin_alike_or_end_alike_are_found_in_order() {
        check(|random| random % 5000);
        check(|random| (random % 5000) << 114);
        check(|random| 7 << 90 | (random % 70) << 61 | random >> 120);
    }

    #[test]
    fn keys_that_differ_in_single_bits_are_found_in_order() {
        check(|random| 1 << (random % 128) | 1 << (random >> 64 & 127));
        check(|random| u128::MAX << (random % 128));
    }

    #[test]
    fn keys_whose_tags_are_the_same_are_told_apart() {
        check(|random| (random % 3000) << 64 | (random % 3000));
    }
}
