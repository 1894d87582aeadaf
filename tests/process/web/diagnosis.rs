//! The page draws what `skep status` and `skep service why` print.

use serde_json::Value;

use super::has_browser;
use super::ui::Ui;
use crate::isolation::use_empty_disk;
use crate::swarm::eventually;
use crate::workloads::Cluster;

/// The name of a service, the rest of its command line, the cause of its finding, and words of its summary.
const SYMPTOMS: [(&str, &str, &str, &str); 3] = [
    ("shop_loop", "--restart-delay 200ms host sh -c 'echo hunter2; exit 3'", "crash-loop", "exited with code 3"),
    ("shop_unplaced", "--constraint node.labels.disk==ssd host sleep 1000", "replicas-missing", "constraints"),
    (
        "shop_sick",
        "--restart-delay 200ms --health-cmd 'echo hunter2; false' --health-interval 100ms --health-retries 1 host sleep 1000",
        "crash-loop",
        "unhealthy",
    ),
];
const IN_SHOP: &str = "--label com.docker.stack.namespace=shop";

/// Returns the cause and the summary of a service's finding in the JSON of a command.
fn finding_of(document: &Value, service: &str) -> Option<[String; 2]> {
    let finding = document["findings"].as_array()?.iter().find(|it| it["subject"]["service"] == service)?;
    Some(["cause", "summary"].map(|field| finding[field].as_str().unwrap().to_owned()))
}

#[test]
fn why_status_and_the_page_name_the_same_cause_and_a_viewer_gets_no_text_of_a_task() {
    if !has_browser() {
        return;
    }
    use_empty_disk();
    let cluster = Cluster::start(1, 0);
    for (name, rest, ..) in SYMPTOMS {
        cluster.run(&format!("service create -d --name {name} {IN_SHOP} {rest}")).ok();
    }
    let viewer = Ui::start(&cluster, "viewer");
    let browser = viewer.open();
    for (name, _, cause, words) in SYMPTOMS {
        for page in [String::new(), "stack/shop".to_owned(), format!("service/{name}")] {
            browser.go_to(&page);
            eventually(&format!("the commands and the page {page:?} agree on {name}"), || {
                let of_status = finding_of(&cluster.run("--json status").json(), name)?;
                let of_why = finding_of(&cluster.run(&format!("--json service why {name}")).json(), name)?;
                let shown = browser.texts(&format!("main #findings [data-cause={cause}] .summary"));
                let [found_cause, summary] = &of_status;
                let is_expected = found_cause == cause && summary.contains(words);
                (is_expected && of_why == of_status && shown.contains(summary)).then_some(())
            });
        }
        browser.await_text("main #services .reasons", words);
    }
    eventually("an admin gets the task's text", || cluster.run("service why shop_sick").ok().find("hunter2"));
    assert!(!viewer.has_received("hunter2"));
    assert_eq!(browser.errors(), [] as [Value; 0]);
}

#[test]
fn a_stack_opens_on_the_service_that_suffers_keeps_the_focus_and_cuts_no_name_on_a_phone() {
    if !has_browser() {
        return;
    }
    use_empty_disk();
    let cluster = Cluster::start(1, 0);
    let long = "shop_an-exporter-of-the-orders-for-the-accountants-of-last-year";
    cluster.run(&format!("service create --name {long} {IN_SHOP} host sleep 1000")).ok();
    let fault = cluster.shared_dir().join("fault");
    let script = format!("until [ -e {} ]; do sleep 0.1; done; exit 3", fault.display());
    cluster.run(&format!("service create --name shop_web {IN_SHOP} --restart-delay 200ms host sh -c '{script}'")).ok();
    let admin = Ui::start(&cluster, "admin");
    let browser = admin.open();
    browser.go_to("services");
    browser.await_count("main #services .service", 2);
    browser.script("document.querySelector('#services [href$=shop_web]').focus()", &[]);
    std::fs::write(&fault, "").unwrap();
    browser.await_text("#services .service:first-child .name", "shop_web");
    assert_eq!(browser.script("return document.activeElement.textContent", &[]), "shop_web");
    eventually("the loop is a finding", || finding_of(&cluster.run("--json status").json(), "shop_web"));

    browser.use_phone();
    for (page, selector) in [("", ".chip"), ("services", "#services .name"), ("stack/shop", ".tasks li")] {
        browser.go_to(page);
        browser.await_text(&format!("main {selector}"), "last-year");
        browser.await_true(
            "document.documentElement.scrollWidth <= 360 &&
             [...document.querySelectorAll('main :is(.name, .chip span)')].every((it) => it.scrollWidth <= it.clientWidth + 1)",
        );
    }
    browser.await_text("#subject :checked", "shop_web");
}
