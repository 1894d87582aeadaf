//! Runs blocking jobs on a bounded number of threads, which exist only while there is work.
//!
//! Each job belongs to a group, such as a service. Jobs that hang cannot hold up the others, for two reasons. A job that has
//! run for a while stops counting against [`Limits::recent`]. And a group gets another thread only while it has fewer than
//! are free, so one group takes at most half of [`Limits::threads`], the next one half of the rest, and so on.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};

/// Callers bound the queue: a task has at most one job in each pool. Clones share the threads.
#[derive(Clone)]
pub struct Pool {
    name: &'static str,
    state: Arc<Mutex<State>>,
}

/// How many jobs run at a time.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Of the jobs that began less than [`SLOW`] ago.
    pub recent: usize,
    /// Of all jobs.
    pub threads: usize,
}

struct State {
    queue: Queue<Box<dyn FnOnce() + Send>>,
    /// A thread was started and has not looked for a job yet.
    is_spawning: bool,
}

/// Decides which job begins next. Reads no clock.
struct Queue<J> {
    limits: Limits,
    groups: BTreeMap<String, Group<J>>,
    /// The group and the start of each running job, by its number.
    running: BTreeMap<u64, (String, Instant)>,
    submitted: u64,
}

struct Group<J> {
    waiting: VecDeque<(u64, J)>,
    running: usize,
}

impl Pool {
    pub fn new(name: &'static str, limits: Limits) -> Self {
        Self { name, state: Arc::new(Mutex::new(State { queue: Queue::new(limits), is_spawning: false })) }
    }

    /// The jobs of one group begin in the order of submission.
    pub fn submit(&self, group: &str, job: impl FnOnce() + Send + 'static) {
        lock(&self.state).queue.push(group, Box::new(job));
        self.resume();
    }

    /// Starts a thread if a job may begin. Returns whether jobs wait. The call must then be repeated soon, because running jobs
    /// turn slow, and starting a thread can fail.
    pub fn resume(&self) -> bool {
        let mut state = lock(&self.state);
        if !state.is_spawning && state.queue.next_group(monotonic()).is_some() {
            let pool = self.clone();
            match thread::spawn(self.name, move || pool.work()) {
                Ok(_) => state.is_spawning = true,
                Err(error) => warn!("cannot start the thread {}: {error}", self.name),
            }
        }
        state.queue.groups.values().any(|group| !group.waiting.is_empty())
    }

    fn work(&self) {
        let mut state = lock(&self.state);
        state.is_spawning = false;
        while let Some((number, job)) = state.queue.begin(monotonic()) {
            drop(state);
            self.resume();
            job();
            state = lock(&self.state);
            state.queue.finish(number);
        }
    }
}

impl<J> Queue<J> {
    const fn new(limits: Limits) -> Self {
        Self { limits, groups: BTreeMap::new(), running: BTreeMap::new(), submitted: 0 }
    }

    fn push(&mut self, group: &str, job: J) {
        self.submitted += 1;
        let group = self.groups.entry(group.to_owned()).or_insert(Group { waiting: VecDeque::new(), running: 0 });
        group.waiting.push_back((self.submitted, job));
    }

    /// The group with the fewest running jobs goes first, and among those the one that has waited longest.
    fn next_group(&self, now: Instant) -> Option<&String> {
        let recent = self.running.values().filter(|(_, began)| now.since(*began) < SLOW).count();
        if recent >= self.limits.recent {
            return None;
        }
        let ranked = self.groups.iter().filter_map(|(name, it)| Some((it.running, it.waiting.front()?.0, name)));
        let (running, _, name) = ranked.min()?;
        (running < self.limits.threads - self.running.len()).then_some(name)
    }

    fn begin(&mut self, now: Instant) -> Option<(u64, J)> {
        let name = self.next_group(now)?.clone();
        let group = self.groups.get_mut(&name)?;
        let (number, job) = group.waiting.pop_front()?;
        group.running += 1;
        self.running.insert(number, (name, now));
        Some((number, job))
    }

    fn finish(&mut self, number: u64) {
        let Some((name, _)) = self.running.remove(&number) else { return };
        let Some(group) = self.groups.get_mut(&name) else { return };
        group.running -= 1;
        if group.running == 0 && group.waiting.is_empty() {
            self.groups.remove(&name);
        }
    }
}

/// Waits for a pull in a pool, and tells `progress` its text every two seconds, until that wants no more.
pub fn await_pull(
    progress: &dyn Fn(String) -> bool,
    mut look: impl FnMut() -> ControlFlow<Result<(), String>, String>,
) -> Result<(), String> {
    let mut looks = 0_u64;
    loop {
        looks += 1;
        match look() {
            ControlFlow::Break(result) => return result,
            ControlFlow::Continue(text) if looks % 100 == 25 && !progress(text.clone()) => return Ok(()),
            ControlFlow::Continue(_) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}

/// A healthy engine starts a container in well under this time.
const SLOW: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    /// Submits 100 jobs of a group, and lets a minute pass in which none ends. Returns the numbers of those that began.
    fn hang(queue: &mut Queue<()>, now: &mut Instant, group: &str) -> Vec<u64> {
        for _ in 0..100 {
            queue.push(group, ());
        }
        let mut begun = Vec::new();
        for _ in 0..60 {
            *now = *now + Duration::from_secs(1);
            begun.extend(std::iter::from_fn(|| queue.begin(*now)).map(|(number, ())| number));
        }
        begun
    }

    #[test]
    fn each_group_whose_jobs_hang_takes_half_of_the_free_threads() {
        let mut queue = Queue::new(Limits { recent: 8, threads: 32 });
        let mut now = Instant::default();
        let taken = ["a", "b", "c", "d", "e", "f", "g"].map(|group| hang(&mut queue, &mut now, group).len());
        assert_eq!(taken, [16, 8, 4, 2, 1, 1, 0]);
        // The thread goes to the group that has none.
        queue.finish(1);
        assert_eq!((queue.begin(now), queue.begin(now)), (Some((601, ())), None));
    }

    #[test]
    fn a_slow_job_makes_room_and_a_backlog_does_not_delay_another_group() {
        let mut queue = Queue::new(Limits { recent: 2, threads: 32 });
        let start = Instant::default();
        for job in ["a1", "a2", "a3", "a4", "b1"] {
            queue.push(&job[..1], job);
        }
        let mut begin = |now| std::iter::from_fn(|| queue.begin(now)).map(|(_, job)| job).collect::<Vec<_>>();
        assert_eq!(begin(start), ["a1", "b1"]);
        assert!(begin(start + SLOW / 2).is_empty());
        assert_eq!(begin(start + SLOW), ["a2", "a3"]);
    }
}
