//! Reports a unit test that cannot run on this machine, in the format of `tests/process/needs.rs`.

use std::cell::Cell;
use std::fs::File;
use std::io::Write as _;

/// Reports that the calling test is skipped, because it needs `what`. With `SKEP_TEST_REQUIRE_TOOLS=1` the test fails.
pub fn skipped(what: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let is_required = std::env::var_os("SKEP_TEST_REQUIRE_TOOLS").is_some_and(|value| value == "1");
    assert!(!is_required, "{test} needs {what}, and SKEP_TEST_REQUIRE_TOOLS is set");
    // Each test has its own thread, and counts once.
    thread_local!(static IS_REPORTED: Cell<bool> = const { Cell::new(false) });
    if IS_REPORTED.replace(true) {
        return;
    }
    // `eprintln!` would be captured, and hidden because the test passes.
    let _ = std::io::stderr().write_all(format!("SKIPPED {test}: it needs {what}\n").as_bytes());
    if let Some(path) = std::env::var_os("SKEP_TEST_SKIPPED") {
        // The line is a single write, because other tests write at the same time.
        let line = format!("needs {what}\t{test}\n");
        let list = File::options().create(true).append(true).open(path);
        list.and_then(|mut list| list.write_all(line.as_bytes())).expect("SKEP_TEST_SKIPPED names a writable file");
    }
}
