//! What a test needs of the machine. A test that lacks it says so and returns; with `SKEP_TEST_REQUIRE_TOOLS=1`, as in
//! CI, it fails. Its name is added to the file `SKEP_TEST_SKIPPED`, for the last line of `scripts/check`.

use std::io::Write;

/// Whether `program` is in `PATH`.
pub fn tool(program: &str) -> bool {
    condition(is_in_path(program), &format!("`{program}` in PATH"))
}

pub fn is_in_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// Returns `met`. `what` completes the sentence "the test needs ...".
pub fn condition(met: bool, what: &str) -> bool {
    demand(met, what, "SKEP_TEST_REQUIRE_TOOLS")
}

/// As [`condition`], for a program that Debian lacks. Only `scripts/check --all` insists on those.
#[allow(dead_code, reason = "not every suite that includes this file needs such a program")]
pub fn unpackaged(met: bool, what: &str) -> bool {
    demand(met, what, "SKEP_TEST_REQUIRE_UNPACKAGED")
}

fn demand(met: bool, what: &str, variable: &str) -> bool {
    if !met {
        let thread = std::thread::current();
        let test = thread.name().unwrap_or("a test");
        let required = std::env::var_os(variable).is_some_and(|value| value == "1");
        assert!(!required, "{test} needs {what}, and {variable} is set");
        // `eprintln!` would be captured, and hidden because the test passes.
        let _ = writeln!(std::io::stderr(), "SKIPPED {test}: it needs {what}");
        if let Some(list) = std::env::var_os("SKEP_TEST_SKIPPED") {
            writeln!(std::fs::File::options().append(true).open(list).unwrap(), "{test}").unwrap();
        }
    }
    met
}
