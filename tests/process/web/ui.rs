//! `skep ui` in a real browser, with the keys of an admin, a viewer and a deployer.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};

use serde_json::Value;

use super::browser::Browser;
use super::{BACKSPACE, ENTER, has_browser};
use crate::swarm::{binary, eventually};
use crate::tools::get;
use crate::workloads::Cluster;

/// Dropping it ends the command.
pub struct Ui {
    command: Child,
    url: String,
    /// All bytes that the browser has received.
    received: Arc<Mutex<Vec<u8>>>,
}

impl Ui {
    /// Adds a user who is named after its role. `rights` begins with that role.
    pub fn start(cluster: &Cluster, rights: &str) -> Self {
        let name = rights.split(' ').next().unwrap();
        let line = cluster.run(&format!("user add {name} --role {rights}")).ok();
        let command = binary().arg("ui").env("SKEP_CONTEXT", line.trim()).stdout(Stdio::piped()).spawn().unwrap();
        let mut ui = Self { command, url: String::new(), received: Arc::default() };
        ui.url = BufReader::new(ui.command.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        ui
    }

    fn address(&self) -> &str {
        self.url.split('/').nth(2).unwrap()
    }

    /// Reads a document as the page does.
    pub fn document(&self, name: &str) -> Option<Value> {
        let token = self.url.split('/').nth(3).unwrap();
        let (status, body) = get(self.address(), &format!("/{token}/ui/{name}"));
        (status == 200).then(|| serde_json::from_str(&body).unwrap())
    }

    /// Opens the first screen through a relay that fills `received`.
    pub fn open(&self) -> Browser {
        let relay = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = self.url.replace(self.address(), &relay.local_addr().unwrap().to_string());
        let address = self.address().to_owned();
        let received = self.received.clone();
        std::thread::spawn(move || {
            for browser in relay.incoming().flatten() {
                let Ok(server) = TcpStream::connect(&address) else { return };
                let received = received.clone();
                std::thread::spawn(move || record(&browser, &server, &received));
            }
        });
        Browser::open(&url)
    }

    pub fn has_received(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.received.lock().unwrap()).contains(text)
    }
}

impl Drop for Ui {
    fn drop(&mut self) {
        let _ = self.command.kill();
        let _ = self.command.wait();
    }
}

fn record(mut browser: &TcpStream, mut server: &TcpStream, received: &Mutex<Vec<u8>>) {
    std::thread::scope(|scope| {
        scope.spawn(move || io::copy(&mut browser, &mut server));
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = server.read(&mut buffer) {
            received.lock().unwrap().extend_from_slice(&buffer[..count]);
            if browser.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _ = browser.shutdown(Shutdown::Both);
    });
}

/// Starts a swarm with the stack `shop`, and with the stack `zebra`, which has a finding.
fn start_swarm() -> Option<Cluster> {
    if !has_browser() {
        return None;
    }
    let cluster = Cluster::start(1, 0);
    let file = cluster.shared_dir().join("stack.yaml");
    std::fs::write(&file, STACK).unwrap();
    for stack in ["shop", "zebra"] {
        cluster.run(&format!("env set --stack {stack} KEY_OF_{stack}=hunter2")).ok();
        cluster.run(&format!("stack deploy -c {} {stack}", file.display())).ok();
    }
    let flags = "--label com.docker.stack.namespace=zebra --constraint 'node.labels.disk==<i>ssd'";
    cluster.run(&format!("service create -d --name zebra_db {flags} host sleep 1000")).ok();
    Some(cluster)
}

/// Visits every page, and ends on that of the stack `shop`.
fn look_around(browser: &Browser) {
    browser.await_text("main #stacks .chip", "worker");
    for (page, selector, text) in [
        ("services", "#services .name", "shop_worker"),
        ("nodes", "#nodes p", "MiB"),
        ("events", "#history li", "shop"),
        ("backups", "#notice", "ackups"),
        ("", "#stacks .name", "shop"),
    ] {
        browser.go_to(page);
        browser.await_text(&format!("main {selector}"), text);
    }
    browser.press("#stacks a[href='#/stack/shop']", ENTER);
    browser.await_text("main .tasks li", "running for");
    browser.await_text("main #revisions .changes", "worker created");
    browser.await_text("main #variables", "KEY_OF_shop");
    browser.await_text("main #plots .deploy", "revision 1");
    browser.await_text("main #plots .labels", "1");
    browser.await_text("main #plots figcaption", "MiB");
    browser.await_count("#banner[hidden]", 1);
}

#[track_caller]
fn assert_nothing_was_refused(cluster: &Cluster, browser: &Browser) {
    let events = cluster.run("events --since 10m").ok();
    assert!(!events.contains("denied"), "{events}");
    let errors = browser.errors();
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn an_admin_sees_every_name_copies_a_command_and_searches_the_log_of_a_stack() {
    let Some(cluster) = start_swarm() else { return };
    let admin = Ui::start(&cluster, "admin");
    assert_eq!(get(admin.address(), "/ui/swarm.json").0, 403);
    let browser = admin.open();
    browser.await_text("main #findings .detail", "node.labels.disk==<i>ssd");
    browser.await_text("main #stacks", "zebra");
    assert_eq!(browser.script("return document.documentElement.scrollHeight <= innerHeight", &[]), true);
    browser.press("#findings .copy", ENTER);
    assert_eq!(browser.script("return String(getSelection())", &[]), "skep service why zebra_db");

    look_around(&browser);
    browser.await_text("#log li", "worker.1 idle (1)");
    browser.await_text("#log li", "web.1 <b>line 1</b>");
    let next = browser.texts("#log li").len();
    browser.await_text("#log li", &format!("<b>line {next}</b>"));
    browser.await_count("#log b", 0);
    browser.press("#log-search", '(');
    browser.await_count("#log li", 1);
    assert_eq!(browser.texts("#log mark"), ["("]);
    browser.press("#log-search", BACKSPACE);
    browser.press("#services .service:first-child button", ENTER);
    eventually("the log has only one service", || {
        let sources = browser.texts("#log .source");
        (!sources.is_empty() && sources.iter().all(|source| source == "web.1 ")).then_some(())
    });
    assert!(!admin.has_received("hunter2"));
    assert_nothing_was_refused(&cluster, &browser);

    cluster.run("stack rm shop").ok();
    browser.await_text("main #notice", "there is no stack shop");
    browser.await_count("main #workloads[hidden]", 1);
}

#[test]
fn a_viewer_sees_all_stacks_without_logs_and_nothing_once_it_is_removed() {
    let Some(cluster) = start_swarm() else { return };
    let viewer = Ui::start(&cluster, "viewer");
    let browser = viewer.open();
    look_around(&browser);
    browser.await_count("#output[hidden]", 1);
    assert!(viewer.has_received("zebra_db") && !viewer.has_received("hunter2") && !viewer.has_received("line 1"));
    assert_nothing_was_refused(&cluster, &browser);

    cluster.run("user rm viewer").ok();
    browser.await_text("#status", "Access ended");
    browser.await_text("#banner", "Your access has ended");
    // Hidden cards and the title count too.
    let whole = browser.script("return document.documentElement.outerHTML", &[]).to_string();
    assert!(["shop", "zebra", "m1"].iter().all(|name| !whole.contains(name)), "{whole}");
    assert_eq!(browser.errors(), [] as [Value; 0]);
}

#[test]
fn a_deployer_receives_no_byte_of_another_stack_and_is_refused_nothing() {
    let Some(cluster) = start_swarm() else { return };
    let deployer = Ui::start(&cluster, "deployer --stack shop");
    let browser = deployer.open();
    look_around(&browser);
    browser.await_text("#log li", "<b>line 1</b>");
    browser.await_text("#status.up", "No findings");
    assert!(deployer.has_received("shop_worker") && !deployer.has_received("zebra"));
    assert!(!deployer.has_received("hunter2"));

    // A link to another stack looks like a link to none.
    for (kind, name) in [("stack", "zebra"), ("service", "zebra_web"), ("stack", "<b>none")] {
        browser.go_to(&format!("{kind}/{name}"));
        browser.await_text("main #notice", &format!("there is no {kind} {name}, or it is not yours"));
    }
    assert!(!deployer.has_received("zebra_worker") && !deployer.has_received("KEY_OF_zebra"));
    assert_nothing_was_refused(&cluster, &browser);
}

const STACK: &str = r#"
services:
  web:
    image: host
    command: [sh, -c, 'for number in $$(seq 500); do echo "<b>line $$number</b>"; sleep 2; done']
    environment: [PASSWORD=hunter2]
  worker:
    image: host
    command: [sh, -c, 'printf "\033[2K\033]0;title\007\033[32midle\033[0m (1)\n"; exec sleep 1000']
"#;
