//! The lines of the log that say who did what, with the outcome. Each begins with `audit:`.
//!
//! A line has names and codes, but no values and no text of a service's error, which may quote a value.
//!
//! Lines are limited for each principal and kind of action, and the rest are counted. So a flood of writes costs little,
//! and hides neither another caller nor another kind of action. Like the logger, the limits belong to the process.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::witness::{Ending, Pending, Subject, Witness};
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::access::{LocalCaller, Principal};
use skep_base::types::event::Kind;
use skep_base::types::workload::stream::ExecSpec;
use skep_base::types::{Code, Status};

/// What a request does, in the words of the log.
#[derive(Debug, Default)]
pub struct Action {
    pub(super) verb: &'static str,
    pub(super) noun: &'static str,
    name: Option<String>,
    detail: String,
    /// Follows `detail` in the log alone.
    aside: String,
    pub logged: Logged,
    subject: Option<Box<Subject>>,
}

/// Which requests for an action get a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Logged {
    #[default]
    Always,
    /// The caller repeats the request while it waits, so a line that equals the one before is left out.
    OnChange,
    /// The request is routine for a node and its daemon, and remarkable for a person.
    ForAccounts,
}

impl Action {
    /// Such as "creates" and "service". Together they are the kind of action.
    pub fn new(verb: &'static str, noun: &'static str) -> Self {
        Self { verb, noun, ..Self::default() }
    }

    /// The arguments stay out of the log, because they may hold passwords. The caller appends the task.
    pub fn exec(spec: &ExecSpec) -> Self {
        let user = if spec.user.is_empty() { String::new() } else { format!("as {} ", quoted(&spec.user)) };
        // A command line that was quoted by mistake has its arguments, or a variable, in the first word.
        let ends_name = |c: char| c.is_whitespace() || c == '=';
        let program = spec.argv.first().and_then(|word| word.split_inclusive(ends_name).next());
        Self::new("runs", "").named(program.unwrap_or_default()).with(format_args!("{user}in"))
    }

    /// Adds the caller's own word for the object. It is cut, quoted and escaped.
    pub fn named(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Appends words. Text from a caller must be [`quoted`].
    pub fn with(mut self, detail: impl fmt::Display) -> Self {
        self.detail += &format!(" {detail}");
        self
    }

    pub fn logged(self, logged: Logged) -> Self {
        Self { logged, ..self }
    }

    /// As [`Self::with`], for words that the history takes from the subject instead.
    pub fn aside(mut self, words: impl fmt::Display) -> Self {
        self.aside += &format!(" {words}");
        self
    }

    /// The first subject stays.
    pub fn about(mut self, subject: Subject) -> Self {
        self.subject.get_or_insert_with(|| Box::new(subject));
        self
    }

    pub fn subject(&self) -> &Subject {
        static SWARM: Subject = Subject::of(Kind::Swarm);
        self.subject.as_deref().unwrap_or(&SWARM)
    }

    /// Without the aside. `name` replaces the caller's word for the object.
    pub fn words(&self, name: Option<&str>) -> String {
        let name = name.or(self.name.as_deref()).map(|name| format!(" {}", quoted(name))).unwrap_or_default();
        format!("{}{}{}{name}{}", self.verb, if self.noun.is_empty() { "" } else { " " }, self.noun, self.detail)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.words(None), self.aside)
    }
}

/// An authorized request that has no outcome yet. Dropping it logs that the outcome is unknown.
#[derive(Debug)]
pub struct Entry {
    module: &'static str,
    principal: Principal,
    action: Option<Action>,
    pending: Option<Box<Pending>>,
    /// Of a user's request without an action, which the handler may still deny.
    witness: Option<Arc<Witness>>,
}

impl Entry {
    /// `module` is the caller's `module_path!()`, which gives the line its target. Without an action nothing is logged.
    pub fn begin(module: &'static str, principal: Principal, action: Option<Action>) -> Self {
        let is_account =
            matches!(principal, Principal::Local { caller: LocalCaller::Account { .. }, .. } | Principal::User(_));
        let action = action.filter(|it| is_account || it.logged != Logged::ForAccounts);
        Self { module, principal, action, pending: None, witness: None }
    }

    /// Has the request recorded in the history too. A manager to which it was passed on gives no witness.
    pub fn seen_by(mut self, witness: Option<Arc<Witness>>) -> Self {
        match &self.action {
            Some(action) => self.pending = witness.map(|witness| Box::new(witness.begin(self.principal, action))),
            None if matches!(self.principal, Principal::User(_)) => self.witness = witness,
            None => self.witness = None,
        }
        self
    }

    pub const fn principal(&self) -> Principal {
        self.principal
    }

    /// Logs `ok`, or the code of the error. The attempts of a client that retries share one line.
    pub fn end<T>(&mut self, result: Result<T, &Status>) {
        let is_retried =
            matches!(&result, Err(status) if matches!(status.code, Code::Unavailable | Code::ResourceExhausted));
        if is_retried && let Some(action) = &mut self.action {
            action.logged = Logged::OnChange;
        }
        if let (Some(witness), Err(denial @ Status { code: Code::PermissionDenied, .. })) =
            (self.witness.take(), &result)
        {
            witness.denied(self.principal, None, "", denial);
        }
        self.end_with(result.map_or_else(|status| status.code.name(), |_| "ok"));
    }

    /// Logs nothing, because the action has not taken place and will be tried again.
    pub fn withdraw(mut self) {
        self.action = None;
    }

    /// Only the first outcome is logged.
    pub fn end_with(&mut self, outcome: impl fmt::Display) {
        let Some(action) = self.action.take() else { return };
        write(self.module, self.principal, &action, &outcome);
        if let Some(pending) = self.pending.take() {
            let outcome = &outcome.to_string();
            let is_good = outcome == "ok" || outcome.parse().is_ok_and(|http_status: u16| http_status < 400);
            pending.end(Ending { outcome, is_good, is_repeated: action.logged == Logged::OnChange });
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.end_with("outcome unknown");
    }
}

/// Logs a denial. `addr` is where the caller connected from, or empty.
pub fn denied(principal: Principal, addr: &str, denial: &Status) {
    let action = Action::new(DENIED, "");
    let action = if addr.is_empty() { action } else { action.with(format_args!("from {}", addr.escape_debug())) };
    write(module_path!(), principal, &action, denial);
}

/// Logs how many lines were left out, and renews the limits.
pub fn flush() {
    let window = lock(&WINDOW).take();
    for line in window.iter().flat_map(Window::counts) {
        info!("audit: {line}");
    }
}

/// A caller's text, so that it can neither end its line nor pass for the words around it.
pub fn quoted(text: &str) -> String {
    format!("{:?}", format!("{text:.MAX_NAME_CHARS$}"))
}

fn write(module: &str, principal: Principal, action: &Action, outcome: &dyn fmt::Display) {
    if log::max_level() < log::Level::Info {
        return;
    }
    flush_if_due();
    let mut guard = lock(&WINDOW);
    let window = guard.get_or_insert_with(|| Window { end: monotonic() + PERIOD, ..Window::default() });
    let was_over = window.is_over_limit;
    let end = window.end;
    let line = window.admit(principal, action, outcome);
    let needs_timer = window.is_over_limit && !was_over;
    drop(guard);
    if let Some(line) = line {
        log::info!(target: &skep_base::logging::target(module), "audit: {line}");
    }
    if needs_timer {
        // Without the thread, the counts come before the next line.
        let _ = thread::spawn("audit", move || {
            std::thread::sleep(end.since(monotonic()));
            flush_if_due();
        });
    }
}

fn flush_if_due() {
    if lock(&WINDOW).as_ref().is_some_and(|window| window.end <= monotonic()) {
        flush();
    }
}

/// The requests of one [`PERIOD`].
#[derive(Default)]
struct Window {
    end: Instant,
    tallies: BTreeMap<(Principal, &'static str, &'static str), Tally>,
    is_over_limit: bool,
}

#[derive(Default)]
struct Tally {
    who: String,
    written: u64,
    left_out: u64,
    last_line: String,
}

impl Window {
    /// Returns the line to write, if the limit has room for it.
    fn admit(&mut self, principal: Principal, action: &Action, outcome: &dyn fmt::Display) -> Option<String> {
        let tally = self.tallies.entry((principal, action.verb, action.noun));
        let tally = tally.or_insert_with(|| Tally { who: who(principal), ..Tally::default() });
        let limit = if principal.is_stranger() || action.verb == DENIED { MAX_UNTRUSTED_LINES } else { MAX_LINES };
        if tally.written == limit {
            tally.left_out += 1;
            self.is_over_limit = true;
            return None;
        }
        let line = format!("{} {action}: {outcome}", tally.who);
        if std::mem::replace(&mut tally.last_line, line.clone()) == line && action.logged == Logged::OnChange {
            return None;
        }
        tally.written += 1;
        Some(line)
    }

    fn counts(&self) -> impl Iterator<Item = String> {
        self.tallies.iter().filter(|(_, tally)| tally.left_out > 0).map(|((_, verb, noun), tally)| {
            format!("{} {}: {} more within a minute", tally.who, Action::new(verb, noun), tally.left_out)
        })
    }
}

/// A uid has a name only on its own node.
fn who(principal: Principal) -> String {
    if let Principal::User(user) = principal {
        return format!("{principal} ({})", user.role);
    }
    let Principal::Local { node: None, caller: LocalCaller::Account { uid: Some(uid) } } = principal else {
        return principal.to_string();
    };
    account_name(uid).map_or_else(|| principal.to_string(), |name| format!("user {name} ({principal})"))
}

/// No name service is asked, because one may block.
pub(super) fn account_name(uid: u32) -> Option<String> {
    let accounts = std::fs::read_to_string("/etc/passwd").ok()?;
    let uid = uid.to_string();
    let line = accounts.lines().find(|line| line.split(':').nth(2) == Some(&uid))?;
    Some(line.split_once(':')?.0.to_owned())
}

static WINDOW: Mutex<Option<Window>> = Mutex::new(None);

const DENIED: &str = "is denied";
const PERIOD: Duration = Duration::from_secs(60);
/// More than the largest deploy writes, and far less than what makes journald drop a unit's lines.
const MAX_LINES: u64 = 1000;
/// For denials, and for callers without a valid certificate.
const MAX_UNTRUSTED_LINES: u64 = 10;
const MAX_NAME_CHARS: usize = 255;

#[cfg(test)]
mod tests {
    use super::*;

    const DAEMON: Principal = Principal::local(LocalCaller::Daemon);

    fn lines(window: &mut Window, times: usize, principal: Principal, action: &Action) -> usize {
        (0..times).filter_map(|_| window.admit(principal, action, &"ok")).count()
    }

    #[test]
    fn a_flood_is_counted_and_hides_no_other_caller_or_action() {
        let window = &mut Window::default();
        let write = Action::new("creates", "config").named("c");
        assert_eq!(lines(window, 1500, DAEMON, &write), 1000);
        assert_eq!(lines(window, 30, DAEMON, &Action::new(DENIED, "")), 10);
        assert_eq!(lines(window, 40, Principal::Anonymous, &Action::new("asks for", "a certificate")), 10);
        assert_eq!(lines(window, 1, DAEMON, &Action::new("creates", "secret")), 1);
        assert_eq!(lines(window, 1, Principal::local(LocalCaller::Account { uid: None }), &write), 1);
        let counts = [
            "a caller without a certificate asks for a certificate: 30 more within a minute",
            "the daemon creates config: 500 more within a minute",
            "the daemon is denied: 20 more within a minute",
        ];
        assert_eq!(window.counts().collect::<Vec<_>>(), counts);
    }

    #[test]
    fn a_repeated_request_has_a_line_for_each_change_of_its_outcome() {
        let window = &mut Window::default();
        let action = Action::new("stops", "it").logged(Logged::OnChange);
        assert_eq!(lines(window, 5, DAEMON, &action), 1);
        assert_eq!(window.admit(DAEMON, &action, &"Aborted").as_deref(), Some("the daemon stops it: Aborted"));
    }

    #[test]
    fn a_command_line_in_one_word_shows_no_argument() {
        let shown =
            |word: &str| Action::exec(&ExecSpec { argv: vec![word.to_owned()], ..ExecSpec::default() }).to_string();
        assert_eq!(["psql -W hunter2", "KEY=hunter2 psql"].map(shown), [r#"runs "psql " in"#, r#"runs "KEY=" in"#]);
    }

    #[test]
    fn a_name_is_escaped_and_cut() {
        let shown = |name: &str| Action::new("runs", "").named(name).to_string();
        assert_eq!(shown("a\": ok\n\x1b[2J"), r#"runs "a\": ok\n\u{1b}[2J""#);
        assert_eq!(shown(&"é".repeat(9000)), shown(&"é".repeat(MAX_NAME_CHARS)));
    }
}
