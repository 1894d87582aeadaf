//! The leader runs a stored plan: what becomes of it when the command ends, and when somebody interferes.

use crate::frame::{Host, Lan};

/// A manager with the project `shop`, whose service `web` waits for a job, which waits for the file `go`.
struct Shop {
    host: Host,
    _lan: Lan,
}

impl Shop {
    fn open() -> Option<Self> {
        let lan = Lan::start()?;
        let host = lan.host("m");
        host.start_node("");
        host.write("compose.yaml", PROJECT.replace("GO", &host.path().join("go").display().to_string()));
        host.sh("touch go; VERSION=1 skep up").ok();
        Some(Self { host, _lan: lan })
    }

    /// Starts `command`, a deploy of `version`, and returns once its job runs.
    fn begin(&self, version: u32, command: &str) {
        self.host.sh("rm go").ok();
        self.host.spawn("up", &format!("env VERSION={version} {command}"));
        self.host.until(&format!("pgrep -f '[d]one # {version}'"));
    }

    /// Lets the job complete, and waits until the history has these outcomes.
    #[track_caller]
    fn finish(&self, expected: &str) {
        self.host.sh("touch go").ok();
        self.host.until_eq(expected, || {
            let rows = self.host.rows("stack history shop");
            rows.iter().map(|row| row["outcome"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
        });
    }

    /// Returns how many tasks of `web` run each of the versions 1 to 3.
    fn versions(&self) -> [usize; 3] {
        [1, 2, 3].map(|version| self.host.processes(&format!("sleep 100{version}")))
    }
}

#[test]
fn a_killed_deploy_goes_on_and_an_interrupted_one_changes_no_further_service() {
    let Some(shop) = Shop::open() else { return };
    let m = &shop.host;
    shop.begin(2, "skep up");
    m.kill("up", "KILL");
    shop.finish("succeeded succeeded");
    assert_eq!(shop.versions(), [0, 1, 0]);

    shop.begin(3, "skep up");
    m.kill("up", "TERM");
    assert!(m.log("up").contains("interrupted: no further service is changed"), "{}", m.log("up"));
    shop.finish("succeeded succeeded interrupted");
    assert_eq!(shop.versions(), [0, 1, 0]);

    let told = m.sh("skep events --since 1h --json; skep stack history --json; skep status --json; cat node.log").ok();
    assert!(told.contains("shop_web") && !told.contains("hunter2"), "{told}");
}

#[test]
fn a_restart_whose_command_is_killed_leaves_the_stack_running() {
    let Some(shop) = Shop::open() else { return };
    let m = &shop.host;
    let task = || m.sh("pgrep -xf 'sleep 1001' || true").ok();
    let before = task();
    // The task of `slow` ends only with the file `go`, so the restart cannot have passed its stops.
    m.sh("rm go").ok();
    m.spawn("restart", "env VERSION=1 skep restart");
    m.until_eq("", task);
    m.kill("restart", "KILL");
    m.sh("touch go").ok();
    m.until_eq([1, 0, 0], || shop.versions());
    assert_ne!(task(), before);
    m.sh("VERSION=1 skep start web slow").ok();
    assert!(!m.skep("status").ok().contains("stopped"));
}

#[test]
fn a_restart_waits_for_a_running_job_and_the_next_deploy_runs_a_check_that_ctrl_c_has_cut_off() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("");
    m.write("compose.yaml", CHECKED_PROJECT.replace("DIR", &m.path().display().to_string()));
    m.sh("touch ready done; VERSION=1 skep up; rm ready done").ok();
    m.spawn("up", "env VERSION=2 skep up");
    m.until("pgrep -xf 'sleep 1002'");
    m.kill("up", "TERM");
    m.sh("touch ready").ok();
    m.spawn("again", "env VERSION=2 skep up --timeout 8s");
    m.until_eq("run\nrun", || m.sh("cat runs").ok());

    m.spawn("restart", "env VERSION=2 skep restart");
    m.until("grep 'waiting for the job shop_check' restart.log");
    let task = || m.sh("pgrep -xf 'sleep 1002' || true").ok();
    let before = task();
    m.sh("touch done").ok();
    m.until_eq(true, || ![before.as_str(), ""].contains(&task().as_str()));
    m.sh("VERSION=2 skep start web").ok();
    assert_eq!(m.sh("cat runs").ok(), "run\nrun");
}

#[test]
fn a_stop_during_a_deploy_stays_and_a_removed_author_writes_nothing_more() {
    let Some(shop) = Shop::open() else { return };
    let m = &shop.host;
    shop.begin(2, "skep up");
    m.sh("VERSION=2 skep stop web").ok();
    shop.finish("succeeded succeeded");
    m.until("grep 'somebody has changed or stopped shop_web meanwhile' up.log");
    assert_eq!(shop.versions(), [0, 0, 0]);

    m.sh("VERSION=2 skep up").ok();
    let key = m.skep("user add ci --role admin --manager 127.0.0.1:4242").ok();
    shop.begin(3, &format!("env -u SKEP_DATA_DIR SKEP_CONTEXT={key} skep up"));
    m.skep("user rm ci").ok();
    shop.finish("succeeded succeeded succeeded failed");
    assert_eq!(shop.versions(), [0, 1, 0]);
    m.until("skep status | grep 'ci may not restore'");
}

/// The job `check` follows `web`, which is healthy with the file `ready`. The job ends with the file `done`.
const CHECKED_PROJECT: &str = r#"
name: shop
services:
  web:
    image: host
    user: "0"
    restart: always
    command: sleep 100${VERSION}
    healthcheck: {test: test -e DIR/ready, interval: 200ms, start_period: 1m, start_interval: 200ms}
    deploy: {update_config: {monitor: 1s}}
  check:
    image: host
    user: "0"
    command: [sh, -c, "echo run >>DIR/runs; until [ -e DIR/done ]; do sleep 0.1; done"]
    depends_on: {web: {condition: service_healthy}}
    deploy: {mode: replicated-job}
"#;

const PROJECT: &str = r#"
name: shop
services:
  job:
    image: host
    command: [sh, -c, "until [ -e GO ]; do sleep 0.1; done # $VERSION"]
  web:
    image: host
    command: sleep 100$VERSION
    environment: {PASSWORD: hunter2}
    restart: always
    depends_on: {job: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 1ms}}
  slow:
    image: host
    command: [sh, -c, "trap 'until [ -e GO ]; do sleep 0.1; done; exit' TERM; while :; do sleep 0.1; done"]
    restart: always
    stop_grace_period: 1m
    deploy: {update_config: {monitor: 1ms}}
"#;
