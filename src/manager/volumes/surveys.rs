//! Carries the scheduler's questions about volumes to the threads that ask the nodes, and their replies back.
//!
//! Nothing here is stored, so a new leader asks again. Each node has at most one request under way. A silent node
//! therefore delays only the tasks that need its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};

use skep_base::sys::mutex::lock;
use skep_base::types::workload::survey::{SlotToName, Survey};
use skep_base::types::{NodeId, ObjectId};

/// The queues between the scheduler and the threads that ask the nodes. Clones share the queues, which hold at most one
/// entry for each pair of pending task and node.
#[derive(Clone, Default)]
pub struct Surveys {
    queues: Arc<Mutex<Queues>>,
    start_thread: Arc<OnceLock<StartThread>>,
}

/// A function that starts a thread, and returns false if it cannot. The thread must call [`Surveys::take_request`]
/// until the result is `None`.
type StartThread = Box<dyn Fn(Surveys) -> bool + Send + Sync>;

/// The request to one node, which combines the questions of all tasks that wait for this node.
#[derive(Debug, Default)]
pub struct Request {
    /// The names of the volumes and paths to look for.
    pub sources: BTreeSet<String>,
    /// The `sources` that are mounted by processes rather than containers.
    pub process_volumes: BTreeSet<String>,
    /// The slots whose anonymous volumes the node must name.
    pub slots_to_name: BTreeSet<SlotToName>,
    /// The images whose `VOLUME`s are asked for.
    pub images: BTreeSet<String>,
    /// The tasks that wait for the reply, each with the number of its inquiry.
    tasks: BTreeMap<ObjectId, u64>,
}

/// What the scheduler needs to know before it places one task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// The names of the volumes and paths to look for.
    pub sources: BTreeSet<String>,
    /// The nodes to ask.
    pub nodes: BTreeSet<NodeId>,
    pub is_for_process: bool,
    /// The claimed paths that must exist, each with its generation. When a path is created or restored, this set
    /// changes, and so the scheduler does not reuse an older answer.
    pub expected: BTreeSet<(String, u64)>,
    /// The slots whose anonymous volumes the node must name. Only `learner` asks that.
    pub slots_to_name: BTreeSet<SlotToName>,
    /// The images whose `VOLUME`s are asked for.
    pub images: BTreeSet<String>,
}

/// The survey of each node that was asked, or `None` for a node that has not answered.
pub type Answers = BTreeMap<NodeId, Option<Arc<Survey>>>;

#[derive(Default)]
struct Queues {
    /// The requests that no thread has taken yet.
    requests: BTreeMap<NodeId, Request>,
    /// The nodes that are being asked.
    busy: BTreeSet<NodeId>,
    /// The replies that the scheduler has not read yet.
    replies: Vec<Reply>,
    /// The number of threads that serve requests.
    threads: usize,
    next_number: u64,
}

struct Reply {
    node: NodeId,
    request: Request,
    /// The node's answer, or `None` if it has given none.
    survey: Option<Arc<Survey>>,
}

impl Surveys {
    /// Returns surveys that are served in the same way, and have their own replies. Each controller needs its own.
    #[must_use]
    pub fn separate(&self) -> Self {
        Self { queues: Arc::default(), start_thread: self.start_thread.clone() }
    }

    /// Sets the function that starts a thread when requests wait. Only the first call has an effect.
    pub fn serve_with(&self, start_thread: impl Fn(Self) -> bool + Send + Sync + 'static) {
        self.start_thread.get_or_init(|| Box::new(start_thread));
    }

    /// Returns the next request for a node that is not being asked. The caller must send the request, and report the
    /// outcome to [`Self::reply`].
    ///
    /// `None` means that no work is left. The calling thread must then end, because it no longer counts as running.
    pub fn take_request(&self) -> Option<(NodeId, Request)> {
        let queues = &mut *lock(&self.queues);
        let Some(node) = queues.requests.keys().find(|node| !queues.busy.contains(node)).copied() else {
            queues.threads = queues.threads.saturating_sub(1);
            return None;
        };
        queues.busy.insert(node);
        queues.requests.remove_entry(&node)
    }

    /// Delivers a node's answer to a request, or `None` if the node has given no answer.
    pub fn reply(&self, node: NodeId, request: Request, survey: Option<Survey>) {
        let mut queues = lock(&self.queues);
        queues.busy.remove(&node);
        queues.replies.push(Reply { node, request, survey: survey.map(Arc::new) });
    }

    /// Adds a task's question to the request of each node, and starts threads as needed. Returns the number of the
    /// inquiry.
    fn ask(&self, task: ObjectId, question: &Question) -> u64 {
        let mut queues = lock(&self.queues);
        queues.next_number += 1;
        let number = queues.next_number;
        for node in &question.nodes {
            let request = queues.requests.entry(*node).or_default();
            request.sources.extend(question.sources.iter().cloned());
            request.slots_to_name.extend(question.slots_to_name.iter().cloned());
            request.images.extend(question.images.iter().cloned());
            if question.is_for_process {
                request.process_volumes.extend(question.sources.iter().cloned());
            }
            request.tasks.insert(task, number);
        }
        let wanted_threads = (queues.requests.len() + queues.busy.len()).min(MAX_THREADS);
        let missing_threads = wanted_threads.saturating_sub(queues.threads);
        if let Some(start_thread) = self.start_thread.get() {
            for _ in 0..missing_threads {
                if start_thread(self.clone()) {
                    queues.threads += 1;
                }
            }
        }
        number
    }
}

impl std::fmt::Debug for Surveys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Surveys")
    }
}

/// The scheduler's record of the latest inquiry for each pending task. All times are on the steady clock.
#[derive(Debug, Default)]
pub struct Inquiries {
    surveys: Surveys,
    by_task: BTreeMap<ObjectId, Inquiry>,
}

/// One round of asking the nodes for one task.
#[derive(Debug)]
struct Inquiry {
    /// The id of this inquiry. A late reply to an earlier inquiry has another number, and is ignored.
    number: u64,
    question: Question,
    answers: Answers,
    /// The time at which the last node answered, or the timeout passed. It is `None` while the inquiry is under way.
    ended_ms: Option<u64>,
    /// The time at which the scheduler must try the task again.
    due_ms: Option<u64>,
}

impl Inquiry {
    /// Returns whether this inquiry can answer `question`. It must ask for everything that `question` asks for, and it
    /// must be under way or have ended recently.
    fn serves(&self, question: &Question, now_ms: u64) -> bool {
        question.sources.is_subset(&self.question.sources)
            && question.expected.is_subset(&self.question.expected)
            && question.slots_to_name.is_subset(&self.question.slots_to_name)
            && question.images.is_subset(&self.question.images)
            && question.nodes.is_subset(&self.question.nodes)
            && self.ended_ms.is_none_or(|ended_ms| now_ms < ended_ms + FRESH_MS)
    }

    /// Stops waiting. Each node that has not answered counts as silent.
    fn end(&mut self, now_ms: u64) {
        for node in &self.question.nodes {
            self.answers.entry(*node).or_default();
        }
        self.ended_ms.get_or_insert(now_ms);
        self.due_ms = None;
    }
}

impl Inquiries {
    pub fn new(surveys: Surveys) -> Self {
        Self { surveys, by_task: BTreeMap::new() }
    }

    /// Returns a new `Inquiries` that has no inquiries, and uses the same queues as this one.
    pub fn emptied(&self) -> Self {
        Self::new(self.surveys.clone())
    }

    /// Returns recent answers to a task's question. If there are none, asks the nodes and returns `None`.
    /// [`Self::take_due`] names the task once the answers are there.
    pub fn answers(&mut self, now_ms: u64, task: ObjectId, question: Question) -> Option<&Answers> {
        let is_asked = self.by_task.get(&task).is_some_and(|inquiry| inquiry.serves(&question, now_ms));
        if !is_asked {
            let number = self.surveys.ask(task, &question);
            let due_ms = Some(now_ms + ANSWER_TIMEOUT_MS);
            self.by_task.insert(task, Inquiry { number, question, answers: Answers::new(), ended_ms: None, due_ms });
        }
        let inquiry = self.by_task.get(&task)?;
        if inquiry.ended_ms.is_some() { Some(&inquiry.answers) } else { None }
    }

    /// Schedules another try for a task that must wait because of the nodes' answers. The scheduler has to poll,
    /// because no event tells it when a container stops or a copy is deleted.
    pub fn repeat_later(&mut self, task: ObjectId) {
        if let Some(inquiry) = self.by_task.get_mut(&task) {
            let pause_ms = FRESH_MS + PAUSE_FOR_EACH_NODE_MS * inquiry.question.nodes.len() as u64;
            inquiry.due_ms = inquiry.ended_ms.map(|ended_ms| ended_ms + pause_ms);
        }
    }

    /// Works like [`Self::repeat_later`] with a shorter pause. The present answers then serve no further question.
    pub fn repeat_soon(&mut self, task: ObjectId, pause_ms: u64) {
        if let Some(inquiry) = self.by_task.get_mut(&task) {
            inquiry.due_ms = inquiry.ended_ms.map(|ended_ms| ended_ms + pause_ms);
            inquiry.question = Question::default();
        }
    }

    pub fn forget(&mut self, task: ObjectId) {
        self.by_task.remove(&task);
    }

    /// Reads the new replies, and returns the tasks that the scheduler must try again now.
    pub fn take_due(&mut self, now_ms: u64) -> Vec<ObjectId> {
        let replies = std::mem::take(&mut lock(&self.surveys.queues).replies);
        for Reply { node, request, survey } in replies {
            for (task, number) in request.tasks {
                let Some(inquiry) = self.by_task.get_mut(&task).filter(|it| it.number == number) else { continue };
                inquiry.answers.insert(node, survey.clone());
                if inquiry.answers.len() == inquiry.question.nodes.len() {
                    inquiry.due_ms = Some(now_ms);
                }
            }
        }

        let mut due = Vec::new();
        for (task, inquiry) in &mut self.by_task {
            if inquiry.due_ms.is_some_and(|due_ms| due_ms <= now_ms) {
                inquiry.end(now_ms);
                due.push(*task);
            }
        }
        due
    }

    /// Returns when [`Self::take_due`] next has work. `Some(0)` means at once.
    pub fn next_deadline(&self) -> Option<u64> {
        let has_replies = !lock(&self.surveys.queues).replies.is_empty();
        if has_replies { Some(0) } else { self.by_task.values().filter_map(|it| it.due_ms).min() }
    }
}

const MAX_THREADS: usize = 16;
/// How long the scheduler may use the nodes' answers before it asks again.
const FRESH_MS: u64 = 3000;
/// The extra pause before a repeated inquiry, for each node that is asked. It bounds the requests that a waiting task
/// causes in a large swarm.
const PAUSE_FOR_EACH_NODE_MS: u64 = 100;
/// The time after which a node that has not answered counts as silent.
const ANSWER_TIMEOUT_MS: u64 = 20_000;
