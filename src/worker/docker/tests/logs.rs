//! Paging through the log of a container.

use std::io::{BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex};

use crate::docker::engine::Engine;
use crate::docker::logs::{self, Log};
use skep_base::http::{Frame, Request, Stream};
use skep_base::types::workload::LogPosition;

const EPOCH_S: u64 = 7_258_118_400;

/// An engine that has nothing but a log. Its times are in the first minute of the year 2200, so ahead of the clock.
struct Fixture {
    engine: Engine,
    has_tty: bool,
    keeps_cursors: bool,
    /// Each record's seconds and bytes.
    records: Arc<Mutex<Vec<(f64, String)>>>,
    position: LogPosition,
    _dir: tempfile::TempDir,
}

impl Fixture {
    /// Docker with and without a terminal and Podman 4, each with a prompt reader and with one whose cursors are closed.
    fn each(tail: Option<u64>, since_ns: u64) -> impl Iterator<Item = Self> {
        let kinds = [(false, false), (false, true), (true, false)].into_iter();
        kinds.flat_map(|kind| [(kind, true), (kind, false)]).map(move |((is_podman, has_tty), keeps_cursors)| {
            let dir = tempfile::tempdir().unwrap();
            let records = Arc::<Mutex<Vec<_>>>::default();
            let socket = dir.path().join("engine.sock");
            let listener = UnixListener::bind(&socket).unwrap();
            let log = records.clone();
            std::thread::spawn(move || {
                for mut client in listener.incoming().flatten() {
                    let Some(request) = Request::read(&mut BufReader::new(&client)).unwrap() else { return };
                    let answer = answer(&request.target, &log.lock().unwrap(), is_podman, has_tty);
                    std::thread::spawn(move || client.write_all(&answer));
                }
            });
            let engine = Engine::connect(&socket).unwrap();
            Self { engine, has_tty, keeps_cursors, records, position: LogPosition::Start { tail, since_ns }, _dir: dir }
        })
    }

    /// Logs each line as Docker does, in parts of 16 KiB, and returns the lines.
    fn write(&self, lines: impl IntoIterator<Item = (f64, String)>) -> String {
        let mut records = self.records.lock().unwrap();
        let mut written = String::new();
        for (seconds, line) in lines {
            records
                .extend(line.as_bytes().chunks(16 << 10).map(|part| (seconds, str::from_utf8(part).unwrap().into())));
            written += &line;
        }
        written
    }

    #[track_caller]
    fn check(&mut self, limit_bytes: usize, expected: &str) {
        let log = Log { engine: &self.engine, container: "c", has_tty: self.has_tty };
        let mut read = Vec::new();
        loop {
            let page = log.read(self.position, limit_bytes).unwrap();
            for line in page.lines {
                read.extend(line.text.into_iter().chain((!line.is_partial).then_some(b'\n')));
            }
            self.position = LogPosition::Resume(page.next);
            if !self.keeps_cursors && !read.is_empty() {
                logs::forget(&log, page.next);
            }
            if !page.more {
                break;
            }
        }
        let kind = (self.engine.is_podman, self.has_tty, self.keeps_cursors);
        assert!(
            read == expected.as_bytes(),
            "{kind:?}: {} bytes of {}: {:.200}",
            read.len(),
            expected.len(),
            read.escape_ascii().to_string()
        );
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // A connection without a request ends the server.
        let _ = std::os::unix::net::UnixStream::connect(&self.engine.socket);
    }
}

/// As Docker 20.10, it applies `since` to each record of the tail.
fn answer(target: &str, records: &[(f64, String)], is_podman: bool, has_tty: bool) -> Vec<u8> {
    let parameter = |name| target.split(['?', '&']).find_map(|pair| pair.strip_prefix(name)?.parse::<f64>().ok());
    let first = parameter("tail=").map_or(0, |tail| records.len().saturating_sub(tail as usize));
    let mut body = Vec::new();
    if !target.contains("/logs?") {
        let name = if is_podman { "Podman Engine" } else { "Engine" };
        body = serde_json::json!({ "ApiVersion": "1.41", "Components": [{ "Name": name }] }).to_string().into();
    }
    for (seconds, text) in
        records[first..].iter().filter(|(seconds, _)| *seconds >= parameter("since=").unwrap_or(0.0) - EPOCH_S as f64)
    {
        let time = if is_podman { format!("{:02}", *seconds as u64) } else { format!("{seconds:012.9}") };
        let payload = format!("2200-01-01T00:00:{time}Z {text}").into_bytes();
        if has_tty { body.extend(payload) } else { Frame { stream: Stream::Stdout, payload }.encode(&mut body) }
    }
    [format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len()).into_bytes(), body].concat()
}

/// Twenty lines a second from `seconds` on.
fn numbered(seconds: f64, numbers: std::ops::Range<u32>) -> impl Iterator<Item = (f64, String)> {
    numbers.enumerate().map(move |(index, number)| (seconds + index as f64 / 20.0, format!("{number}\r\n")))
}

#[test]
fn pages_have_each_line_once_also_after_the_clock_was_set_back() {
    for limit_bytes in [1000, 1 << 20] {
        for mut log in Fixture::each(None, 0) {
            log.check(limit_bytes, "");
            let written = log.write(numbered(40.0, 0..300).chain(numbered(1.0, 300..600)));
            log.check(limit_bytes, &written);
            let written = log.write(numbered(20.0, 600..900));
            log.check(limit_bytes, &written);
            log.check(limit_bytes, "");
        }
    }
}

#[test]
fn a_tail_continues_with_new_lines() {
    for (tail, first) in [(0, 275), (3, 272), (100, 175), (274, 1), (275, 0), (u64::MAX, 0)] {
        for mut log in Fixture::each(Some(tail), 0) {
            log.write(numbered(1.0, 0..275));
            log.check(1000, &numbered(0.0, first..275).map(|(_, line)| line).collect::<String>());
            let written = log.write(numbered(20.0, 275..550));
            log.check(1000, &written);
        }
    }
}

#[test]
fn a_long_line_comes_whole_and_counts_as_one() {
    let long = (0..700_000).map(|number| format!("{number} ")).collect::<String>() + "\n";
    for mut log in Fixture::each(Some(2), 0) {
        log.write([(1.0, "first\n".to_owned())]);
        let written = log.write([(2.0, long.clone()), (3.0, "no line break".to_owned())]);
        log.check(2 << 20, &written);
    }
}

#[test]
fn a_time_after_the_last_line_continues_with_new_lines() {
    for (since_s, expected) in [(2, "20\r\n"), (9, "")] {
        for mut log in Fixture::each(None, (EPOCH_S + since_s) * 1_000_000_000) {
            log.write(numbered(1.0, 0..21));
            log.check(1000, expected);
            let written = log.write(numbered(10.0, 0..3));
            log.check(1000, &written);
        }
    }
}

#[test]
fn a_reader_that_rotation_has_overtaken_is_told() {
    for mut log in Fixture::each(None, 0) {
        let written = log.write(numbered(1.0, 0..5));
        log.check(1000, &written);
        log.records.lock().unwrap().clear();
        let written = log.write(numbered(9.0, 50..55));
        log.check(1000, &format!("skep: a part of this log was rotated away before it was read\n{written}"));
    }
}
