//! Takes the lines for the log and the events for the history.

use skep_base::history::Recorder;
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::object::{Annotations, Task};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_consensus::store::State;

/// Takes the lines.
pub type Sink = Box<dyn FnMut(log::Level, String) + Send>;

pub(super) struct Report {
    sink: Sink,
    recorder: Recorder,
    /// False until the state that the term begins with has been read.
    pub has_begun: bool,
    held: Vec<Event>,
    held_until_ms: Option<u64>,
}

impl Report {
    pub const fn new(sink: Sink, recorder: Recorder) -> Self {
        Self { sink, recorder, has_begun: false, held: Vec::new(), held_until_ms: None }
    }

    pub fn log(&mut self, level: log::Level, line: String) {
        if self.has_begun {
            (self.sink)(level, line);
        }
    }

    pub fn record(&mut self, level: Level, event: Event) {
        if self.has_begun {
            self.held.push(Event { level, ..event });
        }
        if self.held.len() >= MAX_HELD {
            self.flush();
        }
    }

    pub fn release(&mut self, now_ms: u64) {
        if !self.held.is_empty() && *self.held_until_ms.get_or_insert(now_ms + HOLD_MS) <= now_ms {
            self.flush();
        }
    }

    pub fn flush(&mut self) {
        self.held_until_ms = None;
        for event in self.held.drain(..) {
            self.recorder.record(event);
        }
    }

    pub fn next_deadline(&self) -> Option<u64> {
        (!self.held.is_empty()).then(|| self.held_until_ms.unwrap_or(0))
    }
}

/// An event about the service with this name and these labels.
pub(super) fn of_service(kind: Kind, service: &Annotations, text: String) -> Event {
    let stack = service.labels.get(STACK_LABEL).cloned().unwrap_or_default();
    Event { stack, service: service.name.clone(), ..Event::new(kind, text) }
}

pub(super) fn of_task(kind: Kind, state: &State, task: &Task, text: String) -> Event {
    let node = task.node_id.and_then(|id| state.node(id)).map(|node| node.description.hostname.clone());
    Event { node: node.unwrap_or_default(), node_id: task.node_id, ..of_service(kind, &task.service_annotations, text) }
}

pub(super) fn describe(state: &State, task: &Task) -> String {
    let node = task.node_id.and_then(|id| state.node(id));
    let place = node.map(|node| format!(" on {}", node.description.hostname)).unwrap_or_default();
    format!("task {}{place}", task.full_name())
}

/// An action is recorded when its caller is answered, and the leader sees its effect before that. So effects wait this long,
/// and the history has them after their cause.
const HOLD_MS: u64 = 50;
const MAX_HELD: usize = 256;
