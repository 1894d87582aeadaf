//! Monotonic time for decisions, wall time for people.

use std::fmt;
use std::sync::OnceLock;
#[cfg(debug_assertions)]
use std::sync::atomic::AtomicI64;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A moment on the monotonic clock, in nanoseconds since an arbitrary start.
///
/// Unlike `std::time::Instant` it can be made from a number, which is what a simulated clock does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(u64);

impl Instant {
    /// The moment `nanos` nanoseconds after the clock's start.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since the clock's start.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Time from `earlier` to `self`; zero when `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl std::ops::Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", Duration::from_nanos(self.0))
    }
}

/// The monotonic clock now. Shared by all threads of the process.
pub fn monotonic() -> Instant {
    static START: OnceLock<std::time::Instant> = OnceLock::new();
    let start = START.get_or_init(std::time::Instant::now);
    Instant(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

/// The wall clock, in milliseconds since 1970-01-01 UTC, or zero for an earlier time.
///
/// While the system clock appears unset (see [`distrust_before`]), the result is at least the floor from [`set_floor`]
/// plus the time elapsed since that call.
pub fn wall_ms() -> u64 {
    let floor = FLOOR_MS.load(Relaxed);
    let system = system_ms().saturating_add_signed(wound_ms());
    if floor == 0 || system >= UNSET_BEFORE_MS.load(Relaxed) {
        return system;
    }
    let since = monotonic().since(Instant(FLOOR_SET.load(Relaxed)));
    let passed = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    system.max(floor.saturating_add(passed))
}

/// How far [`wall_ms`] is ahead of a system clock that was never set.
pub fn correction_ms() -> u64 {
    wall_ms().saturating_sub(system_ms().saturating_add_signed(wound_ms()))
}

/// Sets a lower bound for [`wall_ms`], in milliseconds since 1970. Has no effect if `wall_ms` is already later.
///
/// A machine without a clock battery boots in 1970, but can take a later time from its saved data. `wall_ms` then
/// counts up from that time until the system clock is set.
pub fn set_floor(floor_ms: u64) {
    if floor_ms > wall_ms() {
        FLOOR_SET.store(monotonic().as_nanos(), Relaxed);
        FLOOR_MS.store(floor_ms, Relaxed);
    }
}

/// Treats the system clock as unset while it is earlier than `possible_ms`. From `possible_ms` on, `wall_ms` returns
/// the system time and ignores the floor, because the floor may have come from a clock that was fast.
pub fn distrust_before(possible_ms: u64) {
    UNSET_BEFORE_MS.store(possible_ms, Relaxed);
}

static UNSET_BEFORE_MS: AtomicU64 = AtomicU64::new(u64::MAX);
static FLOOR_MS: AtomicU64 = AtomicU64::new(0);
/// The monotonic time at which the floor was set, in nanoseconds.
static FLOOR_SET: AtomicU64 = AtomicU64::new(0);

/// The system's clock.
fn system_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |elapsed| u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}

/// Advances this process's wall clock, for example to age certificates in a test. Available only with debug assertions,
/// and through no flag or environment variable.
#[cfg(debug_assertions)]
pub fn wind(by: Duration) {
    WOUND_MS.fetch_add(i64::try_from(by.as_millis()).unwrap_or(i64::MAX), Relaxed);
}

/// Resets this process's wall clock to 1970, as on a machine without a clock battery. For tests only, like [`wind`].
#[cfg(debug_assertions)]
pub fn unset() {
    WOUND_MS.store(i64::try_from(system_ms()).map_or(i64::MIN, i64::wrapping_neg), Relaxed);
}

#[cfg(debug_assertions)]
static WOUND_MS: AtomicI64 = AtomicI64::new(0);

/// The offset that tests have added to the wall clock. It simulates elapsed time, not a clock step.
#[cfg(debug_assertions)]
pub fn wound_ms() -> i64 {
    WOUND_MS.load(Relaxed)
}

#[cfg(not(debug_assertions))]
pub const fn wound_ms() -> i64 {
    0
}
