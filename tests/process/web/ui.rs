//! `skep ui` in a real browser, with the keys of an admin and a viewer.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};

use super::ENTER;
use super::browser::Browser;
use crate::needs;
use crate::swarm::binary;
use crate::tools::get;
use crate::workloads::Cluster;

/// Dropping it ends the command.
struct Ui {
    command: Child,
    url: String,
}

impl Ui {
    fn start(cluster: &Cluster, role: &str) -> Self {
        let line = cluster.run(&format!("user add {role}-1 --role {role}")).ok();
        let command = binary().arg("ui").env("SKEP_CONTEXT", line.trim()).stdout(Stdio::piped()).spawn().unwrap();
        let mut ui = Self { command, url: String::new() };
        ui.url = BufReader::new(ui.command.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        ui
    }

    fn open_service(&self) -> Browser {
        let browser = Browser::open(&self.url);
        browser.await_text("main:not([hidden]) #services .name", "shop_web");
        browser.await_text("#subject option", "shop_web");
        browser.press("#services .name", ENTER);
        browser.await_text("#tasks li", "running");
        browser.await_text("#why li", "shop_web");
        browser
    }
}

impl Drop for Ui {
    fn drop(&mut self) {
        let _ = self.command.kill();
        let _ = self.command.wait();
    }
}

#[test]
fn a_key_sees_the_plots_and_tasks_of_a_service_and_the_log_only_if_its_role_may() {
    if !needs::tool("chromium") || !needs::tool("chromedriver") {
        return;
    }
    let cluster = Cluster::start(1, 0);
    let file = cluster.shared_dir().join("stack.yaml");
    std::fs::write(&file, STACK).unwrap();
    cluster.run(&format!("stack deploy -c {} shop", file.display())).ok();

    let admin = Ui::start(&cluster, "admin");
    assert_eq!(get(admin.url.split('/').nth(2).unwrap(), "/ui/swarm.json").0, 403);
    let browser = admin.open_service();
    browser.await_text("#log li", "<b>line 1</b>");
    let next = browser.texts("#log li").len() + 1;
    browser.await_text("#log li", &format!("<b>line {next}</b>"));
    browser.await_count("#log b", 0);
    drop(browser);

    let viewer = Ui::start(&cluster, "viewer");
    let browser = viewer.open_service();
    browser.await_text("#log-note", "viewer");
    browser.await_count("#log li", 0);
    browser.await_text("#stacks", "shop");
    browser.await_text("#plots .deploy", "Revision 1");
    browser.await_text("#plots figcaption", "MiB");
    browser.await_count("#banner[hidden]", 1);
    let errors = browser.errors();
    assert!(errors.is_empty(), "{errors:?}");
}

const STACK: &str = r#"
services:
  web:
    image: host
    command: [sh, -c, 'for number in $$(seq 500); do echo "<b>line $$number</b>"; sleep 2; done']
"#;
