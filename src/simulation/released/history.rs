//! The history of events: its files on a manager's disk, and the summary with which two managers begin an exchange.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::{RELEASES_FROM_LEVEL_5, Sample, includes, recorded, scratch_copy};
use skep_base::history::{HISTORY_DIR, History, Owner, Recorder};
use skep_base::sys::metrics::Gauge;
use skep_base::types::event::{Event, Kind, Reading, Reply};
use skep_base::types::{ClusterId, NodeId};

#[test]
fn the_history_of_a_release_is_read_and_its_summary_is_understood() {
    for release in RELEASES_FROM_LEVEL_5 {
        let data_dir = scratch_copy(release, HISTORY_DIR);
        let history = run_manager(data_dir.path(), Vec::new());
        let sample = &recorded(release, "events")[0];
        sample.check_meaning(&json!(events_of(&history)));

        let summary = str::from_utf8(&sample.bytes).unwrap();
        let before: Value = serde_json::from_str(summary).unwrap();
        let now: Value = serde_json::from_str(&history.summary()).unwrap();
        assert!(includes(&now, &before), "the summary was\n{before}\nand is now\n{now}");
        assert!(history.exchange(NodeId(2), summary).is_some());
    }
}

/// Writes a history with every kind of event. The one sample has its summary as bytes, and its events as their meaning.
pub fn record(data_dir: &Path) -> Vec<Sample> {
    let mut events = Kind::ALL.map(|kind| Event::new(kind, "changed")).to_vec();
    events.push(Event { user: "ci".to_owned(), stack: "shop".to_owned(), ..Event::new(Kind::Stack, "deployed") });
    let history = run_manager(data_dir, events);
    vec![Sample::new("history", history.summary().into_bytes(), json!(events_of(&history)))]
}

/// Opens a history, records these events, and closes it.
fn run_manager(data_dir: &Path, events: Vec<Event>) -> Arc<History> {
    let owner = Owner { swarm: ClusterId(1), node: NodeId(1), name: "m1".to_owned() };
    let (recorder, inbox) = Recorder::new(Gauge::default());
    for event in events {
        recorder.record(event);
    }
    let (history, thread) = History::start(data_dir, owner, recorder, inbox).unwrap();
    history.close();
    assert!(thread.join(Duration::from_secs(60)));
    history
}

fn events_of(history: &History) -> Vec<Value> {
    let mut events = Vec::new();
    let Ok(()) = history.reader(Reading::default()).round(|reply| {
        if let Reply::Event(event) = reply {
            events.push(json!(event));
        }
        Ok::<_, Infallible>(())
    });
    events
}
