//! What the page says when managers, figures or its own server are gone.

use serde_json::Value;

use super::browser::Browser;
use super::ui::Ui;
use super::{has_browser, serve_http};
use crate::isolation::use_empty_disk;
use crate::swarm::eventually;
use crate::workloads::Cluster;

#[test]
fn without_a_majority_the_page_blames_the_absent_managers() {
    if !has_browser() {
        return;
    }
    use_empty_disk();
    let mut cluster = Cluster::start(3, 0);
    let http = serve_http(cluster.node_mut("m1"), &["--ui"]);
    let viewer = Ui::start(&cluster, "viewer");
    let with_key = viewer.open();
    with_key.await_text("#status.up", "No findings");
    cluster.node_mut("m2").kill();
    cluster.node_mut("m3").kill();

    // A manager that has long had no leader admits no key. Its refusal is all that a user gets.
    let banner = eventually("the banner has the refusal", || {
        with_key
            .texts("#banner")
            .pop()
            .filter(|text| text.contains("this manager has no leader, and cannot reach m2 at"))
    });
    assert!(banner.contains("and m3 at") && !banner.contains("os error") && !banner.contains("refused"), "{banner}");
    eventually("no total is claimed", || (with_key.texts("#totals b") == ["–"; 3]).then_some(()));
    drop(with_key);

    let public = Browser::open(&format!("http://{http}/"));
    public.await_text("#banner", "it cannot reach m2, m3");
    public.await_text("#totals .down", "Nodes affected2 of 3");
    let summary = public.texts("#findings [data-cause=majority-lost] .summary").concat();
    let status = cluster.run("status");
    assert!(summary.contains("m2, m3") && status.stdout.contains(&summary), "{summary}\n{}", status.stdout);
    public.go_to("nodes");
    public.await_count("#nodes .node", 3);
    assert_eq!(public.texts("#nodes .down .name"), ["m2", "m3"]);
    assert_eq!(public.texts("#nodes .down .facts"), ["manager · unreachable"; 2]);
}

#[test]
fn after_the_command_has_ended_the_page_says_so_and_blames_no_manager() {
    if !has_browser() {
        return;
    }
    let cluster = Cluster::start(1, 0);
    let admin = Ui::start(&cluster, "admin");
    let browser = admin.open();
    browser.await_text("#origin", "admin");
    drop(admin);
    browser.await_text("#status", "Command ended");
    let banner = browser.texts("#banner").concat();
    assert!(banner.starts_with("“skep ui” has ended") && !banner.contains("m1"), "{banner}");
}

/// Nodes read their figures every 30 seconds, so this takes up to two minutes.
#[test]
fn the_figures_that_a_restarted_node_has_lost_are_a_gap_in_the_plot() {
    if !has_browser() {
        return;
    }
    let mut cluster = Cluster::start(1, 1);
    cluster.run("service create --name idle --mode global host sleep 1000").ok();
    let admin = Ui::start(&cluster, "admin");
    let await_step = |what: &str, is_wanted: &dyn Fn(&Value) -> bool| {
        eventually(what, || {
            let document = admin.document("plots.json?service=idle")?;
            document["service"]["hour"]
                .as_array()?
                .iter()
                .find(|step| is_wanted(step))
                .map(|it| it["time_s"].as_u64())?
        })
    };
    let has_both_tasks = |step: &Value| step["figures"][2] == 2.0 && step["is_partial"] == false;
    // A step that ends in the second in which a task starts is not expected of its node.
    let first_s = await_step("both nodes have figures", &has_both_tasks);
    let lost_s = await_step("both have more", &|step| has_both_tasks(step) && step["time_s"] != first_s);
    cluster.node_mut("w1").kill();
    cluster.node_mut("w1").spawn();
    await_step("the node has figures again", &|step| has_both_tasks(step) && step["time_s"].as_u64() > Some(lost_s));

    let browser = admin.open();
    browser.go_to("service/idle");
    browser.await_text("main #plots-note", "A dotted curve shows only the nodes that have kept theirs");
    let probe = "const [gaps, area, partial, curve] = document.querySelector('#plots svg').children;
        const middleOfStep = (path, x) => new DOMPoint(path.getBBox().x + x, 99.99);
        const lost = middleOfStep(partial, partial.getBBox().width - 0.4);
        const kept = middleOfStep(curve, curve.getBBox().width - 0.4);
        return [lost, kept].map((point) => [gaps.isPointInFill(point), area.isPointInFill(point)])";
    let expected = serde_json::json!([[true, false], [false, true]]);
    eventually("the lost step is shaded, and has no curve", || (browser.script(probe, &[]) == expected).then_some(()));
}
