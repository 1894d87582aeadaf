//! Counters, gauges and histograms, one registry per node, printed in Prometheus text format.
//!
//! A name is `skep_<subsystem>_<what>_<unit>`, with labels as `{queue="peers"}` in the name itself.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::metrics_text::{write_header, write_successor};

/// A number that only grows.
#[derive(Clone, Debug, Default)]
pub struct Counter(Arc<AtomicU64>);

impl Counter {
    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    /// The value now.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A number that goes up and down.
#[derive(Clone, Debug, Default)]
pub struct Gauge(Arc<Level>);

#[derive(Debug, Default)]
struct Level {
    value: AtomicU64,
    /// The value's upper bound, or zero if none was set.
    limit: AtomicU64,
}

impl Gauge {
    /// Records the value's upper bound, such as a queue's capacity. The gauge does not enforce it.
    pub fn set_limit(&self, limit: u64) {
        self.0.limit.store(limit, Relaxed);
    }

    /// The value's upper bound, or zero if none was set.
    pub fn limit(&self) -> u64 {
        self.0.limit.load(Relaxed)
    }

    /// Sets the value.
    pub fn set(&self, value: u64) {
        self.0.value.store(value, Relaxed);
    }

    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.value.fetch_add(amount, Relaxed);
    }

    /// Subtracts `amount`.
    pub fn sub(&self, amount: u64) {
        self.0.value.fetch_sub(amount, Relaxed);
    }

    /// The value now.
    pub fn get(&self) -> u64 {
        // A queue's sender and receiver update its depth without a lock, so treat a value that wrapped below zero as 0.
        let value = self.0.value.load(Relaxed);
        if value > u64::MAX / 2 { 0 } else { value }
    }
}

/// Durations in power-of-two buckets from 1 µs to about 17 s.
#[derive(Clone, Debug, Default)]
pub struct Histogram(Arc<Buckets>);

/// The last bucket has no upper bound.
const BUCKETS: usize = 26;

#[derive(Debug, Default)]
struct Buckets {
    counts: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
    /// A ring of the latest samples, each stored as its bucket index plus one. Zero marks an empty slot.
    last: [AtomicU8; RECENT_SAMPLES],
    next: AtomicUsize,
}

/// The number of samples that [`Histogram::recent_median_us`] uses.
const RECENT_SAMPLES: usize = 32;

impl Histogram {
    /// Counts one duration.
    pub fn record(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = (64 - us.leading_zeros() as usize).min(BUCKETS - 1);
        self.0.counts[bucket].fetch_add(1, Relaxed);
        self.0.sum_us.fetch_add(us, Relaxed);
        let place = self.0.next.fetch_add(1, Relaxed) % RECENT_SAMPLES;
        self.0.last[place].store(bucket as u8 + 1, Relaxed);
    }

    /// The median of the last few dozen samples in microseconds, rounded up to its bucket's bound, or zero without
    /// samples. An all-time median would hide a recent slowdown.
    pub fn recent_median_us(&self) -> u64 {
        let mut last = self.0.last.each_ref().map(|bucket| bucket.load(Relaxed));
        last.sort_unstable();
        let known = &last[last.partition_point(|bucket| *bucket == 0)..];
        known.get(known.len().saturating_sub(1) / 2).map_or(0, |bucket| 1 << (bucket - 1))
    }

    /// Durations counted so far.
    pub fn count(&self) -> u64 {
        self.0.counts.iter().map(|count| count.load(Relaxed)).sum()
    }

    /// The upper bound, in microseconds, of the bucket that holds the `fraction` quantile; zero when empty.
    pub fn quantile_us(&self, fraction: f64) -> u64 {
        let wanted = (self.count() as f64 * fraction).ceil() as u64;
        let mut seen = 0;
        for (bucket, count) in self.0.counts.iter().enumerate() {
            seen += count.load(Relaxed);
            if seen >= wanted && seen > 0 {
                return 1 << bucket;
            }
        }
        0
    }
}

#[derive(Clone, Debug)]
enum Metric {
    Counter(Counter),
    Gauge(Gauge),
    Histogram(Histogram),
}

/// The metrics of one node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Metrics(Arc<Mutex<BTreeMap<String, Metric>>>);

impl Metrics {
    /// The counter of this name, made on first use.
    pub fn counter(&self, name: &str) -> Counter {
        match self.entry(name, || Metric::Counter(Counter::default())) {
            Metric::Counter(counter) => counter,
            _ => panic!("metric {name} is not a counter"),
        }
    }

    /// The gauge of this name, made on first use.
    pub fn gauge(&self, name: &str) -> Gauge {
        match self.entry(name, || Metric::Gauge(Gauge::default())) {
            Metric::Gauge(gauge) => gauge,
            _ => panic!("metric {name} is not a gauge"),
        }
    }

    /// The depth gauge of a queue.
    pub fn queue(&self, queue: &str) -> Gauge {
        self.gauge(&format!("skep_queue_depth{{queue=\"{queue}\"}}"))
    }

    /// The name, depth and capacity of every queue.
    pub fn queues(&self) -> Vec<(String, u64, u64)> {
        let depth = |(name, metric): (&String, &Metric)| match metric {
            Metric::Gauge(gauge) => {
                let queue = name.strip_prefix("skep_queue_depth{queue=\"")?.strip_suffix("\"}")?;
                Some((queue.to_owned(), gauge.get(), gauge.limit()))
            }
            _ => None,
        };
        self.lock().iter().filter_map(depth).collect()
    }

    /// The histogram of this name, made on first use.
    pub fn histogram(&self, name: &str) -> Histogram {
        match self.entry(name, || Metric::Histogram(Histogram::default())) {
            Metric::Histogram(histogram) => histogram,
            _ => panic!("metric {name} is not a histogram"),
        }
    }

    /// Removes a metric, such as the round trip of a peer that left.
    pub fn remove(&self, name: &str) {
        self.lock().remove(name);
    }

    /// All metrics in Prometheus text format, in order of name.
    pub fn render(&self) -> String {
        self.render_with(&[""])
    }

    /// Like [`Self::render`], but only for metrics whose names begin with one of `prefixes`.
    #[doc(hidden)]
    pub fn render_with(&self, prefixes: &[&str]) -> String {
        let mut text = String::new();
        let mut last_family = String::new();
        for (name, metric) in self.lock().iter().filter(|(name, _)| prefixes.iter().any(|it| name.starts_with(it))) {
            let family = name.split('{').next().unwrap_or(name);
            let kind = match metric {
                Metric::Counter(_) => "counter",
                Metric::Gauge(_) => "gauge",
                Metric::Histogram(_) => "histogram",
            };
            if family != last_family {
                write_header(&mut text, family, kind);
                family.clone_into(&mut last_family);
            }
            match metric {
                Metric::Counter(counter) => {
                    let _ = writeln!(text, "{name} {}", counter.get());
                }
                Metric::Gauge(gauge) => {
                    let _ = writeln!(text, "{name} {}", gauge.get());
                    write_successor(&mut text, name, &[(String::new(), gauge.get().into())]);
                }
                Metric::Histogram(histogram) => render_histogram(&mut text, name, histogram),
            }
        }
        text
    }

    fn entry(&self, name: &str, make: impl FnOnce() -> Metric) -> Metric {
        self.lock().entry(name.to_owned()).or_insert_with(make).clone()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Metric>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

fn render_histogram(text: &mut String, name: &str, histogram: &Histogram) {
    let mut total = 0;
    for (bucket, count) in histogram.0.counts.iter().enumerate() {
        total += count.load(Relaxed);
        if bucket < BUCKETS - 1 {
            let bound = (1_u64 << bucket) as f64 / 1e6;
            let _ = writeln!(text, "{name}_bucket{{le=\"{bound}\"}} {total}");
        }
    }
    let _ = writeln!(text, "{name}_bucket{{le=\"+Inf\"}} {total}");
    let _ = writeln!(text, "{name}_sum {}", histogram.0.sum_us.load(Relaxed) as f64 / 1e6);
    let _ = writeln!(text, "{name}_count {total}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recent_median_ignores_old_samples() {
        let histogram = Histogram::default();
        assert_eq!(histogram.recent_median_us(), 0);
        for _ in 0..10_000 {
            histogram.record(Duration::from_micros(100));
        }
        assert_eq!(histogram.recent_median_us(), 128);
        for _ in 0..RECENT_SAMPLES {
            histogram.record(Duration::from_millis(100));
        }
        assert_eq!((histogram.recent_median_us(), histogram.quantile_us(0.5)), (131_072, 128));
    }

    #[test]
    fn a_histogram_reports_the_bucket_bound_of_a_quantile() {
        let histogram = Histogram::default();
        for _ in 0..99 {
            histogram.record(Duration::from_micros(100));
        }
        histogram.record(Duration::from_millis(100));
        assert_eq!((histogram.quantile_us(0.5), histogram.quantile_us(1.0)), (128, 131_072));
    }

    #[test]
    fn labels_share_one_type_line() {
        let metrics = Metrics::default();
        metrics.queue("a").set(1);
        metrics.queue("b").set(2);
        let expected =
            "# TYPE skep_queue_depth gauge\nskep_queue_depth{queue=\"a\"} 1\nskep_queue_depth{queue=\"b\"} 2\n";
        assert_eq!(
            metrics.render(),
            format!("# HELP skep_queue_depth Items waiting in an internal queue.\n{expected}")
        );
    }

    #[test]
    fn a_duration_above_the_last_bound_is_counted_under_infinity_only() {
        let metrics = Metrics::default();
        metrics.histogram("h").record(Duration::from_secs(60));
        assert!(metrics.render().contains("h_bucket{le=\"16.777216\"} 0\nh_bucket{le=\"+Inf\"} 1\n"));
    }
}
