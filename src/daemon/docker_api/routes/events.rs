//! `/events`: the store's changes as Docker's events, merged with those of the node's engine.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, BufRead, Read as _};
use std::net::Shutdown;
use std::time::Duration;

use serde_json::Value;

use super::super::engine::EngineStream;
use super::super::exchange::{Call, Reply, Sink, TIMEOUT};
use super::super::filters::Filters;
use crate::docker_api::views::engine_view::{container_event, show_network_event};
use crate::docker_api::views::event::{Event, KINDS, NAME_FILTERS, matches_container};
use crate::docker_model::error::{ApiError, Result};
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::api::{WatchItem, WatchRequest};
use skep_base::types::{Code, Revision};
use skep_transport::client::{Client, ClientError, Watch};
use skep_worker::container::ContainerView;
use skep_worker::docker::ExecutorView;
use skep_worker::executor::status::ContainerEvent;

/// `since` looks back over at most so many changes of any kind, if the manager's watch ring still has them.
const REPLAYED_REVISIONS: u64 = 65_536;
/// Docker keeps as many.
const REPLAYED_EVENTS: usize = 256;
/// How soon a stream notices that its client or its engine is gone.
const POLL_PERIOD: Duration = Duration::from_millis(250);
const MAX_ENGINE_EVENT_BYTES: u64 = 1 << 20;

pub fn stream(call: &mut Call<'_>) -> Result<Reply> {
    let filters = call.filters(&[&["type", "event", "scope", "label"], &NAME_FILTERS[..]].concat())?;
    let since_ns = call.time_ns("since")?;
    let until_ns = call.time_ns("until")?;
    let window = Window { since_ns: since_ns.unwrap_or(0), until_ns: until_ns.unwrap_or(u64::MAX) };
    if window.since_ns > window.until_ns {
        return Err(ApiError::invalid("`since` time cannot be after `until` time"));
    }
    // A worker has the engine's events only.
    let mut past = Vec::new();
    let mut watch = None;
    if filters.allows_exactly("scope", "swarm") && call.manager().is_ok() {
        let revision = call.status(TIMEOUT)?.revision;
        if since_ns.is_some() || until_ns.is_some() {
            past = replay(call.manager()?, revision, window)?;
        }
        watch = Some(watch_from(call.manager()?, revision)?);
    }
    let is_engines = |kind: &str| kind == "network" || KINDS.iter().all(|own| own.name() != kind);
    let wants_engine = filters.allows("type", is_engines) && filters.allows_exactly("scope", "local");
    let engine = if wants_engine { call.engine() } else { None };
    let executor = if engine.is_some() { call.executor() } else { None };
    let builtin = if filters.allows_exactly("scope", "local") { call.builtin() } else { None };
    let mut events = Events { filters: filters.clone(), window, watch, executor, builtin, last_number: 0 };
    // Without `since` or `until`, only new events are wanted.
    if since_ns.or(until_ns).is_none() {
        events.last_number = events.new_container_events().last().map_or(0, |event| event.number);
    }
    let engine = engine.and_then(|engine| {
        // The engine knows an overlay by another name, so `relay` applies that filter.
        let mut for_engine = filters.clone();
        for_engine.take("network");
        let stream = engine.stream(&format!("/events?{}", call.query.clone().with("filters", for_engine.to_json())));
        stream.inspect_err(|error| warn!("the engine's events are left out: {}", error.message)).ok()
    });
    Ok(Reply::Stream { content_type: "application/json", write: Box::new(move |sink| events.run(past, engine, sink)) })
}

#[derive(Clone, Copy)]
struct Window {
    since_ns: u64,
    until_ns: u64,
}

struct Events {
    filters: Filters,
    window: Window,
    watch: Option<Watch>,
    executor: Option<ExecutorView>,
    builtin: Option<ContainerView>,
    /// The last of the executor's events that was looked at.
    last_number: u64,
}

impl Events {
    fn run(mut self, past: Vec<Event>, engine: Option<EngineStream>, sink: &Sink<'_>) -> io::Result<()> {
        past.iter().try_for_each(|event| self.send(event, sink))?;
        self.send_container_events(sink)?;
        let filters = self.filters.clone();
        let executor = self.executor.clone();
        let Some(EngineStream { socket, body }) = engine else { return self.follow(sink, || false) };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("docker-api-events".to_owned());
            let relay = thread.spawn_scoped(scope, || relay(body, &filters, executor.as_ref(), sink))?;
            // When the engine restarts, the stream ends as Docker's would, so that the client connects again.
            let is_endless = self.window.until_ns == u64::MAX;
            let result = self.follow(sink, || is_endless && relay.is_finished());
            // The engine ends its stream at `until` too, but may still be replaying.
            let deadline = monotonic() + TIMEOUT;
            while result.is_ok() && !relay.is_finished() && monotonic() < deadline {
                if sink.check_open(POLL_PERIOD / 10).is_err() {
                    break;
                }
            }
            let _ = socket.shutdown(Shutdown::Both);
            result
        })
    }

    /// Sends the swarm's events until `until`, or until `is_over` says so.
    fn follow(&mut self, sink: &Sink<'_>, is_over: impl Fn() -> bool) -> io::Result<()> {
        while now_ns() < self.window.until_ns && !is_over() {
            self.send_container_events(sink)?;
            let Some(watch) = &mut self.watch else {
                sink.check_open(POLL_PERIOD)?;
                continue;
            };
            let item = watch.next_until(Some(monotonic() + POLL_PERIOD)).map_err(io::Error::other)?;
            sink.check_open(Duration::ZERO)?;
            let Some(WatchItem::Change { events, .. }) = item else { continue };
            for mut event in events.into_iter().filter_map(Event::new) {
                let time_ns = *event.time_ns.get_or_insert_with(now_ns);
                if (self.window.since_ns..=self.window.until_ns).contains(&time_ns) {
                    self.send(&event, sink)?;
                }
            }
        }
        self.send_container_events(sink)
    }

    /// The events of the node's executor since the last that was looked at.
    fn new_container_events(&self) -> Vec<ContainerEvent> {
        let of_builtin = self.builtin.as_ref().map(|it| it.events(self.last_number));
        of_builtin.or_else(|| Some(self.executor.as_ref()?.health_events(self.last_number))).unwrap_or_default()
    }

    fn send_container_events(&mut self, sink: &Sink<'_>) -> io::Result<()> {
        for event in self.new_container_events() {
            self.last_number = event.number;
            let is_in_window =
                (self.window.since_ns..=self.window.until_ns).contains(&event.time_ms.saturating_mul(1_000_000));
            if is_in_window && matches_container(&event, &self.filters) {
                sink.send(format!("{}\n", container_event(&event)).as_bytes())?;
            }
        }
        Ok(())
    }

    fn send(&self, event: &Event, sink: &Sink<'_>) -> io::Result<()> {
        if event.matches(&self.filters) { sink.send(event.to_line().as_bytes()) } else { Ok(()) }
    }
}

/// Copies whole lines, so that the swarm's events come between two of the engine's.
fn relay(mut body: impl BufRead, filters: &Filters, executor: Option<&ExecutorView>, sink: &Sink<'_>) {
    let mut line = Vec::new();
    while body.by_ref().take(MAX_ENGINE_EVENT_BYTES).read_until(b'\n', &mut line).is_ok()
        && line.ends_with(b"\n")
        && translate(&line, filters, executor).is_none_or(|line| sink.send(&line).is_ok())
    {
        line.clear();
    }
}

/// `None` for an event of the engine that the client does not get.
fn translate<'a>(line: &'a [u8], filters: &Filters, executor: Option<&ExecutorView>) -> Option<Cow<'a, [u8]>> {
    let mut event = serde_json::from_slice::<Value>(line).unwrap_or_default();
    let mut line = Cow::Borrowed(line);
    if event["Type"] == "network"
        && let Some(executor) = executor
    {
        show_network_event(&mut event, &executor.networks()).then_some(())?;
        line = format!("{event}\n").into_bytes().into();
    }
    let names = [&event["Actor"]["ID"], &event["Actor"]["Attributes"]["name"]];
    let is_named = |prefix: &str| names.iter().any(|name| name.as_str().is_some_and(|it| it.starts_with(prefix)));
    filters.allows("network", is_named).then_some(line)
}

fn watch_from(client: &Client, revision: Revision) -> std::result::Result<Watch, ClientError> {
    let from = Some((client.hello().lineage, revision));
    client.watch(WatchRequest { from, kinds: KINDS.to_vec(), include_old: true, ..WatchRequest::default() }, TIMEOUT)
}

/// The events in `window` up to the revision `end`, as far back as the manager remembers.
fn replay(client: &Client, end: Revision, window: Window) -> Result<Vec<Event>> {
    let mut start = oldest_position(client, end)?;
    while start < end.0 {
        match read_between(client, Revision(start), end) {
            // Writes have pushed the oldest changes out meanwhile.
            Err(error) if error.status().code == Code::OutOfRange => start += (end.0 - start).div_ceil(4),
            events => return Ok(within(events?.into(), window, now_ns())),
        }
    }
    Ok(Vec::new())
}

/// The oldest revision from which a watch can resume. No call reports it, so this is a binary search.
fn oldest_position(client: &Client, end: Revision) -> Result<u64> {
    let mut low = end.0.saturating_sub(REPLAYED_REVISIONS);
    let mut high = end.0;
    while low < high {
        let middle = low.midpoint(high);
        match watch_from(client, Revision(middle))?.next_until(Some(monotonic() + TIMEOUT)) {
            Ok(_) => high = middle,
            Err(error) if error.status().code == Code::OutOfRange => low = middle + 1,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(low)
}

fn read_between(client: &Client, start: Revision, end: Revision) -> std::result::Result<VecDeque<Event>, ClientError> {
    let mut watch = watch_from(client, start)?;
    let mut all = VecDeque::new();
    let deadline = monotonic() + TIMEOUT;
    while watch.position().is_none_or(|(_, at)| at < end) {
        match watch.next_until(Some(deadline))? {
            Some(WatchItem::Change { revision, events }) if revision <= end => {
                all.extend(events.into_iter().filter_map(Event::new));
                all.drain(..all.len().saturating_sub(REPLAYED_EVENTS));
            }
            Some(_) => {}
            None => break,
        }
    }
    Ok(all)
}

/// Keeps the past events that lie in `window`. The store has no time for a removal, only for the changes around it. A
/// removal is kept if it may lie in the window, and gets the earliest time in the window that it can have.
fn within(mut events: Vec<Event>, window: Window, now_ns: u64) -> Vec<Event> {
    let mut latest_ns = now_ns;
    let mut latest: Vec<u64> = Vec::with_capacity(events.len());
    for event in events.iter().rev() {
        latest_ns = event.time_ns.unwrap_or(latest_ns);
        latest.push(latest_ns);
    }
    let mut earliest_ns = 0;
    events.retain_mut(|event| {
        earliest_ns = event.time_ns.unwrap_or(earliest_ns.max(event.updated_ns));
        event.time_ns = Some(earliest_ns.max(window.since_ns));
        latest.pop().is_some_and(|latest_ns| latest_ns >= window.since_ns) && earliest_ns <= window.until_ns
    });
    events
}

fn now_ns() -> u64 {
    wall_ms().saturating_mul(1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::Timestamp;
    use skep_base::types::api::{Action, WatchEvent};
    use skep_base::types::object::{Config, Meta};

    #[test]
    fn a_replayed_removal_is_shown_if_it_may_lie_in_the_window() {
        let times_ms = |since_ms: u64, until_ms: u64| -> Vec<u64> {
            let event = |(action, updated_ms)| {
                let meta = Meta { updated_at: Timestamp(updated_ms), ..Meta::default() };
                Event::new(WatchEvent { action, object: Config { meta, ..Config::default() }.into(), old: None })
            };
            let events = [(Action::Create, 10), (Action::Remove, 10), (Action::Create, 30), (Action::Remove, 30)];
            let window = Window { since_ns: since_ms * 1_000_000, until_ns: until_ms * 1_000_000 };
            let kept = within(events.into_iter().filter_map(event).collect(), window, 50_000_000);
            kept.iter().filter_map(|event| Some(event.time_ns? / 1_000_000)).collect()
        };
        assert_eq!(times_ms(0, 60), [10, 10, 30, 30]);
        assert_eq!(times_ms(20, 25), [20]);
        assert_eq!(times_ms(40, 60), [40]);
        assert_eq!(times_ms(0, 5), [0; 0]);
    }
}
