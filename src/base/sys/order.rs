//! Stable sorts that share one copy of the algorithm.
//!
//! Each call of `slice::sort_by` and its relatives adds about 3 kB to the binary. These sort positions through a `dyn`
//! comparison, and then swap the items into place. They allocate on every call, so hot paths keep the standard sorts.

use std::cmp::Ordering;

pub trait Order<T> {
    /// As `slice::sort_by`.
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// As `slice::sort_by_cached_key`.
    fn order_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> Order<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let swaps = swaps(self.len(), &mut |one, other| compare(&self[one], &self[other]));
        swap_all(self, swaps);
    }

    fn order_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        let keys: Vec<_> = self.iter().map(key).collect();
        swap_all(self, swaps(keys.len(), &mut |one, other| keys[one].cmp(&keys[other])));
    }
}

/// Returns, for each position in turn, the position to swap it with.
fn swaps(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<_> = (0..length).collect();
    sources.sort_by(|one, other| compare(*one, *other));
    for position in 0..length {
        // Earlier swaps may have moved the item that belongs here.
        while sources[position] < position {
            sources[position] = sources[sources[position]];
        }
    }
    sources
}

fn swap_all<T>(items: &mut [T], swaps: Vec<usize>) {
    for (position, other) in swaps.into_iter().enumerate() {
        items.swap(position, other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_stable_sort(keys in proptest::collection::vec(0..20_u8, 0..200)) {
            let mut expected: Vec<_> = keys.into_iter().zip(0_usize..).collect();
            let mut compared = expected.clone();
            let mut keyed = expected.clone();
            expected.sort_by_key(|item| item.0);
            compared.order_by(|one, other| one.0.cmp(&other.0));
            keyed.order_by_key(|item| item.0);
            assert_eq!(compared, expected);
            assert_eq!(keyed, expected);
        }
    }
}
