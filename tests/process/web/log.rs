//! The log on the page of `skep ui`.

use serde_json::Value;

use super::browser::Browser;
use super::ui::Ui;
use super::{ENTER, has_browser};
use crate::workloads::Cluster;

fn search(browser: &Browser, text: &str) {
    browser.script("document.getElementById('log-search').select()", &[]);
    browser.type_text("#log-search", text);
}

/// A headless browser's only tab is never hidden, so this tells the page what a browser would.
fn set_hidden(browser: &Browser, is_hidden: bool) {
    let script = format!(
        "Object.defineProperty(document, 'hidden', {{ value: {is_hidden}, configurable: true }});
         document.dispatchEvent(new Event('visibilitychange'))"
    );
    browser.script(&script, &[]);
}

#[test]
fn a_search_finds_a_line_that_is_50000_lines_old_and_a_word_at_the_end_of_a_long_line() {
    if !has_browser() {
        return;
    }
    let cluster = Cluster::start(1, 1);
    let script = "echo Early Error; seq 50000; head -c 20000 /dev/zero | tr -c x x; echo last-word; exec sleep 1000";
    cluster.run(&format!("service create --name web --constraint node.role==worker host sh -c '{script}'")).ok();
    cluster.await_logs("web", "last-word", 1);
    let admin = Ui::start(&cluster, "admin");
    let browser = admin.open();
    browser.go_to("service/web");
    browser.await_text("#log li:last-child .cut", "11,817 bytes left out");
    assert!(!admin.has_received("Early Error"));

    search(&browser, "early ERROR");
    browser.await_text("#log-count", "1 matching line of the whole log");
    assert_eq!(browser.texts("#log mark"), ["Early Error"]);
    assert!(!admin.has_received("\"text\":\"25000\""), "only the matches go to the browser");
    search(&browser, "last-word");
    browser.await_text("#log mark", "last-word");
    search(&browser, "absent");
    browser.await_text("#log-count", "0 matching lines of the whole log");
    assert_eq!(browser.errors(), [] as [Value; 0]);
}

#[test]
fn the_shown_lines_outlast_a_hidden_tab_and_the_note_about_a_node_ends_with_its_return() {
    if !has_browser() {
        return;
    }
    let mut cluster = Cluster::start(1, 1);
    let input = cluster.shared_dir().join("input");
    let write_up_to = |last: usize| std::fs::write(input.with_extension(last.to_string()), "").unwrap();
    let script = format!(
        "first=1; for last in 1500 3000 4500; do until [ -e {}.$last ]; do sleep 0.1; done; \
         seq $first $last; first=$((last + 1)); done; exec sleep 1000",
        input.display()
    );
    cluster.run(&format!("service create --name web --constraint node.role==worker host sh -c '{script}'")).ok();
    let admin = Ui::start(&cluster, "admin");
    let browser = admin.open();
    browser.go_to("service/web");
    // Together these are more than a new request for the log begins with.
    for last in [1500, 3000] {
        write_up_to(last);
        browser.await_count("#log li", last);
    }
    browser.press("#to-log", ENTER);
    set_hidden(&browser, true);
    write_up_to(4500);
    cluster.await_logs("web", "| 4500", 1);
    set_hidden(&browser, false);
    browser.await_text("#log li:last-child", "web.1 4500");
    let numbers =
        browser.texts("#log li").into_iter().map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap());
    assert!(numbers.eq(1..=4500));

    cluster.node_mut("w1").kill();
    browser.await_text("#log-note", "The lines of node w1 are missing");
    cluster.node_mut("w1").spawn();
    browser.await_count("#log-note:empty", 1);
    assert_eq!(browser.texts("#log li").len(), 4500);

    // The browser's clock moves on by two days.
    let later = "const Real = Date; const now = () => Real.now() + 172_800_000;
        window.Date = class extends Real { constructor(ms = now()) { super(ms) } static now = now }";
    browser.script(later, &[]);
    browser.await_true(r"/^\d+ \w+ \d\d:\d\d:\d\d web.1 1$/.test(document.querySelector('#log li').textContent)");
    assert_eq!(browser.errors(), [] as [Value; 0]);
}
