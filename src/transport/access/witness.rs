//! Turns the actions of the [`audit`](super::audit) log into events of the history.
//!
//! Only the manager that the caller has asked records an action, so one that is passed on is recorded once. Names are
//! looked up when the request begins, because it may remove what it names. As in the log, a flood is counted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::audit::{Action, account_name};
use skep_base::history::Recorder;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::access::{LocalCaller, Principal};
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::workload::revision::LeaseAction;
use skep_base::types::{self, Code, NodeId, ObjectId, Status};
use skep_consensus::store::{State, Store};

/// What the history says of an action beyond its words.
#[derive(Debug)]
pub struct Subject {
    pub kind: Kind,
    /// As the request states them. What the store knows of `target` goes first.
    pub stack: String,
    pub service: String,
    pub node: Option<NodeId>,
    pub target: Option<Target>,
    /// Follows the action's words. It has no value.
    pub note: String,
    /// Only a failure is recorded.
    pub is_routine: bool,
}

/// What an action is done to.
#[derive(Debug)]
pub enum Target {
    /// By the caller's word for it.
    Object(types::Kind, String),
    /// The service in which a one-off task runs, by the caller's word for it.
    OneOff(String),
    Task(ObjectId),
    Volume(String),
    /// A step of the lease of the subject's stack.
    Lease(LeaseAction),
}

/// The manager's end of the audit log.
pub struct Witness {
    here: NodeId,
    store: Arc<Store>,
    recorder: Recorder,
    describe: Describe,
    window: Mutex<Window>,
}

/// Returns the event of an action, without its author. It has an outcome if success alone would say too little.
pub type Describe = fn(&State, &Action) -> Event;

/// Where the entrances of one node find its witness. They outlive it: a node has one only while it is a manager.
#[derive(Clone, Debug, Default)]
pub struct WitnessSlot(Arc<Mutex<Weak<Witness>>>);

/// An action that waits for its outcome.
#[derive(Debug)]
pub(super) struct Pending {
    witness: Arc<Witness>,
    key: Key,
    /// `None` above the limit.
    event: Option<Event>,
    is_routine: bool,
}

/// How an action has ended.
pub(super) struct Ending<'a> {
    pub outcome: &'a str,
    pub is_good: bool,
    /// The caller repeats the request, so an event that equals the one before is left out.
    pub is_repeated: bool,
}

type Key = (Principal, &'static str, &'static str);

#[derive(Default)]
struct Window {
    end: Instant,
    tallies: BTreeMap<Key, Tally>,
    has_timer: bool,
}

struct Tally {
    user: String,
    kind: Kind,
    recorded: u64,
    left_out: u64,
    /// The text and the outcome.
    last: (String, String),
}

impl Default for Subject {
    fn default() -> Self {
        Self::of(Kind::Swarm)
    }
}

impl Subject {
    /// Returns the subject of an action that is recorded only if it fails.
    pub fn routine(kind: Kind) -> Self {
        Self { is_routine: true, ..Self::of(kind) }
    }

    pub const fn of(kind: Kind) -> Self {
        Self {
            kind,
            stack: String::new(),
            service: String::new(),
            node: None,
            target: None,
            note: String::new(),
            is_routine: false,
        }
    }

    pub fn at(kind: Kind, target: Target) -> Self {
        Self { target: Some(target), ..Self::of(kind) }
    }
}

impl WitnessSlot {
    pub fn set(&self, witness: &Arc<Witness>) {
        *lock(&self.0) = Arc::downgrade(witness);
    }

    pub fn get(&self) -> Option<Arc<Witness>> {
        lock(&self.0).upgrade()
    }

    /// [`Witness::denied`], if the node has one.
    pub fn denied(&self, principal: Principal, action: Option<&Action>, addr: &str, denial: &Status) {
        if let Some(witness) = self.get() {
            witness.denied(principal, action, addr, denial);
        }
    }
}

impl Witness {
    pub fn new(here: NodeId, store: Arc<Store>, recorder: Recorder, describe: Describe) -> Arc<Self> {
        Arc::new(Self { here, store, recorder, describe, window: Mutex::default() })
    }

    /// Records a denial: of `action`, if the request was read that far. `addr` is where the caller connected from, or empty.
    pub fn denied(self: &Arc<Self>, principal: Principal, action: Option<&Action>, addr: &str, denial: &Status) {
        let key = (principal, DENIED, "");
        let event = self.has_room(key, Kind::Access).then(|| {
            let mut event = match action {
                Some(action) => self.store.view(|state| (self.describe)(state, action)),
                None => Event::new(Kind::Access, format!("{DENIED}: {}", denial.message)),
            };
            if !addr.is_empty() && !matches!(principal, Principal::Local { .. }) {
                event.text += &format!(", from {addr}");
            }
            Event { kind: Kind::Access, ..event }
        });
        let pending = Pending { witness: self.clone(), key, event, is_routine: false };
        pending.end(Ending { outcome: denial.code.name(), is_good: false, is_repeated: false });
    }

    pub(super) fn begin(self: Arc<Self>, principal: Principal, action: &Action) -> Pending {
        let key = (principal, action.verb, action.noun);
        let is_routine = action.subject().is_routine;
        let has_room = self.has_room(key, action.subject().kind);
        let event = has_room.then(|| self.store.view(|state| (self.describe)(state, action)));
        Pending { witness: self, key, event, is_routine }
    }

    fn has_room(&self, key: Key, kind: Kind) -> bool {
        let mut window = lock(&self.window);
        self.renew_if_due(&mut window);
        self.tally(&mut window, key, kind).recorded < limit(key)
    }

    fn tally<'a>(&self, window: &'a mut Window, key: Key, kind: Kind) -> &'a mut Tally {
        let new = || Tally { user: self.author(key.0), kind, recorded: 0, left_out: 0, last: Default::default() };
        window.tallies.entry(key).or_insert_with(new)
    }

    fn renew_if_due(&self, window: &mut Window) {
        let now = monotonic();
        if window.end <= now {
            self.record_counts(std::mem::replace(window, Window { end: now + PERIOD, ..Window::default() }));
        }
    }

    fn record_counts(&self, window: Window) {
        for ((_, verb, noun), Tally { user, kind, left_out, .. }) in window.tallies {
            if left_out > 0 {
                let text = format!("{}: {left_out} more within a minute", Action::new(verb, noun));
                self.recorder.record(Event { user, count: left_out, ..Event::new(kind, text) });
            }
        }
    }

    /// A name that stays the same from one request to the next. No user's name has `@`, `:` or a bracket.
    fn author(&self, principal: Principal) -> String {
        let host = |node: NodeId| {
            let name = self.store.view(|state| state.node(node).map(|it| it.description.hostname.clone()));
            name.filter(|name| !name.is_empty()).unwrap_or_else(|| node.to_string())
        };
        let (node, caller) = match principal {
            Principal::Anonymous => return "(anonymous)".to_owned(),
            Principal::Node { node, .. } => return format!("node:{}", host(node)),
            Principal::User(user) => return user.name().to_owned(),
            Principal::Local { node, caller } => (node, caller),
        };
        let account = match caller {
            LocalCaller::Daemon => "skep".to_owned(),
            LocalCaller::Account { uid: None } => "unknown".to_owned(),
            LocalCaller::Account { uid: Some(uid) } => {
                // Another machine may give a uid to another account, but 0 is root everywhere.
                let name = if node.is_none() || uid == 0 { account_name(uid) } else { None };
                name.unwrap_or_else(|| uid.to_string())
            }
            LocalCaller::Task { task, .. } => {
                let name = self.store.view(|state| Some(state.task(task?)?.service_annotations.name.clone()));
                return format!("service:{}", name.as_deref().unwrap_or("(unknown)"));
            }
        };
        format!("{account}@{}", host(node.unwrap_or(self.here)))
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let window = std::mem::take(&mut *lock(&self.window));
        self.record_counts(window);
    }
}

impl std::fmt::Debug for Witness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Witness").finish_non_exhaustive()
    }
}

impl Pending {
    pub fn end(self, Ending { outcome, is_good, is_repeated }: Ending<'_>) {
        let Self { witness, key, event, is_routine } = self;
        if is_routine && is_good {
            return;
        }
        let mut window = lock(&witness.window);
        let tally = witness.tally(&mut window, key, event.as_ref().map_or(Kind::Other, |event| event.kind));
        let event = if tally.recorded < limit(key) { event } else { None };
        let Some(mut event) = event else {
            tally.left_out += 1;
            if !std::mem::replace(&mut window.has_timer, true) {
                count_at(window.end, Arc::downgrade(&witness));
            }
            return;
        };
        if !is_good || event.outcome.is_empty() {
            outcome.clone_into(&mut event.outcome);
        }
        if !is_good {
            event.level = Level::Warning;
        }
        if outcome == Code::PermissionDenied.name() {
            event.kind = Kind::Access;
        }
        let this = (event.text.clone(), event.outcome.clone());
        if is_repeated && tally.last == this {
            return;
        }
        tally.recorded += 1;
        tally.last = this;
        witness.recorder.record(Event { user: tally.user.clone(), ..event });
    }
}

/// Without the thread, the counts come before the next action.
fn count_at(end: Instant, witness: Weak<Witness>) {
    let _ = thread::spawn("audit-count", move || {
        std::thread::sleep(end.since(monotonic()));
        if let Some(witness) = witness.upgrade() {
            witness.renew_if_due(&mut lock(&witness.window));
        }
    });
}

fn limit((principal, verb, _): Key) -> u64 {
    if principal.is_stranger() || verb == DENIED { MAX_UNTRUSTED_EVENTS } else { MAX_EVENTS }
}

const DENIED: &str = "is denied";
const PERIOD: Duration = Duration::from_secs(60);
/// For each caller and kind of action in a [`PERIOD`].
const MAX_EVENTS: u64 = 300;
/// For denials, and for callers without a valid certificate.
const MAX_UNTRUSTED_EVENTS: u64 = 10;

#[cfg(test)]
mod tests {
    use super::super::audit::Entry;
    use super::*;
    use skep_base::types::Lineage;

    const CALLER: Principal = Principal::Local { node: Some(NodeId(2)), caller: LocalCaller::Account { uid: Some(7) } };

    fn witness() -> (Arc<Witness>, impl Fn() -> Vec<Event>) {
        let store = Arc::new(Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 1 << 20));
        let (recorder, events) = Recorder::for_test();
        let describe: Describe = |_, action| Event::new(action.subject().kind, action.to_string());
        (Witness::new(NodeId(1), store, recorder, describe), events)
    }

    fn act(witness: &Arc<Witness>, action: Action, code: Option<Code>) {
        let mut entry = Entry::begin(module_path!(), CALLER, Some(action)).seen_by(Some(witness.clone()));
        entry.end(code.map(|code| Status::new(code, "hunter2")).as_ref().map_or(Ok(()), Err));
    }

    fn lines(events: Vec<Event>) -> Vec<String> {
        events.iter().map(|it| format!("{} {}: {}", it.kind.name(), it.text, it.outcome)).collect()
    }

    #[test]
    fn retries_and_routine_are_left_out_but_failures_and_repeated_changes_are_not() {
        let (witness, events) = witness();
        for code in [Some(Code::Unavailable), Some(Code::Unavailable), None, None, Some(Code::PermissionDenied)] {
            act(&witness, Action::new("does", "it"), code);
        }
        for code in [None, Some(Code::NotFound)] {
            act(&witness, Action::new("polls", "it").about(Subject { is_routine: true, ..Subject::default() }), code);
        }
        let expected = [
            "swarm does it: Unavailable",
            "swarm does it: ok",
            "swarm does it: ok",
            "access does it: PermissionDenied",
            "swarm polls it: NotFound",
        ];
        assert_eq!(lines(events()), expected);
    }

    #[test]
    fn a_flood_is_counted_and_reaches_no_other_node_of_the_process() {
        let (flooded, events) = witness();
        let (_other, of_other) = witness();
        for _ in 0..305 {
            act(&flooded, Action::new("creates", "config"), None);
        }
        for _ in 0..12 {
            flooded.denied(CALLER, None, "", &Status::new(Code::PermissionDenied, "no"));
        }
        act(&flooded, Action::new("removes", "config"), None);
        let recorded = events();
        assert_eq!((recorded.len(), of_other().len()), (311, 0));
        assert!(recorded.iter().all(|event| event.user == format!("7@{}", NodeId(2))));
        drop(flooded);
        assert_eq!(events().iter().map(|event| event.count).collect::<Vec<_>>(), [5, 2]);
    }
}
