//! Sends a copy of a task's output to systemd's journal, for the log driver `journald`.
//!
//! The journal keeps the lines after the task has left the history. The task's own log is written as with any other
//! driver, and `skep service logs` reads only that.
//!
//! A write to journald's socket blocks while journald is slow. So the shim's loop only queues the lines, and one thread
//! sends them. That thread starts with the first line. Lines that the queue has no room for are left out of the journal,
//! which says where and how many. No task ever waits for the journal.
//!
//! The format of a message is systemd's "Native Journal Protocol" (`docs/JOURNAL_NATIVE_PROTOCOL.md`).

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use serde::{Deserialize, Serialize};

use super::logs;
use crate::executor::ignored::Ignored;
use skep_base::sys::error::describe;
use skep_base::sys::thread;
use skep_base::sys::time::Instant;
use skep_base::types::object::Task;
use skep_base::types::workload::process::JOURNALD;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::{LogLine, LogStream};

/// The fields that each of a task's lines has in the journal, by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalFields(BTreeMap<String, String>);

impl JournalFields {
    /// Returns the fields of a task, or `None` if it has another log driver. `container_id` is `None` for a process.
    /// Settings that have no effect are added to `ignored`.
    pub fn of(task: &Task, container_id: Option<&str>, ignored: &mut Ignored) -> Option<Self> {
        let driver = task.log_driver.as_ref().or(task.spec.log_driver.as_ref())?;
        if driver.name != JOURNALD {
            return None;
        }
        ignored.add(!Path::new(SOCKET).exists(), "the log driver journald", "journald does not run on the node");

        let service = &task.service_annotations;
        let name = task.full_name();
        let full_id = container_id.map_or_else(|| task.process_container_id(), str::to_owned);
        let short_id = full_id.get(..12).unwrap_or(&full_id);
        let image = task.spec.container().map_or("", |spec| spec.image.as_str());

        let mut identifier = service.name.clone();
        if let Some(template) = driver.options.get("tag") {
            let values = [("ID", short_id), ("FullID", &full_id), ("Name", &name), ("ImageName", image)];
            match expand_tag(template, &values) {
                Some(tag) => identifier = tag,
                None => ignored.add(true, "log-opt tag", "it may use only .ID, .FullID, .Name and .ImageName"),
            }
        }

        let mut fields = vec![
            ("SYSLOG_IDENTIFIER", identifier.clone()),
            ("SKEP_SERVICE", service.name.clone()),
            ("SKEP_SLOT", task.slot_name()),
            ("SKEP_TASK", task.id.to_string()),
            // Docker's driver sets these (moby, `daemon/logger/journald/journald.go`), and log shippers expect them.
            ("CONTAINER_ID", short_id.to_owned()),
            ("CONTAINER_ID_FULL", full_id.clone()),
            ("CONTAINER_NAME", name.clone()),
            ("CONTAINER_TAG", identifier),
            ("IMAGE_NAME", image.to_owned()),
        ];
        if let Some(stack) = service.labels.get(STACK_LABEL) {
            fields.push(("SKEP_STACK", stack.clone()));
        }
        Some(Self(fields.into_iter().map(|(name, value)| (name.to_owned(), field_value(&value))).collect()))
    }

    /// Returns the datagram for one line.
    fn message(&self, line: &LogLine) -> Vec<u8> {
        let mut message = Vec::new();
        for (name, value) in &self.0 {
            for part in [name.as_str(), "=", value, "\n"] {
                message.extend_from_slice(part.as_bytes());
            }
        }
        // As with Docker's driver, standard error has the priority `err`, and standard output `info`.
        message.extend_from_slice(if line.stream == LogStream::Stdout { b"PRIORITY=6\n" } else { b"PRIORITY=3\n" });
        if line.is_partial {
            message.extend_from_slice(b"CONTAINER_PARTIAL_MESSAGE=true\n");
        }
        // A terminal ends each line with a carriage return. With that, journalctl would show only "blob data".
        let text = line.text.strip_suffix(b"\r").unwrap_or(&line.text);
        // A line has no line break, so it cannot begin another field.
        message.extend_from_slice(b"MESSAGE=");
        message.extend_from_slice(text);
        message.push(b'\n');
        message
    }
}

/// Passes one task's lines to the thread.
#[derive(Debug)]
pub struct Feed {
    queue: Queue,
    task: Arc<Source>,
    /// The time at which `counted_lines` begins again at zero.
    period_end: Instant,
    counted_lines: usize,
    /// The number of lines that were left out since the last one that was queued.
    omitted_lines: usize,
}

impl Feed {
    /// Returns a feed to the node's journal.
    pub fn new(fields: JournalFields) -> io::Result<Self> {
        // Only the shim's loop calls this, so no second thread is started.
        let queue = match QUEUE.get() {
            Some(queue) => queue,
            None => {
                let started = Queue::start(SOCKET.into())?;
                QUEUE.get_or_init(|| started)
            }
        };
        Ok(Self::with_queue(fields, queue.clone()))
    }

    fn with_queue(fields: JournalFields, queue: Queue) -> Self {
        let task = Arc::new(Source { fields, queued_bytes: AtomicUsize::new(0) });
        Self { queue, task, period_end: Instant::default(), counted_lines: 0, omitted_lines: 0 }
    }

    /// Queues records in the format of the task's log, or leaves them out. It never blocks.
    pub fn send(&mut self, now: Instant, records: &[u8]) {
        if now >= self.period_end {
            self.period_end = now + PERIOD;
            self.counted_lines = 0;
        }
        let lines = records.split_inclusive(|byte| *byte == b'\n').count();
        if let Some(reason) = self.obstacle() {
            if self.omitted_lines == 0 {
                self.send_notice(&format!("lines are left out of the journal from here on: {reason}"));
            }
            self.omitted_lines += lines;
            return;
        }
        self.end_gap();
        self.counted_lines += lines;
        self.queue.push(&self.task, records.to_vec());
    }

    /// Tells the journal how many lines were left out, if there were any.
    pub fn end_gap(&mut self) {
        let omitted_lines = std::mem::take(&mut self.omitted_lines);
        if omitted_lines > 0 {
            self.send_notice(&format!("{omitted_lines} lines were left out of the journal"));
        }
    }

    /// Returns the reason why no more lines can be queued now.
    fn obstacle(&self) -> Option<String> {
        let is_full = self.task.queued_bytes.load(Ordering::Relaxed) >= MAX_TASK_BYTES
            || self.queue.queued_bytes.load(Ordering::Relaxed) >= MAX_QUEUE_BYTES;
        if is_full {
            Some("journald does not keep up".to_owned())
        } else if self.counted_lines >= MAX_PERIOD_LINES {
            Some(format!("the task has written {MAX_PERIOD_LINES} lines in {} s", PERIOD.as_secs()))
        } else {
            None
        }
    }

    /// Queues a line of skep's own. Notices may take the queue to twice its size, so that a full queue is reported.
    fn send_notice(&self, text: &str) {
        if self.queue.queued_bytes.load(Ordering::Relaxed) < 2 * MAX_QUEUE_BYTES {
            let notice = LogLine::notice(0, text);
            let mut record = Vec::new();
            logs::encode(&mut record, "0", notice.stream, &notice.text, false);
            self.queue.push(&self.task, record);
        }
    }
}

/// Waits briefly until the queued lines are sent. The shim calls this before it ends or executes a new binary.
pub fn flush() {
    if let Some(queue) = QUEUE.get()
        && !queue.flush(FLUSH_TIMEOUT)
    {
        warn!("journald does not keep up, so the last lines of tasks are left out of the journal");
    }
}

/// What a task's feed shares with the thread.
#[derive(Debug)]
struct Source {
    fields: JournalFields,
    queued_bytes: AtomicUsize,
}

/// The thread's inbox. The feeds bound it by its bytes, because its items differ so much in size.
#[derive(Clone, Debug)]
struct Queue {
    items: Sender<Item>,
    queued_bytes: Arc<AtomicUsize>,
}

#[derive(Debug)]
enum Item {
    Records(Arc<Source>, Vec<u8>),
    /// Asks the thread to answer when it has sent all earlier items.
    Flush(Sender<()>),
}

impl Queue {
    /// Starts the thread. It ends when the queue and all its clones are dropped.
    fn start(path: PathBuf) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        let (items, inbox) = crossbeam_channel::unbounded();
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let counter = queued_bytes.clone();
        thread::spawn("journal", move || forward(&inbox, &socket, &path, &counter))?;
        Ok(Self { items, queued_bytes })
    }

    fn push(&self, task: &Arc<Source>, records: Vec<u8>) {
        task.queued_bytes.fetch_add(cost_bytes(&records), Ordering::Relaxed);
        self.queued_bytes.fetch_add(cost_bytes(&records), Ordering::Relaxed);
        self.items.send(Item::Records(task.clone(), records)).expect("the thread outlives the queue");
    }

    /// Returns whether all queued lines were sent in time.
    fn flush(&self, timeout: Duration) -> bool {
        let (done, answer) = crossbeam_channel::bounded(1);
        self.items.send(Item::Flush(done)).is_ok() && answer.recv_timeout(timeout).is_ok()
    }
}

/// The body of the thread.
fn forward(inbox: &Receiver<Item>, socket: &UnixDatagram, path: &Path, queued_bytes: &AtomicUsize) {
    let mut lost_lines = 0_u64;
    for item in inbox {
        let (task, records) = match item {
            Item::Records(task, records) => (task, records),
            Item::Flush(done) => {
                // The caller may have stopped waiting.
                let _ = done.send(());
                continue;
            }
        };
        for line in logs::decode_all(&records) {
            match send(socket, path, &task.fields.message(&line)) {
                Ok(()) if lost_lines > 0 => {
                    warn!("the journal takes lines again, and {lost_lines} lines of tasks are missing in it");
                    lost_lines = 0;
                }
                Ok(()) => {}
                Err(error) => {
                    if lost_lines == 0 {
                        warn!("cannot send the output of tasks to {}: {}", path.display(), describe(&error));
                    }
                    lost_lines += 1;
                }
            }
        }
        task.queued_bytes.fetch_sub(cost_bytes(&records), Ordering::Relaxed);
        queued_bytes.fetch_sub(cost_bytes(&records), Ordering::Relaxed);
    }
}

/// Sends one datagram. The socket is not connected, so that it also reaches a journald that has started again.
fn send(socket: &UnixDatagram, path: &Path, message: &[u8]) -> io::Result<()> {
    loop {
        match socket.send_to(message, path) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result.map(drop),
        }
    }
}

/// Returns about how much memory a queued item takes.
const fn cost_bytes(records: &[u8]) -> usize {
    records.len() + ITEM_BYTES
}

/// Fills in a tag such as `web/{{.Name}}`. Returns `None` if the tag uses more of Go's templates than these fields.
fn expand_tag(template: &str, values: &[(&str, &str)]) -> Option<String> {
    let mut tag = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        let (action, after) = after.split_once("}}")?;
        let field = action.trim().strip_prefix('.')?;
        let (_, value) = values.iter().find(|(name, _)| *name == field)?;
        tag.push_str(before);
        tag.push_str(value);
        rest = after;
    }
    tag.push_str(rest);
    Some(tag)
}

/// Shortens a user's text and replaces its control characters. A line break would begin another field.
fn field_value(text: &str) -> String {
    let characters = text.chars().take(MAX_FIELD_CHARACTERS);
    characters.map(|character| if character.is_control() { ' ' } else { character }).collect()
}

static QUEUE: OnceLock<Queue> = OnceLock::new();

const SOCKET: &str = "/run/systemd/journal/socket";
/// journald limits the rate of a whole unit (journald.conf(5), `RateLimitBurst=`), so one verbose task would silence all
/// others. The shim's unit lifts that limit, and each task gets about as much as a unit would.
const MAX_PERIOD_LINES: usize = 30_000;
const PERIOD: Duration = Duration::from_secs(30);
const MAX_TASK_BYTES: usize = 4 << 20;
const MAX_QUEUE_BYTES: usize = 16 << 20;
const ITEM_BYTES: usize = 64;
const MAX_FIELD_CHARACTERS: usize = 400;
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::Driver;

    /// Returns the fields of a process in the stack `shop`, and the settings that have no effect.
    fn fields(driver: &str, tag: Option<&str>) -> (Option<JournalFields>, String) {
        let options = tag.into_iter().map(|tag| ("tag".to_owned(), tag.to_owned())).collect();
        let driver = Driver { name: driver.to_owned(), options };
        let mut task = Task { slot: 2, log_driver: Some(driver), ..Task::default() };
        task.service_annotations.name = "shop_web".to_owned();
        task.service_annotations.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        let mut ignored = Ignored::default();
        let fields = JournalFields::of(&task, Some("0123456789abcdef"), &mut ignored);
        (fields, ignored.0.join("; "))
    }

    fn records(text: &str, count: usize) -> Vec<u8> {
        let mut batch = Vec::new();
        for _ in 0..count {
            logs::encode(&mut batch, "1", LogStream::Stdout, text.as_bytes(), false);
        }
        batch
    }

    /// Returns a queue without a thread, as if journald had stopped, and its other end.
    fn stalled_queue() -> (Queue, Receiver<Item>) {
        let (items, inbox) = crossbeam_channel::unbounded();
        (Queue { items, queued_bytes: Arc::default() }, inbox)
    }

    fn feed(queue: &Queue) -> Feed {
        Feed::with_queue(fields(JOURNALD, None).0.unwrap(), queue.clone())
    }

    /// Returns the first line of each queued item, cut to 100 bytes.
    fn first_lines(inbox: &Receiver<Item>) -> Vec<String> {
        let mut lines = Vec::new();
        for item in inbox.try_iter() {
            let Item::Records(_, records) = item else { continue };
            let line = logs::decode_all(&records).next().unwrap();
            lines.push(format!("{:.100}", String::from_utf8_lossy(&line.text)));
        }
        lines
    }

    #[test]
    fn a_line_reaches_the_socket_with_its_stack_service_and_task() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let journal = UnixDatagram::bind(&path).unwrap();
        journal.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let queue = Queue::start(path).unwrap();
        feed(&queue).send(Instant::default(), &records("hello\r", 1));

        let mut datagram = [0; 4096];
        let length = journal.recv(&mut datagram).unwrap();
        let lines: Vec<_> = str::from_utf8(&datagram[..length]).unwrap().split('\n').collect();
        let task = format!("SKEP_TASK={}", Task::default().id);
        for field in ["SKEP_STACK=shop", "SKEP_SERVICE=shop_web", "SKEP_SLOT=2", &task, "PRIORITY=6", "MESSAGE=hello"] {
            assert!(lines.contains(&field), "{field} is not in {lines:?}");
        }
        assert!(queue.flush(Duration::from_secs(30)));
        assert_eq!(queue.queued_bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_tag_names_the_lines_and_cannot_add_a_field() {
        let identifier = |tag| fields(JOURNALD, tag).0.unwrap().0["SYSLOG_IDENTIFIER"].clone();
        assert_eq!(identifier(None), "shop_web");
        assert_eq!(identifier(Some("web/{{ .ID }}.x")), "web/0123456789ab.x");
        assert_eq!(identifier(Some("a\nPRIORITY=0")), "a PRIORITY=0");
        assert_eq!(identifier(Some("{{.Name | upper}}")), "shop_web");
        assert!(fields(JOURNALD, Some("{{.Name")).1.contains("log-opt tag"));
        assert_eq!(fields("local", None), (None, String::new()));
    }

    #[test]
    fn a_stalled_journal_takes_a_bounded_part_of_one_task_and_leaves_room_for_others() {
        let (queue, inbox) = stalled_queue();
        let mut verbose = feed(&queue);
        let megabyte = records(&"x".repeat(1 << 10), 1 << 10);
        for _ in 0..10 {
            verbose.send(Instant::default(), &megabyte);
        }
        feed(&queue).send(Instant::default(), &records("quiet", 1));
        verbose.end_gap();

        let expected = [
            "skep: lines are left out of the journal from here on: journald does not keep up",
            "quiet",
            "skep: 6144 lines were left out of the journal",
        ];
        assert_eq!(first_lines(&inbox)[4..], expected);
    }

    #[test]
    fn a_task_over_its_rate_is_left_out_until_the_next_period() {
        let (queue, inbox) = stalled_queue();
        let mut feed = feed(&queue);
        let start = Instant::default();
        feed.send(start, &records("first", MAX_PERIOD_LINES));
        feed.send(start + PERIOD / 2, &records("omitted", 7));
        feed.send(start + PERIOD, &records("later", 1));

        let expected = [
            "first",
            "skep: lines are left out of the journal from here on: the task has written 30000 lines in 30 s",
            "skep: 7 lines were left out of the journal",
            "later",
        ];
        assert_eq!(first_lines(&inbox), expected);
    }
}
