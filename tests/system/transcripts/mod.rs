//! Compares all that `skep up` and `skep rollback` print in their commonest situations with the files beside this one.
//! `SKEP_BLESS=1` writes those files anew.

mod everyday;
mod scripts;

use std::time::Duration;

use regex_lite::Regex;

use crate::frame::{Host, Lan};
use crate::needs;

/// A Compose project with a site, a worker and a migration, on a swarm of one node.
struct Shop {
    host: Host,
    transcript: String,
    _lan: Lan,
}

impl Shop {
    fn open() -> Option<Self> {
        if !needs::tool("haproxy") {
            return None;
        }
        let lan = Lan::start()?;
        let host = lan.host("m");
        host.start_node("--containers builtin");
        host.skep("https enable").ok();
        host.write("app.sh", APPLICATION);
        host.write("compose.yaml", PROJECT.replace("IMAGE", &lan.push("app", "true")));
        Some(Self { host, transcript: String::new(), _lan: lan })
    }

    /// Runs a command, and adds its output and what the site then answers to the transcript.
    fn record(&mut self, situation: &str, command: &str) {
        let script = format!("set +e; {command} 2>&1; echo exit code $?; echo the site answers $({VISIT})");
        let said = self.host.sh_within(Duration::from_secs(180), &script).ok();
        self.transcript += &format!("# {situation}\n$ {command}\n{}\n\n", without_accidents(said.trim_end()));
    }
}

fn compare(name: &str, transcript: &str) {
    let path = format!("{}/tests/system/transcripts/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let transcript = format!("{}\n", transcript.trim_end());
    if std::env::var_os("SKEP_BLESS").is_some() {
        std::fs::write(&path, &transcript).unwrap();
    }
    assert!(transcript == std::fs::read_to_string(&path).unwrap(), "{path} differs from:\n{transcript}");
}

/// Removes what differs from run to run: ids, paths, the progress of tasks, and whether the command or the swarm has
/// seen a failure first.
fn without_accidents(said: &str) -> String {
    let mut text = said.to_owned();
    for (pattern, replacement) in [
        (r"(?m)^(shop_\w+: \d+ of \d+ tasks|watching that|\[\d+ s\]|skep: warning: (task )?shop_\w+\.\d).*\n", ""),
        (r", resumes the paused update", ""),
        (r"update paused: task (\w+\.\d)\.\w+ on m failed", "task $1 failed on m"),
        (r"task (\w+\.\d)\.\w+", "task $1"),
        (r"app\.sh-[0-9a-f]+", "app.sh-HASH"),
        (r"/\S+/app\.sh", "./app.sh"),
        (r" {2,}", " "),
    ] {
        text = Regex::new(pattern).unwrap().replace_all(&text, replacement).into_owned();
    }
    text
}

#[test]
#[ignore = "takes a minute"]
fn deploys_that_work_and_their_rollbacks_print_what_is_recorded() {
    let Some(mut shop) = Shop::open() else { return };
    shop.record("The first deploy", "skep up");
    shop.record("Nothing has changed", "skep up");
    shop.record("A new version", "WEB=2 skep up");
    shop.record("A rollback", "skep rollback");
    shop.record("A rollback without an earlier version", "skep rollback");
    shop.host.skep("service scale -q shop_web=2").ok();
    shop.host.skep("stop worker").ok();
    shop.record("A deploy after a scaling and a stop", "skep up");
    compare("working", &shop.transcript);
}

#[test]
#[ignore = "takes two minutes"]
fn deploys_that_fail_print_what_is_recorded() {
    let Some(mut shop) = Shop::open() else { return };
    shop.host.skep("up").ok();
    shop.record("The site crashes", "WEB=2 SERVER=false skep up");
    shop.record("The migration fails", "MIGRATION=false skep up");
    shop.record("The site refuses its visitors", "STATUS=400 skep up");
    shop.host.skep("up").ok();
    shop.record("The worker crashes after a migration", "MIGRATION=: WEB=2 WORKER=false skep up");
    shop.host.sh("skep up; WORKER=false skep up --no-rollback || true").ok();
    shop.record("A hotfix while the worker crashes", "WEB=3 WORKER='exit 2' skep up");
    compare("failing", &shop.transcript);
}

const VISIT: &str = "curl -sk -m 5 -w ' %{http_code}' --resolve shop.lan:443:127.0.0.1 https://shop.lan/";

const APPLICATION: &str = r#"
while read -r line && [ ${#line} -gt 1 ]; do :; done
printf 'HTTP/1.1 %s X\r\nConnection: close\r\nContent-Length: %s\r\n\r\n%s' $STATUS ${#WEB} $WEB
"#;

const PROJECT: &str = r#"
name: shop
x-all: &all
  image: IMAGE
  restart: always
  stop_signal: KILL
  depends_on: {migrate: {condition: service_completed_successfully}}
services:
  migrate: {image: IMAGE, entrypoint: [sh, -c, "${MIGRATION:-true}"]}
  web:
    <<: *all
    entrypoint: ${SERVER:-nc} -ll -p 8000 -e sh /app.sh
    environment: {WEB: "${WEB:-1}", STATUS: "${STATUS:-200}"}
    volumes: ["./app.sh:/app.sh:ro"]
    labels: {skep.route: "shop.lan:8000"}
  worker:
    <<: *all
    entrypoint: [sh, -c, "${WORKER:-sleep 1000}"]
"#;
