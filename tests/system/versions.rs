//! The version that an update of a service names.

use serde_json::{Value, json};

use crate::frame::{Lan, eventually};

#[test]
fn the_docker_api_takes_a_version_since_which_only_the_swarm_has_written() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers none --docker-socket /run/api.sock");
    let curl = "curl -sS --unix-socket /run/api.sock http://localhost/services/app";
    let update = |read: &Value, owner: &str| {
        let mut spec = read["Spec"].clone();
        spec["Labels"] = json!({ "owner": owner });
        m.sh(&format!("{curl}/update?version={} --json '{spec}'", read["Version"]["Index"])).ok()
    };
    m.skep("service create -q --name app --update-monitor 0s host sleep 1000").ok();
    // The update ends only when the test lets it.
    m.skep("service update -d --health-cmd 'test -e /run/go' --health-start-period 1h app").ok();
    let read = m.sh(curl).json();
    assert_eq!(read["UpdateStatus"]["State"], "updating");
    m.sh("touch /run/go").ok();
    eventually("the update has ended", || (m.sh(curl).json()["UpdateStatus"]["State"] == "completed").then_some(()));

    m.skep(&format!("service update -d --if-version {} --label-add a=b app", read["Version"]["Index"]))
        .refused(3, &["out of sequence"]);
    assert_eq!(update(&read, "first"), r#"{"Warnings":null}"#);
    assert!(update(&read, "second").contains("update out of sequence"));
    let read = m.sh(curl).json();
    m.skep("service scale -d app=0").ok();
    assert!(update(&read, "third").contains("update out of sequence"));
    assert_eq!(m.sh(curl).json()["Spec"]["Labels"]["owner"], "first");

    let read = m.sh(curl).json();
    let roll_back =
        format!("{curl}/update?rollback=previous\\&version={} --json '{}'", read["Version"]["Index"], read["Spec"]);
    let answers = m.sh(&format!("{roll_back} & {roll_back}; wait")).ok();
    assert_eq!(answers.matches("update out of sequence").count(), 1, "{answers}");
    assert_eq!(m.sh(curl).json()["Spec"], read["PreviousSpec"]);
}
