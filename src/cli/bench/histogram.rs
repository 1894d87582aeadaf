//! Latencies in log-linear buckets, as in HdrHistogram. Each power of two has 128 equal buckets, so the error is below
//! 1 %. A histogram takes 60 KiB, regardless of the number of values.

/// The number of buckets for each power of two.
const PARTS: u64 = 128;
/// The base-2 logarithm of `PARTS`.
const PARTS_LOG2: u32 = PARTS.trailing_zeros();
/// The first `2 * PARTS` values have buckets of their own, and each further power of two has `PARTS`.
const BUCKETS: usize = (64 - PARTS_LOG2 as usize) * PARTS as usize + PARTS as usize;

/// Counts of durations in microseconds.
#[derive(Clone, Debug)]
pub struct Histogram {
    counts: Vec<u64>,
    total: u64,
    max: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: vec![0; BUCKETS], total: 0, max: 0 }
    }
}

impl Histogram {
    /// Counts one value.
    pub fn record(&mut self, value: u64) {
        self.counts[bucket(value)] += 1;
        self.total += 1;
        self.max = self.max.max(value);
    }

    /// How many values were counted.
    pub const fn total(&self) -> u64 {
        self.total
    }

    /// The largest value, exactly; zero without values.
    pub const fn max(&self) -> u64 {
        self.max
    }

    /// The `fraction` quantile, accurate to 1 %, or zero if the histogram is empty.
    pub fn quantile(&self, fraction: f64) -> u64 {
        let wanted = ((self.total as f64 * fraction).ceil() as u64).clamp(1, self.total.max(1));
        let mut seen = 0;
        for (bucket, count) in self.counts.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return middle(bucket).min(self.max);
            }
        }
        0
    }

    /// Merges the buckets into bars for display: two for each power of two, from the smallest value to the largest.
    /// Returns each bar's exclusive upper bound and count.
    pub fn bars(&self) -> Vec<(u64, u64)> {
        let mut bars: Vec<(u64, u64)> = Vec::new();
        let buckets = self.counts[..=bucket(self.max)].iter().enumerate();
        for (bucket, count) in buckets.skip_while(|(_, count)| **count == 0) {
            let value = middle(bucket);
            let width = 1 << (value.max(2).ilog2() - 1);
            let below = (value - value % width).saturating_add(width);
            match bars.last_mut() {
                Some((last, sum)) if *last == below => *sum += count,
                _ => bars.push((below, *count)),
            }
        }
        bars
    }

    /// Merges `other` into this histogram.
    pub fn add(&mut self, other: &Self) {
        for (mine, theirs) in self.counts.iter_mut().zip(&other.counts) {
            *mine += theirs;
        }
        self.total += other.total;
        self.max = self.max.max(other.max);
    }
}

fn bucket(value: u64) -> usize {
    if value < 2 * PARTS {
        return value as usize;
    }
    let shift = value.ilog2() - PARTS_LOG2;
    (u64::from(shift) * PARTS + (value >> shift)) as usize
}

/// The middle of a bucket's values.
fn middle(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < 2 * PARTS {
        return bucket;
    }
    let shift = (bucket / PARTS - 1) as u32;
    let low = (bucket - u64::from(shift) * PARTS) << shift;
    low + ((1_u64 << shift) - 1) / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::sys::entropy::{Entropy as _, SeededEntropy};

    #[test]
    fn every_value_comes_back_within_one_percent() {
        let mut random = SeededEntropy::new(7);
        let edges = (0..64).flat_map(|power| [1_u64 << power, (1 << power) - 1, (1 << power) + 1]);
        let values = (0..1000).chain(edges).chain((0..10_000).map(|_| random.next_u64() >> random.below(64)));
        for value in values.chain([u64::MAX]) {
            let shown = middle(bucket(value));
            assert!(shown.abs_diff(value) as f64 <= 0.01 * value as f64, "{value} shows as {shown}");
        }
        assert!(bucket(u64::MAX) < BUCKETS);
    }

    #[test]
    fn bars_hold_every_value_and_show_the_gaps() {
        let bars = |values: &[u64]| {
            let mut histogram = Histogram::default();
            for value in values {
                histogram.record(*value);
            }
            histogram.bars()
        };
        assert_eq!(bars(&[]), []);
        assert_eq!(bars(&[0, 2]), [(1, 1), (2, 0), (3, 1)]);
        assert_eq!(bars(&[384, 511, 512, 767, 1536]), [(512, 2), (768, 2), (1024, 0), (1536, 0), (2048, 1)]);
        assert_eq!(bars(&[u64::MAX]), [(u64::MAX, 1)]);
    }

    #[test]
    fn quantiles() {
        let mut histogram = Histogram::default();
        assert_eq!((histogram.quantile(0.5), histogram.max()), (0, 0));
        for value in 1..=100 {
            histogram.record(value);
        }
        assert_eq!((histogram.quantile(0.5), histogram.quantile(0.99), histogram.quantile(1.0)), (50, 99, 100));
        let mut sum = Histogram::default();
        sum.record(5000);
        sum.add(&histogram);
        assert_eq!((sum.total(), sum.max(), sum.quantile(0.0)), (101, 5000, 1));
    }
}
