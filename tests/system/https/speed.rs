//! Prints what the proxy costs beside Traefik, and how soon a new route answers. Run it with `--nocapture` on an idle machine.

use std::time::{Duration, Instant};

use crate::frame::{Host, Https, Lan, quote, run_alone};
use crate::needs;

#[test]
#[ignore = "a measurement"]
fn of_requests_and_new_routes() {
    run_alone();
    let tools = ["haproxy", "nginx", "openssl", "traefik", "wrk"];
    let Some(mut lan) = Lan::start().filter(|_| tools.into_iter().all(needs::tool)) else { return };
    lan.outside.patience = Duration::from_secs(120);
    let m = lan.host("m");
    m.start_node("");
    m.skep("https enable").ok();
    m.write("/run/nginx.sh", NGINX);
    let task = "host sh /run/nginx.sh";
    m.sh(&format!(
        "chmod a+r /run/nginx.sh; skep service create -q --name shop --replicas 2 --route shop.lan:80 {task}"
    ))
    .ok();
    m.until("skep cert root >root.pem");
    let client = Https::new(&lan.outside, m.address, m.path().join("root.pem").to_str().unwrap());
    m.until_eq(true, || client.post("shop.lan").is_ok());
    start_traefik(&m);
    lan.outside.sh(&format!("echo {} shop.lan >>/etc/hosts", m.address)).ok();
    lan.outside.until("curl -fsSk https://shop.lan:8443");

    let rate = |port: u16| {
        let report = lan.outside.sh(&format!("wrk -t1 -c32 -d5s https://shop.lan:{port}/")).ok();
        assert!(!report.contains("Non-2xx") && !report.contains("Socket errors"), "{report}");
        report.lines().find_map(|line| line.strip_prefix("Requests/sec:")?.trim().parse::<f64>().ok()).unwrap()
    };
    let mut ratios = Vec::new();
    for round in 1..=ROUNDS {
        let skep = rate(443);
        let traefik = rate(8443);
        println!("round {round}: skep {skep:.0}/s, Traefik {traefik:.0}/s, ratio {:.2}", skep / traefik);
        ratios.push(skep / traefik);
    }
    ratios.sort_by(f64::total_cmp);
    println!("ratio: median {:.2}, from {:.2} to {:.2}", ratios[ROUNDS / 2], ratios[0], ratios[ROUNDS - 1]);
    let [haproxy, traefik] = ["[h]aproxy", "[t]raefik"].map(|pattern| pss_mib(&m, pattern));
    let ratio = haproxy / traefik;
    println!("PSS: HAProxy {haproxy:.1} MiB, Traefik {traefik:.1} MiB, ratio {ratio:.2}");

    // A route with an option needs a new process.
    let add = |number: usize| {
        let began = Instant::now();
        let option = if number.is_multiple_of(2) { "" } else { ",timeout=1m" };
        m.skep(&format!("service update -d --route-add host=new{number}.lan,port=80{option} shop")).ok();
        while client.post(&format!("new{number}.lan")).is_err() {
            assert!(began.elapsed() < m.patience, "route {number} does not answer");
            std::thread::sleep(Duration::from_millis(10));
        }
        println!("route {number}{option} answers after {} ms, with its certificate", began.elapsed().as_millis());
    };
    for number in 2..=4 {
        add(number);
    }
    for service in 0..29 {
        let routes: String = (0..17).map(|number| format!(" --route site{service}-{number}.lan:80")).collect();
        m.skep(&format!("service create -d --name site{service}{routes} {task}")).ok();
    }
    m.until_eq(497, || m.rows("route ls --filter state=ready").len());
    m.until_eq(true, || client.post("site28-16.lan").is_ok());
    for number in 498..=501 {
        add(number);
    }
    println!("PSS of HAProxy with 500 routes: {:.1} MiB", pss_mib(&m, "[h]aproxy"));
}

/// With the same tasks and a certificate of the same kind, and without an access log.
fn start_traefik(m: &Host) {
    let ports =
        m.sh("for pid in $(pgrep nginx); do tr '\\0' '\\n' </proc/$pid/cmdline | grep -o 'nginx-[0-9]*'; done").ok();
    let url = |name: &str| format!("{{url: 'http://{}:{}'}}", m.address, name.trim_start_matches("nginx-"));
    let servers: Vec<_> = ports.lines().map(url).collect();
    assert_eq!(servers.len(), 2, "{ports}");
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    m.sh(&format!("openssl req -x509 {key} -subj /CN=shop.lan -addext subjectAltName=DNS:shop.lan -keyout k -out c"))
        .ok();
    let router = "{shop: {rule: 'Host(`shop.lan`)', service: shop, tls: {}}}";
    let http =
        format!("{{routers: {router}, services: {{shop: {{loadBalancer: {{servers: [{}]}}}}}}}}", servers.join(", "));
    m.write("routes.yml", format!("http: {http}\ntls: {{certificates: [{{certFile: c, keyFile: k}}]}}\n"));
    let flags = "--entrypoints.https.address=:8443 --providers.file.filename=routes.yml --global.checknewversion=false";
    let path = std::env::var("PATH").unwrap();
    m.spawn("traefik", &format!("env PATH={} traefik {flags}", quote(&path)));
}

fn pss_mib(host: &Host, pattern: &str) -> f64 {
    // A former HAProxy may end meanwhile.
    let script = format!("for pid in $(pgrep -f '{pattern}'); do grep ^Pss: /proc/$pid/smaps_rollup || true; done");
    let lines = host.sh(&script).stdout;
    lines.split_whitespace().filter_map(|word| word.parse::<f64>().ok()).sum::<f64>() / 1024.0
}

const ROUNDS: usize = 5;
const NGINX: &str = r#"
temp=$(for kind in client_body proxy fastcgi uwsgi scgi; do printf '%s_temp_path .; ' $kind; done)
echo "daemon off; master_process off; pid pid; events {}
      http { access_log off; $temp keepalive_requests 1000000; server { listen $PORT; return 200 hello; } }" >nginx-$PORT
exec /usr/sbin/nginx -e stderr -p "$PWD" -c nginx-$PORT
"#;
