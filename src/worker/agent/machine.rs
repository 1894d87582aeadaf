//! Decides when to renew the certificate, which roots to trust, and when to report. Reads no clock and does no I/O.
//!
//! The caller passes two times: the monotonic clock paces retries, and the managers' clock gives the certificate's age.

use std::time::Duration;

use skep_base::pki::BACKDATED_MS;
use skep_base::sys::backoff::{self, Backoff};
use skep_base::sys::entropy::SeededEntropy;
use skep_base::sys::time::Instant;
use skep_base::types::Role;

/// The backoff after the first failure. It doubles with each further failure (swarmkit's `ca/renewer.go`).
const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// The longest pause between attempts.
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);
/// The longest pause while the certificate is expired.
const EXPIRED_PAUSE: Duration = Duration::from_secs(60);
/// How long renewal requests are ignored after a renewal. A manager repeats its request until it learns of the new
/// certificate.
const SETTLING: Duration = Duration::from_secs(10);
/// The backoff after the first failed report. It doubles up to [`REPORT_LONGEST`].
const REPORT_FIRST: Duration = Duration::from_secs(1);
const REPORT_LONGEST: Duration = Duration::from_secs(60);

/// The fields of a certificate that the machine uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The role in the certificate.
    pub role: Role,
    /// The start of validity, milliseconds since 1970.
    pub not_before_ms: u64,
    /// The end of validity, milliseconds since 1970.
    pub not_after_ms: u64,
}

/// An input to the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Time passed.
    Tick,
    /// The swarm sent this node's desired state.
    Told {
        /// The node's current role.
        role: Role,
        /// Whether the node should renew its certificate.
        renew: bool,
        /// The roots to trust, PEM.
        roots: String,
    },
    /// An unauthenticated peer offered these roots (PEM). They are verified before use, like those of [`Event::Told`].
    Offered(String),
    /// [`Effect::Renew`] succeeded. The new certificate is on disk and in use.
    Renewed(Facts),
    /// [`Effect::Renew`] failed.
    NotRenewed,
    /// A manager rejected the certificate as expired, regardless of this node's clock.
    Refused,
    /// The roots are on disk and in use.
    Trusted(String),
    /// The offered roots did not sign this node's certificate.
    NotTrusted,
    /// The offered roots could not be saved.
    NotWritten,
    /// The swarm received the report.
    Reported,
    /// The report failed.
    NotReported,
    /// The node connected to a manager, so failed requests may now succeed.
    Connected,
}

/// An action for the caller. The machine does not repeat an effect until an event has reported its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Request a new certificate. Answer with [`Event::Renewed`] or [`Event::NotRenewed`].
    Renew,
    /// If this node's certificate is valid under these roots, save and use them. Answer with [`Event::Trusted`],
    /// [`Event::NotTrusted`] or [`Event::NotWritten`].
    Trust(String),
    /// Report the node's description and its certificate's issuer to the swarm. Answer with [`Event::Reported`] or
    /// [`Event::NotReported`].
    Report,
}

/// The state of an exponential backoff.
#[derive(Clone, Copy, Debug, Default)]
struct Retry {
    failures: u32,
    /// The earliest time of the next attempt.
    at: Instant,
}

/// The agent's state machine.
#[derive(Debug)]
pub struct Machine {
    held: Facts,
    /// The roots in use.
    roots: String,
    /// The time of the scheduled renewal, milliseconds since 1970.
    due_ms: u64,
    /// The role that the swarm says this node has; `None` until it has said so.
    role: Option<Role>,
    /// Whether the swarm has requested a renewal.
    wanted: bool,
    /// `wanted` is ignored until this time.
    settled: Instant,
    /// A manager has refused the certificate.
    refused: bool,
    renewing: bool,
    retry: Retry,
    /// Whether the last renewal returned a certificate that already needs renewal.
    still_due: bool,
    /// Roots that were offered and are not in use.
    offered: Option<String>,
    /// Whether `offered` needs a check. Roots are checked when offered, and again after each renewal.
    unchecked: bool,
    trusting: bool,
    trust_retry: Retry,
    /// Whether a report is pending.
    unreported: bool,
    reporting: bool,
    report_retry: Retry,
    /// The time of the last step.
    last_step: Instant,
    jitter: SeededEntropy,
}

impl Machine {
    /// A machine for a node that holds this certificate and trusts these roots. `seed` spreads the renewals of nodes
    /// that joined together.
    pub fn new(held: Facts, roots: String, seed: u64) -> Self {
        let mut machine = Self {
            held,
            roots,
            due_ms: 0,
            role: None,
            wanted: false,
            settled: Instant::default(),
            refused: false,
            renewing: false,
            retry: Retry::default(),
            still_due: false,
            offered: None,
            unchecked: false,
            trusting: false,
            trust_retry: Retry::default(),
            unreported: true,
            reporting: false,
            report_retry: Retry::default(),
            last_step: Instant::default(),
            jitter: SeededEntropy::new(seed),
        };
        machine.due_ms = machine.choose_renewal_time();
        machine
    }

    /// Takes one event and says what must be done, in order.
    pub fn step(&mut self, now: Instant, now_ms: u64, event: Event) -> Vec<Effect> {
        self.last_step = now;
        match event {
            Event::Tick => {}
            Event::Told { role, renew, roots } => self.on_told(role, renew, roots),
            Event::Offered(roots) => self.on_offered(roots),
            Event::Renewed(held) => self.on_renewed(now, now_ms, held),
            Event::NotRenewed => {
                self.renewing = false;
                self.still_due = false;
                self.pause_renewals(now, now_ms);
            }
            Event::Refused => self.refused = true,
            Event::Trusted(roots) => {
                self.trusting = false;
                self.trust_retry = Retry::default();
                self.roots = roots;
                if self.offered.as_ref() == Some(&self.roots) {
                    self.offered = None;
                }
                self.unreported = true;
            }
            // Do not retry: the result stays the same until the roots or the certificate change.
            Event::NotTrusted => self.trusting = false,
            Event::NotWritten => {
                self.trusting = false;
                self.unchecked = self.offered.is_some();
                self.trust_retry = self.back_off(now, self.trust_retry, FIRST_PAUSE, EXPIRED_PAUSE);
            }
            Event::Reported => {
                self.reporting = false;
                self.report_retry = Retry::default();
            }
            Event::NotReported => {
                self.reporting = false;
                self.unreported = true;
                self.report_retry = self.back_off(now, self.report_retry, REPORT_FIRST, REPORT_LONGEST);
            }
            Event::Connected => {
                self.report_retry = Retry::default();
                // Each renewal restarts the session. That reconnect must not trigger the next renewal.
                if !self.still_due {
                    self.retry = Retry::default();
                }
            }
        }
        self.act(now, now_ms)
    }

    fn act(&mut self, now: Instant, now_ms: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        if self.unchecked && !self.trusting && now >= self.trust_retry.at {
            self.unchecked = false;
            if let Some(roots) = &self.offered {
                self.trusting = true;
                effects.push(Effect::Trust(roots.clone()));
            }
        }
        if self.is_expired(now_ms) && !self.still_due {
            // The monotonic clock stops during a suspend, so a long backoff may still run after the certificate has
            // expired. Shorten it.
            self.retry.at = self.retry.at.min(now + EXPIRED_PAUSE);
        }
        if !self.renewing && now >= self.retry.at && self.needs_renewal(now, now_ms) {
            self.renewing = true;
            effects.push(Effect::Renew);
        }
        // A node with an expired certificate may only request a new one, so it cannot report.
        if self.unreported && !self.reporting && now >= self.report_retry.at && !self.is_expired(now_ms) {
            self.reporting = true;
            self.unreported = false;
            effects.push(Effect::Report);
        }
        effects
    }

    fn on_told(&mut self, role: Role, renew: bool, roots: String) {
        // A new role or a new renewal request resets the backoff.
        if self.role != Some(role) || (renew && !self.wanted) {
            self.retry = Retry::default();
        }
        self.role = Some(role);
        self.wanted = renew;
        self.on_offered(roots);
    }

    fn on_offered(&mut self, roots: String) {
        if roots.is_empty() || roots == self.roots {
            self.offered = None;
        } else if self.offered.as_ref() != Some(&roots) {
            self.offered = Some(roots);
            self.unchecked = true;
        }
    }

    fn on_renewed(&mut self, now: Instant, now_ms: u64, held: Facts) {
        self.renewing = false;
        self.held = held;
        self.due_ms = self.choose_renewal_time();
        self.settled = now + SETTLING;
        self.unreported = true;
        self.unchecked = self.offered.is_some();
        // Back off if the new certificate has the wrong role, or may already be due by this node's clock or a
        // manager's. Otherwise renewals would loop without pause.
        let refused = std::mem::take(&mut self.refused);
        self.still_due = self.needs_renewal(now, now_ms);
        if refused || self.still_due {
            self.pause_renewals(now, now_ms);
        } else {
            self.retry = Retry::default();
        }
    }

    /// Schedules the next renewal attempt, normally no later than shortly after expiry. With an expired certificate the
    /// node has no session, so no event would tell it that the managers are back.
    fn pause_renewals(&mut self, now: Instant, now_ms: u64) {
        let left = Duration::from_millis(self.held.not_after_ms.saturating_sub(now_ms));
        let longest = match self.still_due && left.is_zero() {
            // The managers are reachable, but this node's clock is wrong: the next certificate would look expired too.
            true => LONGEST_PAUSE,
            false => left.clamp(EXPIRED_PAUSE, LONGEST_PAUSE),
        };
        self.retry = self.back_off(now, self.retry, FIRST_PAUSE, longest);
    }

    /// Whether there is a reason to ask for a certificate now.
    fn needs_renewal(&self, now: Instant, now_ms: u64) -> bool {
        let other_role = self.role.is_some_and(|role| role != self.held.role);
        // The issuer's clock was ahead and has been corrected. The certificate would otherwise last for too long.
        let from_the_future = now_ms < self.held.not_before_ms;
        let ordered = self.refused || (self.wanted && now >= self.settled);
        other_role || ordered || now_ms >= self.due_ms || from_the_future
    }

    fn is_expired(&self, now_ms: u64) -> bool {
        now_ms / 1000 > self.held.not_after_ms / 1000
    }

    /// A random moment between half and four fifths of the certificate's life.
    fn choose_renewal_time(&mut self) -> u64 {
        let Facts { not_before_ms, not_after_ms, .. } = self.held;
        // Exclude the backdating from the lifetime, unless the certificate is too short-lived to have been backdated.
        let begin_ms = Some(not_before_ms.saturating_add(BACKDATED_MS)).filter(|begin| *begin < not_after_ms);
        let begin_ms = begin_ms.unwrap_or(not_before_ms);
        let life_ms = not_after_ms.saturating_sub(begin_ms);
        begin_ms + life_ms / 2 + self.jitter.below(life_ms / 10 * 3 + 1)
    }

    /// Advances a backoff. The pause is jittered to 50-100 % of its length, so that nodes that failed together do not
    /// retry together.
    fn back_off(&mut self, now: Instant, retry: Retry, first: Duration, longest: Duration) -> Retry {
        let pause = Backoff::new(first, longest).doubled(retry.failures);
        let at = now + backoff::jitter_in_whole_ms(pause, &mut self.jitter);
        Retry { failures: retry.failures.saturating_add(1), at }
    }

    /// The time of the scheduled renewal, milliseconds since 1970.
    pub const fn renews_at_ms(&self) -> u64 {
        self.due_ms
    }

    /// The latest time for the next [`Event::Tick`], by the monotonic clock. The wall clock may make a renewal due
    /// earlier.
    pub fn next_deadline(&self) -> Option<Instant> {
        let renewal = (!self.renewing && self.retry.failures > 0).then_some(self.retry.at);
        let report = (self.unreported && !self.reporting).then_some(self.report_retry.at);
        let trust = (self.unchecked && !self.trusting).then_some(self.trust_retry.at);
        // Skip past deadlines: those actions are waiting for a certificate or for the wall clock.
        renewal.into_iter().chain(report).chain(trust).filter(|at| *at > self.last_step).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const DAY_MS: u64 = 24 * HOUR_MS;
    /// When the test certificate was signed.
    const SIGNED_MS: u64 = 1_000 * DAY_MS;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    /// A certificate signed at `signed_ms` with a lifetime of `life_ms`.
    fn facts(role: Role, signed_ms: u64, life_ms: u64) -> Facts {
        Facts { role, not_before_ms: signed_ms - BACKDATED_MS, not_after_ms: signed_ms + life_ms }
    }

    fn told(role: Role, renew: bool, roots: &str) -> Event {
        Event::Told { role, renew, roots: roots.to_owned() }
    }

    /// A machine whose monotonic and wall clocks advance together.
    struct Fixture {
        machine: Machine,
        seconds: u64,
    }

    impl Fixture {
        /// A worker that has sent its first report and received its unchanged role.
        fn new(life_ms: u64) -> Self {
            let machine = Machine::new(facts(Role::Worker, SIGNED_MS, life_ms), "root".to_owned(), 7);
            let mut fixture = Self { machine, seconds: 0 };
            fixture.check(0, Event::Tick, &[Effect::Report]);
            fixture.check(0, Event::Reported, &[]);
            fixture.check(0, told(Role::Worker, false, "root"), &[]);
            fixture
        }

        fn now_ms(&self) -> u64 {
            SIGNED_MS + self.seconds * 1000
        }

        /// Advances the clocks by `seconds`, steps the machine and checks the effects.
        #[track_caller]
        fn check(&mut self, seconds: u64, event: Event, expected: &[Effect]) {
            self.seconds += seconds;
            let effects = self.machine.step(at(self.seconds), self.now_ms(), event);
            assert_eq!(effects, expected, "after {} s", self.seconds);
        }

        /// Ticks until the machine returns effects. Returns the elapsed seconds.
        #[track_caller]
        fn wait(&mut self, step: u64, expected: &[Effect]) -> u64 {
            for waited in (step..).step_by(usize::try_from(step).expect("small")).take(200_000) {
                self.seconds += step;
                let effects = self.machine.step(at(self.seconds), self.now_ms(), Event::Tick);
                if !effects.is_empty() {
                    assert_eq!(effects, expected);
                    return waited;
                }
            }
            panic!("nothing happens any more");
        }
    }

    #[test]
    fn a_certificate_is_renewed_between_half_and_four_fifths_of_its_life() {
        let mut moments = Vec::new();
        for life_ms in [HOUR_MS, DAY_MS, 90 * DAY_MS] {
            for seed in 0..50 {
                let machine = Machine::new(facts(Role::Manager, SIGNED_MS, life_ms), String::new(), seed);
                let part = (machine.renews_at_ms() - SIGNED_MS) as f64 / life_ms as f64;
                assert!((0.5..=0.8).contains(&part), "{part}");
                moments.push((part * 100.0) as u64);
            }
        }
        moments.sort_unstable();
        moments.dedup();
        assert!(moments.len() > 15, "the moments are not spread: {moments:?}");
        // A certificate that is not backdated.
        let facts = Facts { role: Role::Worker, not_before_ms: SIGNED_MS, not_after_ms: SIGNED_MS + HOUR_MS };
        let machine = Machine::new(facts, String::new(), 1);
        assert!((SIGNED_MS + HOUR_MS / 2..=SIGNED_MS + HOUR_MS / 5 * 4).contains(&machine.renews_at_ms()));
    }

    #[test]
    fn a_renewal_by_age_happens_once_and_again_in_the_next_life() {
        let mut fixture = Fixture::new(HOUR_MS);
        let waited = fixture.wait(1, &[Effect::Renew]);
        assert!((1800..=2880).contains(&waited), "{waited}");
        fixture.check(1, Event::Tick, &[]);
        let renewed = facts(Role::Worker, fixture.now_ms(), HOUR_MS);
        fixture.check(1, Event::Renewed(renewed), &[Effect::Report]);
        fixture.check(0, Event::Reported, &[]);
        let waited = fixture.wait(1, &[Effect::Renew]);
        assert!((1795..=2880).contains(&waited), "{waited}");
    }

    #[test]
    fn a_renewal_that_fails_is_tried_again_ever_less_often_up_to_once_an_hour() {
        let mut fixture = Fixture::new(90 * DAY_MS);
        fixture.wait(60, &[Effect::Renew]);
        let mut pauses = Vec::new();
        for _ in 0..14 {
            fixture.check(0, Event::NotRenewed, &[]);
            pauses.push(fixture.wait(1, &[Effect::Renew]));
        }
        for (failure, pause) in pauses.iter().enumerate() {
            let full = (5 << failure).min(3600);
            assert!((full / 2..=full + 1).contains(pause), "{failure}: {pauses:?}");
        }
        assert!(pauses[12] >= 1800);
        // A reconnect ends the pause and resets the backoff.
        fixture.check(0, Event::NotRenewed, &[]);
        fixture.check(1, Event::Connected, &[Effect::Renew]);
        fixture.check(0, Event::NotRenewed, &[]);
        assert!(fixture.wait(1, &[Effect::Renew]) <= 6);
    }

    #[test]
    fn a_renewal_that_fails_is_tried_again_every_minute_once_the_certificate_is_over() {
        let mut fixture = Fixture::new(HOUR_MS);
        fixture.wait(1, &[Effect::Renew]);
        let mut pause = 0;
        while fixture.seconds < 3 * 3600 {
            let left = 3600_u64.saturating_sub(fixture.seconds);
            fixture.check(0, Event::NotRenewed, &[]);
            pause = fixture.wait(1, &[Effect::Renew]);
            assert!(pause <= left.max(60), "{pause} s, with {left} s left");
        }
        assert!(pause >= 30, "{pause}");
    }

    #[test]
    fn a_certificate_that_managers_refuse_is_renewed_whatever_our_clock_says() {
        let mut fixture = Fixture::new(90 * DAY_MS);
        let renew = |fixture: &mut Fixture| {
            let renewed = facts(Role::Worker, fixture.now_ms(), 90 * DAY_MS);
            fixture.check(0, Event::Renewed(renewed), &[Effect::Report]);
            fixture.check(0, Event::Reported, &[]);
        };
        fixture.check(1, Event::Refused, &[Effect::Renew]);
        // A manager whose clock is far ahead refuses the new certificates too.
        let mut pause = 0;
        for _ in 0..14 {
            renew(&mut fixture);
            fixture.check(0, Event::Refused, &[]);
            pause = fixture.wait(1, &[Effect::Renew]);
        }
        assert!(pause >= 1800, "{pause}");
        // A manager that accepts the certificate resets the backoff.
        renew(&mut fixture);
        fixture.check(0, Event::Connected, &[]);
        fixture.check(1, Event::Refused, &[Effect::Renew]);
    }

    #[test]
    fn an_expired_certificate_is_renewed_at_once_and_reports_only_after_it() {
        let mut machine = Machine::new(facts(Role::Manager, SIGNED_MS, HOUR_MS), "root".to_owned(), 1);
        let long_after = SIGNED_MS + 300 * DAY_MS;
        assert_eq!(machine.step(at(0), long_after, Event::Tick), [Effect::Renew]);
        assert_eq!(machine.step(at(1), long_after, Event::NotRenewed), []);
        assert_eq!(machine.step(at(7), long_after, Event::Tick), [Effect::Renew]);
        let renewed = Event::Renewed(facts(Role::Manager, long_after, HOUR_MS));
        assert_eq!(machine.step(at(8), long_after, renewed), [Effect::Report]);
    }

    #[test]
    fn an_order_to_renew_is_followed_at_once_and_once() {
        let mut fixture = Fixture::new(90 * DAY_MS);
        fixture.check(1, told(Role::Worker, true, "root"), &[Effect::Renew]);
        fixture.check(1, told(Role::Worker, true, "root"), &[]);
        let renewed = facts(Role::Worker, fixture.now_ms(), 90 * DAY_MS);
        fixture.check(1, Event::Renewed(renewed), &[Effect::Report]);
        fixture.check(0, Event::Reported, &[]);
        // The manager that we talk to has not heard of the new certificate yet.
        fixture.check(1, told(Role::Worker, true, "root"), &[]);
        fixture.check(1, told(Role::Worker, false, "root"), &[]);
        fixture.check(1, told(Role::Worker, true, "other"), &[Effect::Trust("other".to_owned())]);
        fixture.check(1, Event::Trusted("other".to_owned()), &[Effect::Report]);
        fixture.check(0, Event::Reported, &[]);
        // A renewal request that outlasts the settling time counts as a new request.
        fixture.check(8, Event::Tick, &[Effect::Renew]);
    }

    #[test]
    fn a_new_role_is_asked_for_until_it_comes() {
        let mut fixture = Fixture::new(90 * DAY_MS);
        fixture.check(1, told(Role::Manager, false, "root"), &[Effect::Renew]);
        let worker = facts(Role::Worker, fixture.now_ms(), 90 * DAY_MS);
        fixture.check(1, Event::Renewed(worker), &[Effect::Report]);
        fixture.check(0, Event::Reported, &[]);
        assert!((2..=6).contains(&fixture.wait(1, &[Effect::Renew])));
        fixture.check(0, Event::Renewed(worker), &[Effect::Report]);
        fixture.check(0, Event::Reported, &[]);
        assert!((5..=11).contains(&fixture.wait(1, &[Effect::Renew])));
        let manager = facts(Role::Manager, fixture.now_ms(), 90 * DAY_MS);
        fixture.check(0, Event::Renewed(manager), &[Effect::Report]);
        fixture.check(0, Event::Reported, &[]);
        fixture.check(100, told(Role::Manager, false, "root"), &[]);
        // A change back to worker renews at once, despite the earlier failures.
        fixture.check(1, told(Role::Worker, false, "root"), &[Effect::Renew]);
    }

    #[test]
    fn a_new_certificate_that_our_clock_calls_over_or_due_is_not_replaced_without_pause() {
        // The CA's clock lags so far that new certificates look expired, or ten minutes from expiry.
        let over = (2 * HOUR_MS, Vec::new(), 3600);
        let due = (HOUR_MS / 6 * 5, vec![Effect::Report], 600);
        for (behind_ms, effects, longest) in [over, due] {
            let mut fixture = Fixture::new(HOUR_MS);
            fixture.wait(1, &[Effect::Renew]);
            for renewal in 0..14 {
                let renewed = facts(Role::Worker, fixture.now_ms() - behind_ms, HOUR_MS);
                fixture.check(0, Event::Renewed(renewed), &effects);
                fixture.check(0, Event::Reported, &[]);
                // The new certificate restarts the session.
                fixture.check(0, Event::Connected, &[]);
                let full = (5_u64 << renewal).min(longest);
                let pause = fixture.wait(1, &[Effect::Renew]);
                assert!((full / 2..=full + 1).contains(&pause), "{renewal}: {pause}");
            }
        }
    }

    #[test]
    fn a_certificate_from_a_clock_that_ran_ahead_is_replaced_when_the_clock_is_set() {
        let mut fixture = Fixture::new(HOUR_MS);
        let ahead_ms = fixture.now_ms() + 9 * DAY_MS;
        assert_eq!(fixture.machine.step(at(0), ahead_ms, Event::Tick), [Effect::Renew]);
        let renewed = Event::Renewed(facts(Role::Worker, ahead_ms, HOUR_MS));
        assert_eq!(fixture.machine.step(at(0), ahead_ms, renewed), [Effect::Report]);
        fixture.check(0, Event::Reported, &[Effect::Renew]);
    }

    #[test]
    fn what_cannot_be_done_now_is_no_reason_to_look_again_at_once() {
        // The node starts with an expired certificate, and the renewal fails.
        let machine = Machine::new(facts(Role::Worker, SIGNED_MS - 9 * DAY_MS, DAY_MS), "root".to_owned(), 7);
        let mut fixture = Fixture { machine, seconds: 10 };
        fixture.check(0, Event::Tick, &[Effect::Renew]);
        assert_eq!(fixture.machine.next_deadline(), None);
        fixture.check(0, Event::NotRenewed, &[]);
        assert!(fixture.machine.next_deadline().is_some_and(|at_last| at_last > at(fixture.seconds)));

        // The clock was ahead for a moment.
        let mut fixture = Fixture::new(90 * DAY_MS);
        let now = at(fixture.seconds);
        let ahead_ms = fixture.now_ms() + 80 * DAY_MS;
        assert_eq!(fixture.machine.step(now, ahead_ms, Event::Tick), [Effect::Renew]);
        assert_eq!(fixture.machine.step(now, ahead_ms, Event::NotRenewed), []);
        fixture.check(100, Event::Tick, &[]);
        assert_eq!(fixture.machine.next_deadline(), None);
    }

    #[test]
    fn roots_are_looked_at_once_and_again_after_a_new_certificate() {
        let mut fixture = Fixture::new(90 * DAY_MS);
        let trust = [Effect::Trust("new".to_owned())];
        fixture.check(1, told(Role::Worker, false, "new"), &trust);
        fixture.check(1, told(Role::Worker, false, "new"), &[]);
        fixture.check(1, Event::NotTrusted, &[]);
        fixture.check(1, told(Role::Worker, false, "new"), &[]);
        fixture.check(1, told(Role::Worker, true, "new"), &[Effect::Renew]);
        let renewed = facts(Role::Worker, fixture.now_ms(), 90 * DAY_MS);
        fixture.check(1, Event::Renewed(renewed), &[trust[0].clone(), Effect::Report]);
        fixture.check(0, Event::Reported, &[]);
        fixture.check(1, Event::Trusted("new".to_owned()), &[Effect::Report]);
        fixture.check(0, Event::Reported, &[]);
        fixture.check(1, told(Role::Worker, false, "new"), &[]);
        // An empty root bundle is ignored.
        fixture.check(1, told(Role::Worker, false, ""), &[]);
    }

    #[test]
    fn roots_that_are_replaced_while_they_are_checked_are_checked_after_it() {
        let mut fixture = Fixture::new(90 * DAY_MS);
        fixture.check(1, told(Role::Worker, false, "two"), &[Effect::Trust("two".to_owned())]);
        fixture.check(1, told(Role::Worker, false, "three"), &[]);
        let again = [Effect::Trust("three".to_owned()), Effect::Report];
        fixture.check(1, Event::Trusted("two".to_owned()), &again);
    }

    #[test]
    fn a_report_is_repeated_until_it_arrives() {
        let mut fixture = Fixture::new(90 * DAY_MS);
        let renewed = facts(Role::Worker, fixture.now_ms(), 90 * DAY_MS);
        fixture.check(1, told(Role::Worker, true, "root"), &[Effect::Renew]);
        fixture.check(1, Event::Renewed(renewed), &[Effect::Report]);
        fixture.check(0, told(Role::Worker, false, "root"), &[]);
        for failure in 0..10 {
            fixture.check(0, Event::NotReported, &[]);
            assert!(fixture.machine.next_deadline().is_some());
            let waited = fixture.wait(1, &[Effect::Report]);
            assert!(waited <= (1 << failure).min(60) + 1, "{waited}");
        }
        fixture.check(0, Event::Reported, &[]);
        assert_eq!(fixture.machine.next_deadline(), None);
    }
}
