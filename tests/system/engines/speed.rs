//! Prints what an overlay costs. Run it with `--nocapture` on an idle machine.

use super::App;
use crate::frame::run_alone;
use crate::needs;

#[test]
#[ignore = "a measurement"]
fn of_a_virtual_address_and_of_the_bare_link() {
    run_alone();
    let Some(app) = ["iperf3", "wrk"].into_iter().all(needs::tool).then(App::start).flatten() else { return };
    let [h1, h2, _] = &app.swarm.hosts;
    let client = app.task("client");
    h2.write("www/index.html", "measured\n");
    for pid in [1, app.task("far").pid()] {
        let enter = format!("nsenter --net --target {pid}");
        h2.spawn(&format!("iperf3-{pid}"), &format!("{enter} iperf3 -s"));
        h2.spawn(&format!("httpd-{pid}"), &format!("{enter} busybox httpd -f -p 8000 -h www"));
        h2.until_eq(2, || h2.sh(&format!("{enter} ss -Hltn 'sport = 5201 or sport = 8000'")).ok().lines().count());
    }
    let measure = |pid: u32, address: &str| {
        let run = |command: String| h1.sh(&format!("nsenter --net --target {pid} {command}"));
        let stream = run(format!("iperf3 --json -t 3 -c {address}")).json();
        let requests = run(format!("wrk -t1 -c8 -d3s http://{address}:8000/")).ok();
        let rate = requests.lines().find_map(|line| line.strip_prefix("Requests/sec:")).unwrap();
        (stream["end"]["sum_received"]["bits_per_second"].as_f64().unwrap() / 1e9, rate.trim().parse::<f64>().unwrap())
    };
    for round in 1..=3 {
        let (bare_gbit, bare_rate) = measure(1, &h2.address.to_string());
        let (gbit, rate) = measure(client.pid(), &client.addresses("far")[0]);
        println!(
            "round {round}: host to host {bare_gbit:.1} Gbit/s, {bare_rate:.0} connections/s; \
             through a virtual address {gbit:.1} Gbit/s ({:.0} %), {rate:.0} connections/s ({:.0} %)",
            100.0 * gbit / bare_gbit,
            100.0 * rate / bare_rate
        );
    }
}
