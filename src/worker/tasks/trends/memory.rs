//! Turns readings of counters into rates, and keeps their means in bounded memory. Reads no clock and does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;
use skep_base::types::workload::https::entry::{RouteTraffic, Traffic};
use skep_base::types::workload::stream::TaskUsage;
use skep_base::types::workload::trend::{DAY, Figures, HOUR, Series, Span, Subject, Trend};

#[derive(Default)]
pub struct Reading {
    pub at: Instant,
    /// This is `None` unless the node is an entry node.
    pub traffic: Option<Traffic>,
    /// Each task comes with the name of its service.
    pub tasks: BTreeMap<ObjectId, (String, TaskUsage)>,
}

#[derive(Default)]
pub struct Memory {
    last: Reading,
    hour: Steps,
    day: Steps,
}

impl Memory {
    pub fn record(&mut self, time_s: u64, reading: Reading) {
        let rates = rates(&self.last, &reading);
        self.hour.record(HOUR, time_s, &rates);
        self.day.record(DAY, time_s, &rates);
        self.last = reading;
    }

    /// Takes from `reading` the first counters of the tasks that have none. Returns whether there are such tasks, whose
    /// use of the processor only a later reading can show.
    pub fn note_new_tasks(&mut self, reading: &Reading) -> bool {
        let known_count = self.last.tasks.len();
        for (task, usage) in &reading.tasks {
            self.last.tasks.entry(*task).or_insert_with(|| usage.clone());
        }
        self.last.tasks.len() > known_count
    }

    pub fn trend(&self, subject: &Subject) -> Trend {
        Trend { hour: self.hour.series(subject), day: self.day.series(subject) }
    }
}

/// The steps of one span, oldest first.
#[derive(Default)]
struct Steps(VecDeque<Step>);

struct Step {
    began_s: u64,
    /// A subject counts as zero in a reading that lacks it. A task that moves to another node would otherwise count twice.
    readings: u32,
    /// Consecutive steps share the name of a subject.
    sums: Vec<(Arc<Subject>, Figures)>,
}

impl Steps {
    fn record(&mut self, span: Span, time_s: u64, rates: &BTreeMap<Subject, Figures>) {
        let began_s = time_s - time_s % span.step_s;
        // This also drops the steps that lie ahead of a clock that was set back.
        self.0.retain(|step| step.began_s <= began_s && began_s - step.began_s < span.length_s);
        let has_begun = self.0.back().is_some_and(|step| step.began_s == began_s);
        let current = if has_begun { self.0.pop_back() } else { None };
        let mut step = current.unwrap_or(Step { began_s, readings: 0, sums: Vec::new() });
        step.readings += 1;
        for (subject, figures) in rates {
            if let Some((_, sum)) = step.sums.iter_mut().find(|(known, _)| **known == *subject) {
                *sum += *figures;
            } else if step.sums.len() < MAX_SUBJECTS {
                let earlier = self.0.back().and_then(|earlier| earlier.find(subject));
                let name = earlier.map_or_else(|| Arc::new(subject.clone()), |(name, _)| name.clone());
                step.sums.push((name, *figures));
            }
        }
        step.sums.shrink_to_fit();
        self.0.push_back(step);
    }

    fn series(&self, subject: &Subject) -> Series {
        let mean = |step: &Step| {
            let (_, Figures(sums)) = step.find(subject)?;
            Some((step.began_s, Figures(sums.map(|sum| sum / step.readings as f32))))
        };
        self.0.iter().filter_map(mean).collect()
    }
}

impl Step {
    fn find(&self, subject: &Subject) -> Option<&(Arc<Subject>, Figures)> {
        self.sums.iter().find(|(known, _)| **known == *subject)
    }
}

fn rates(before: &Reading, now: &Reading) -> BTreeMap<Subject, Figures> {
    let mut rates = BTreeMap::<Subject, Figures>::new();
    for (task, (service, usage)) in &now.tasks {
        let cpu_percent = before.tasks.get(task).and_then(|(_, earlier)| usage.cpu_percent_since(earlier));
        let figures = Figures([cpu_percent.unwrap_or(0.0) as f32, usage.memory_bytes as f32 / MIB, 1.0]);
        *rates.entry(Subject::Service(service.clone())).or_default() += figures;
    }

    let (Some(earlier), Some(traffic)) = (&before.traffic, &now.traffic) else { return rates };
    let elapsed_s = now.at.since(before.at).as_secs_f32().max(1.0);
    let counters = |route: &RouteTraffic| [route.responses.iter().sum(), route.responses[4], route.latency_sum_ms];
    for (address, route) in traffic {
        let new: [u64; 3] = counters(route);
        // Counters that have fallen belong to a new shim, which began at zero.
        let old = earlier.get(address).map(counters).filter(|old| old[0] <= new[0]).unwrap_or_default();
        let gains = std::array::from_fn(|index| new[index].saturating_sub(old[index]) as f32 / elapsed_s);
        rates.insert(Subject::Site(address.clone()), Figures(gains));
    }
    rates
}

/// A subject takes about 10 KiB for both spans.
const MAX_SUBJECTS: usize = 500;
const MIB: f32 = 1024.0 * 1024.0;

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Returns a reading of `count` sites and services, whose names are their numbers. Each request took 20 ms, and each
    /// task uses half a processor and 8 MiB.
    fn reading(time_s: u64, count: u128, requests: u64) -> Reading {
        let responses = [0, requests, 0, 0, 0];
        let route = RouteTraffic { responses, latency_sum_ms: 20 * requests, ..RouteTraffic::default() };
        let task = |number| {
            let task = ObjectId(number);
            let usage = TaskUsage { task, at_ms: 1000 * time_s, cpu_ns: 500_000_000 * time_s, memory_bytes: 8 << 20 };
            (task, (format!("{number}"), usage))
        };
        Reading {
            at: Instant::default() + Duration::from_secs(time_s),
            traffic: Some((0..count).map(|number| (number.to_string(), route.clone())).collect()),
            tasks: (0..count).map(task).collect(),
        }
    }

    /// Each reading is its time, its number of subjects, and its counter of requests.
    fn check(subject: fn(String) -> Subject, readings: &[(u64, u128, u64)]) -> Trend {
        let mut memory = Memory::default();
        for &(time_s, count, requests) in readings {
            memory.record(time_s, reading(time_s, count, requests));
        }
        memory.trend(&subject("0".to_owned()))
    }

    #[test]
    fn a_missed_reading_is_a_gap_and_neither_a_new_daemon_nor_a_new_shim_is_a_peak() {
        let trend = check(Subject::Site, &[(0, 1, 9000), (30, 1, 9060), (90, 1, 9180), (120, 1, 60)]);
        assert_eq!(trend.hour, Series::from([30, 90, 120].map(|time_s| (time_s, Figures([2.0, 0.0, 40.0])))));
    }

    #[test]
    fn a_task_that_moves_to_another_node_counts_once() {
        let mut trend = check(Subject::Service, &[(270, 1, 0), (300, 1, 0), (330, 0, 0)]);
        trend.merge(check(Subject::Service, &[(300, 0, 0), (330, 1, 0)]));
        assert_eq!(trend.hour[&300], Figures([50.0, 8.0, 1.0]));
        assert_eq!(trend.day[&300].0[1..], [8.0, 1.0]);
    }

    #[test]
    fn the_first_step_of_a_task_has_its_use_of_the_processor() {
        let mut memory = Memory::default();
        assert!(memory.note_new_tasks(&reading(30, 1, 0)));
        memory.record(0, reading(31, 1, 0));
        assert_eq!(memory.trend(&Subject::Service("0".to_owned())).hour[&0], Figures([50.0, 8.0, 1.0]));
        assert!(!memory.note_new_tasks(&reading(60, 1, 0)));
    }

    #[test]
    fn a_clock_that_is_set_back_leaves_no_figures_in_the_future() {
        let trend = check(Subject::Service, &[(0, 1, 0), (900, 1, 0), (60, 1, 0)]);
        assert_eq!(trend.hour.into_keys().collect::<Vec<_>>(), [0, 60]);
    }

    #[test]
    fn twenty_sites_and_twenty_services_keep_one_day_in_under_half_a_mebibyte() {
        let mut memory = Memory::default();
        for time_s in (0..DAY.length_s + HOUR.length_s).step_by(30) {
            memory.record(time_s, reading(time_s, 20, time_s));
        }
        let trend = memory.trend(&Subject::Site("19".to_owned()));
        assert_eq!((trend.hour.len(), trend.day.len()), (120, 288));
        assert_eq!(Arc::strong_count(&memory.day.0[0].sums[0].0), 288);

        let size = |step: &Step| size_of::<Step>() + step.sums.capacity() * size_of::<(Arc<Subject>, Figures)>();
        let size_bytes: usize = memory.hour.0.iter().chain(&memory.day.0).map(size).sum();
        assert!(size_bytes < 512 << 10, "{size_bytes}");
    }
}
