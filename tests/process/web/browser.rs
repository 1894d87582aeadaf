//! Headless Chromium, driven through ChromeDriver's WebDriver protocol on the loopback.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::swarm::{PATIENCE, eventually};
use crate::tools::free_addr;

/// Dropping it ends the driver and the browser.
pub struct Browser {
    driver: Child,
    addr: String,
    session: String,
    home: TempDir,
}

impl Browser {
    pub fn open(url: &str) -> Self {
        let addr = free_addr();
        let home = tempfile::tempdir().unwrap();
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={}", addr.rsplit_once(':').unwrap().1)).process_group(0);
        command.env("HOME", home.path()).env("TMPDIR", home.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut browser = Self { driver: command.spawn().unwrap(), addr, session: String::new(), home };
        eventually("ChromeDriver listens", || TcpStream::connect(&browser.addr).ok());
        let profile = format!("--user-data-dir={}", browser.home.path().join("profile").display());
        let mut arguments = Vec::from(FLAGS);
        arguments.push(&profile);
        // Chromium refuses to run as root with its sandbox.
        arguments.extend(geteuid().is_root().then_some("--no-sandbox"));
        let wanted =
            json!({ "goog:chromeOptions": { "args": arguments }, "goog:loggingPrefs": { "browser": "SEVERE" } });
        let session =
            browser.request("POST", "/session", &json!({ "capabilities": { "alwaysMatch": wanted } })).unwrap();
        browser.session = format!("/session/{}", session["sessionId"].as_str().unwrap());
        browser.command("url", &json!({ "url": url }));
        browser
    }

    /// Runs the body of a function in the page.
    #[track_caller]
    pub fn script(&self, script: &str, arguments: &[&str]) -> Value {
        self.command("execute/sync", &json!({ "script": script, "args": arguments }))
    }

    /// Follows a link within the page, such as `stack/shop`.
    pub fn go_to(&self, page: &str) {
        self.script("location.hash = '#/' + arguments[0]", &[page]);
    }

    /// The text of each element that matches.
    #[track_caller]
    pub fn texts(&self, selector: &str) -> Vec<String> {
        let script = "return [...document.querySelectorAll(arguments[0])].map((it) => it.textContent)";
        serde_json::from_value(self.script(script, &[selector])).unwrap()
    }

    #[track_caller]
    pub fn await_text(&self, selector: &str, part: &str) {
        let has_it = || self.texts(selector).iter().any(|text| text.contains(part)).then_some(());
        eventually(&format!("{selector} shows {part:?}"), has_it);
    }

    #[track_caller]
    pub fn await_count(&self, selector: &str, count: usize) {
        eventually(&format!("{count} of {selector}"), || (self.texts(selector).len() == count).then_some(()));
    }

    /// Waits until an expression is true in the page.
    #[track_caller]
    pub fn await_true(&self, expression: &str) {
        eventually(expression, || (self.script(&format!("return {expression}"), &[]) == true).then_some(()));
    }

    /// Gives the page the width of a phone, which is less than a window can have.
    pub fn use_phone(&self) {
        let screen = json!({ "width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": true });
        self.command("goog/cdp/execute", &json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": screen }));
    }

    /// Focuses an element and presses a key, given as WebDriver's code point.
    #[track_caller]
    pub fn press(&self, selector: &str, key: char) {
        self.type_text(selector, &key.to_string());
    }

    #[track_caller]
    pub fn type_text(&self, selector: &str, text: &str) {
        let found = self.command("element", &json!({ "using": "css selector", "value": selector }));
        let id = found.as_object().unwrap().values().next().unwrap().as_str().unwrap();
        self.command(&format!("element/{id}/value"), &json!({ "text": text }));
    }

    /// Script errors and violations of the content security policy.
    pub fn errors(&self) -> Vec<Value> {
        let entries: Vec<Value> =
            serde_json::from_value(self.command("se/log", &json!({ "type": "browser" }))).unwrap();
        entries.into_iter().filter(|entry| entry["source"] != "network").collect()
    }

    #[track_caller]
    fn command(&self, name: &str, body: &Value) -> Value {
        self.request("POST", &format!("{}/{name}", self.session), body).unwrap()
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> io::Result<Value> {
        let mut stream = TcpStream::connect(&self.addr)?;
        let body = body.to_string();
        let host = &self.addr;
        stream.set_read_timeout(Some(2 * PATIENCE))?;
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.write_all((head + &body).as_bytes())?;
        let mut reader = BufReader::new(stream);
        let head: Vec<String> =
            (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let length =
            head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length:")?.trim().parse().ok());
        let mut answer: Value = serde_json::from_reader(reader.take(length.unwrap_or(0)))?;
        match head.first().is_some_and(|line| line.contains(" 200 ")) {
            true => Ok(answer["value"].take()),
            false => Err(io::Error::other(format!("{path}: {answer}"))),
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !self.session.is_empty() {
            if std::thread::panicking() {
                let script = json!({ "script": "return document.body.innerText", "args": [] });
                eprintln!("---- page\n{:?}", self.request("POST", &format!("{}/execute/sync", self.session), &script));
            }
            let _ = self.request("DELETE", &self.session, &json!({}));
        }
        let _ = kill_process_group(Pid::from_child(&self.driver), Signal::KILL);
        let _ = self.driver.wait();
    }
}

const FLAGS: [&str; 10] = [
    "--headless",
    "--window-size=1366,768",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];
