//! Paging through the log of a container.

use super::mock::MockEngine;
use crate::docker::engine::Engine;
use crate::docker::logs::Log;
use crate::types::workload::LogPosition;

/// Writes 275 lines, ten in a second, reads from `tail` in pages of `limit_bytes`, and does both again.
#[track_caller]
fn check(tail: Option<u64>, limit_bytes: usize, first: usize) {
    for is_podman in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mock = MockEngine::start(&dir.path().join("engine.sock"));
        mock.change(|state| state.is_podman = is_podman);
        let engine = Engine::connect(&mock.socket).unwrap();
        let log = Log { engine: &engine, container: "c", has_tty: false };
        let (mut from, mut read) = (LogPosition::Start { tail, since_ns: 0 }, Vec::<usize>::new());
        for written in [0..275, 275..550] {
            let line = |number: usize| (format!("{:02}.{}5", 1 + number / 10, number % 10), number.to_string());
            mock.change(|state| state.log.extend(written.map(line)));
            loop {
                let page = log.read(from, limit_bytes).unwrap();
                read.extend(
                    page.lines.iter().map(|line| str::from_utf8(&line.text).unwrap().parse::<usize>().unwrap()),
                );
                from = LogPosition::Resume(page.next);
                if !page.more {
                    break;
                }
            }
        }
        assert_eq!(read, Vec::from_iter(first..550), "Podman: {is_podman}");
    }
}

#[test]
fn pages_have_each_line_once() {
    check(None, 1 << 20, 0);
    check(None, 1000, 0);
}

#[test]
fn a_tail_continues_with_new_lines() {
    check(Some(0), 1000, 275);
    check(Some(3), 1000, 272);
    check(Some(100), 1000, 175);
    check(Some(u64::MAX), 1 << 20, 0);
}
