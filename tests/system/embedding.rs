//! A program that is its own shim and helpers: `docs/examples/appliance.rs`.

use std::path::{Path, PathBuf};

use crate::frame::{Host, Lan, quote};
use crate::needs;

#[test]
fn the_tasks_of_an_embedder_outlive_its_restart_and_its_upgrade() {
    let Some(appliance) = appliance() else { return };
    let Some(lan) = Lan::start() else { return };
    let config = r#""Cmd":["httpd","-f","-h","/www"],"StopSignal":"SIGKILL""#;
    let image = lan.push("site", &format!("echo hello >www/index.html; export IMAGE_CONFIG={}", quote(config)));
    let host = lan.host("device");
    let install = format!("cp {} staged; mv staged appliance", quote(appliance.to_str().unwrap()));
    host.sh(&install).ok();
    let before = start(&host, "first", &image);

    host.kill("first", "KILL");
    assert_eq!(host.sh(VISIT).ok(), "hello");
    assert_eq!(start(&host, "restarted", &image), before);

    host.sh(&install).ok();
    host.kill("restarted", "TERM");
    assert_eq!(start(&host, "upgraded", &image), before);

    let checks = host.skep("doctor --all --json").stdout;
    assert!(checks.contains("built-in containers"), "{checks}");

    host.kill("upgraded", "TERM");
    assert_eq!(host.sh("./appliance shim --stop").code, Some(2));
    host.sh("./appliance shim --stop --data-dir $SKEP_DATA_DIR").ok();
    host.sh("! pgrep -x 'sleep|httpd'").ok();
}

/// Returns the pids of the shim and of both tasks, once the shim runs the present file and the node has the tasks.
#[track_caller]
fn start(host: &Host, name: &str, image: &str) -> String {
    host.spawn(name, &format!("./appliance $SKEP_DATA_DIR {image}"));
    host.until(&format!("grep 'web: 1 of 1' {name}.log"));
    host.until("[ /proc/$(cat $SKEP_DATA_DIR/shim/lock)/exe -ef appliance ]");
    host.until("skep exec nap.1 true; skep exec web.1 test -e /www/index.html");
    assert_eq!(host.until(VISIT), "hello");
    host.sh("cat $SKEP_DATA_DIR/shim/lock; pgrep -xf 'sleep 1000000'; pgrep -ox httpd").ok()
}

pub fn appliance() -> Option<PathBuf> {
    example("appliance")
}

/// Returns the file that a variable such as `SKEP_APPLIANCE_BIN` names, or the example that `cargo test` builds unless it is given a
/// target.
pub fn example(name: &str) -> Option<PathBuf> {
    if let Some(path) = std::env::var_os(format!("SKEP_{}_BIN", name.to_uppercase())) {
        return Some(std::fs::canonicalize(path).expect("the variable names a file"));
    }
    let built = Path::new(env!("CARGO_BIN_EXE_skep")).with_file_name("examples").join(name);
    needs::condition(built.exists(), "`cargo build --examples`").then_some(built)
}

const VISIT: &str = "curl -fsSm 10 127.0.0.1:8080";
