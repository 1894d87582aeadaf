//! `docs/guides/one-acts.md`, run from its own text.

use super::Boxes;
use crate::page::{Step, parse};

const PAGE: &str = include_str!("../../../docs/guides/one-acts.md");

/// Logs the fence and the address of each request.
const METER: &str = r#"
import socket
server = socket.create_server(("", 4001))
while True:
    client, (address, _) = server.accept()
    print(client.makefile().readline().split()[1], address, flush=True)
    client.sendall(b"17 kWh\n")
"#;

#[test]
#[ignore = "slow"]
fn one_box_polls_the_meter_of_the_guide_and_another_takes_over() {
    let Some(boxes) = Boxes::start() else { return };
    let meter = &boxes.lan.outside;
    meter.write("meter.py", METER);
    meter.spawn("meter", "python3 meter.py");
    let pollers = || {
        let log = meter.log("meter");
        let requests = log.lines().filter_map(|line| line.split_once(' '));
        let mut pollers: Vec<(u64, String)> =
            requests.map(|(fence, from)| (fence.parse().unwrap(), from.into())).collect();
        pollers.dedup();
        pollers
    };

    let mut reader = &boxes.hosts[0];
    for step in parse(&PAGE.replace("10.0.0.50", &meter.address.to_string()).replace("sudo ", "")) {
        match step {
            Step::Save { name, text } => {
                assert!(text.lines().count() < 30, "{name} is too long");
                reader.write(&name, text);
            }
            Step::Run(block) => block.run(reader.patience, |script| reader.sh(&format!("exec 2>&1\n{script}"))),
            Step::SetLink(state) => {
                let first = boxes.hosts.iter().position(|host| host.address.to_string() == pollers()[0].1).unwrap();
                boxes.lan.set_link(&boxes.hosts[first], state);
                reader = &boxes.hosts[(first + 1) % 3];
            }
        }
    }
    boxes.until_whole();
    meter.until_eq(2, || pollers().len());
    let pollers = pollers();
    assert!(pollers[0].0 < pollers[1].0 && pollers[0].1 != pollers[1].1, "{pollers:?}");
}
