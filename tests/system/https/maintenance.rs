//! `skep route pause` and `error-page=`, on one host with the private root.

use serde_json::json;

use super::requests::Curl;
use crate::frame::Lan;

#[test]
#[ignore = "slow"]
fn a_paused_site_shows_its_page_is_only_a_notice_and_fails_no_deploy() {
    let Some(lan) = Lan::start_with(&["haproxy", "python3"]) else { return };
    let m = lan.host("m");
    m.start_node("");
    m.until("skep https enable");
    let up = |page: &str| {
        let web = json!({
            "image": "host",
            "command": ["/usr/bin/python3", "-c", include_str!("login.py")],
            "environment": { "VERSION": page },
            "labels": { "skep.route": "host=shop.lan,host=www.shop.lan,port=80,error-page=sorry" },
            "deploy": { "update_config": { "monitor": "1s" } },
        });
        let project =
            json!({ "name": "shop", "services": { "web": web }, "configs": { "sorry": { "file": "sorry.html" } } });
        m.write("compose.yaml", project.to_string());
        m.write("sorry.html", page);
        m.skep("up 2>&1").ok()
    };
    up("Back soon");
    let curl = Curl::new(&lan, &m);
    lan.outside.until(&format!("{} -f https://shop.lan", curl.command));
    m.skep("config rm shop_sorry").refused(3, &["shop_web"]);
    for verb in ["pause", "resume"] {
        m.skep(&format!("route {verb} shpo.lan")).refused_with_hint(3, &["no route has this host"]);
    }

    let said = m.skep("route pause shop.lan www.shop.lan 2>&1").ok();
    assert!(said.contains("www.shop.lan is paused for everybody") && !said.contains("stays open"), "{said}");
    m.skep("route resume shop.lan www.shop.lan").ok();

    let said = m.skep(&format!("route pause shop.lan --allow {} 2>&1", m.address)).ok();
    assert!(said.contains("www.shop.lan leads to the same service, and stays open"), "{said}");
    assert!(said.contains(&format!("shop.lan is paused, except for {}", m.address)), "{said}");
    let answer = curl.get("-i https://shop.lan").to_lowercase();
    assert!(answer.contains(" 503") && answer.contains("retry-after") && answer.ends_with("back soon"), "{answer}");
    assert!(m.sh(&format!("{} https://shop.lan", curl.command)).ok().starts_with("the page"));
    let findings = || {
        let status = m.skep("status --json").json();
        let of_sites = status["findings"].as_array().unwrap().iter().filter(|it| it["sites"][0] == "shop.lan");
        of_sites.map(|finding| json!([finding["cause"], finding["impact"]])).collect::<Vec<_>>()
    };
    m.until_eq(vec![json!(["site-paused", "notice"])], findings);
    m.until("skep route logs shop.lan | grep 'the host is paused'");

    // A deploy and a rollback change the page, and keep the pause.
    assert!(up("Back at noon").contains("https://shop.lan is paused"));
    m.until_eq("Back at noon", || curl.get("https://shop.lan"));
    m.skep("rollback --yes").ok();
    m.until_eq("Back soon", || curl.get("https://shop.lan"));

    for _ in 0..2 {
        m.skep("route resume https://shop.lan").ok();
        assert_eq!(curl.status("https://shop.lan"), "200");
    }
    m.until_eq(0, || findings().len());
    m.skep("stop web").ok();
    m.until_eq("Back soon", || curl.get("https://shop.lan"));

    // A deployer may pause its own site, and a pause ends with its project.
    let key = m.skep("user add ci --role deployer --stack shop").ok();
    for removal in ["stack rm --detach=false shop", "down --volumes --yes"] {
        m.sh(&format!("unset SKEP_DATA_DIR; SKEP_CONTEXT={} skep route pause shop.lan", key.trim())).ok();
        assert!(up("Back soon").contains("https://shop.lan is paused"));
        m.skep(removal).ok();
        assert!(up("Back soon").contains("https://shop.lan is served"));
    }
}
