//! What a test needs of the machine. A test that lacks it says so and returns; with `SKEP_TEST_REQUIRE_TOOLS=1`, as in
//! CI, it fails. A skipped test adds the line `needs WHAT<TAB>NAME` to the file `SKEP_TEST_SKIPPED`, from which
//! `scripts/check` counts the tests by reason.

use std::cell::Cell;
use std::fs::File;
use std::io::Write as _;

/// Whether `program` is in `PATH`.
pub fn tool(program: &str) -> bool {
    condition(is_in_path(program), program)
}

pub fn is_in_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// Returns `met`. `what` completes the sentence "the test needs ..." in a few words, which are the same in every test.
pub fn condition(met: bool, what: &str) -> bool {
    demand(met, what, "SKEP_TEST_REQUIRE_TOOLS")
}

/// As [`condition`], for a program that Debian lacks. Only `scripts/check --all` insists on those.
#[allow(dead_code, reason = "not every suite that includes this file needs such a program")]
pub fn unpackaged(met: bool, what: &str) -> bool {
    demand(met, what, "SKEP_TEST_REQUIRE_UNPACKAGED")
}

fn demand(met: bool, what: &str, variable: &str) -> bool {
    if met {
        return true;
    }
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let required = std::env::var_os(variable).is_some_and(|value| value == "1");
    assert!(!required, "{test} needs {what}, and {variable} is set");
    // Each test has its own thread, and counts once however much it lacks.
    thread_local!(static IS_REPORTED: Cell<bool> = const { Cell::new(false) });
    if !IS_REPORTED.replace(true) {
        report(test, what);
    }
    false
}

/// Each line is a single write, because other tests write at the same time.
fn report(test: &str, what: &str) {
    // `eprintln!` would be captured, and hidden because the test passes.
    let _ = std::io::stderr().write_all(format!("SKIPPED {test}: it needs {what}\n").as_bytes());
    if let Some(path) = std::env::var_os("SKEP_TEST_SKIPPED") {
        let mut list = File::options().create(true).append(true).open(path).unwrap();
        list.write_all(format!("needs {what}\t{test}\n").as_bytes()).unwrap();
    }
}
