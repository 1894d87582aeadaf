//! What routes do to requests, on one host with the private root.

use std::time::Duration;

use crate::frame::{Host, Https, IMAGE, Lan, WebApp, quote, run_alone};
use crate::needs;

#[test]
fn a_label_is_all_that_a_site_needs() {
    let Some(lan) = Lan::start_with(&["haproxy", "openssl"]) else { return };
    let m = lan.host("m");
    m.start_node("");
    m.install_webapp();
    m.spawn("squatter", "busybox httpd -f -p 80");
    m.until("curl -s 127.0.0.1");
    m.skep("https enable").refused(4, &["busybox"]);
    m.kill("squatter", "TERM");
    m.until("skep https enable");

    let web = format!("image: {IMAGE}, depends_on: [db], labels: {{skep.route: 'web.lan:80'}}");
    for (more, hint) in [("ports: ['80:80']", "needs no published port"), ("network_mode: host", "another port")] {
        m.write("site/compose.yaml", format!("services: {{db: {{image: {IMAGE}}}, web: {{{web}, {more}}}}}"));
        m.sh("cd site; skep stack deploy --compose").refused(3, &["port 80/tcp is in use by HTTPS", hint]);
        assert!(m.rows("service ls").is_empty());
    }

    m.sh("echo \"ann:$(openssl passwd -6 open)\" | skep secret create staff -").ok();
    let routes = [
        "shop.lan:80",
        "host=*.shop.lan,port=80,header=X-Kind: 100% $HOME # 'any',public=true",
        "host=shop.lan,path=/api,port=80,strip=true,public=true",
        "host=shop.lan,path=/admin,port=80,auth=staff",
        "host=shop.lan,path=/office,port=80,allow=192.0.2.0/24",
        "host=old.lan,redirect=https://shop.lan,status=301",
    ];
    let routes = routes.map(|route| format!("--route {}", quote(route))).join(" ");
    let created = m.skep(&format!("service create --name shop {routes} {}", WebApp::process()));
    assert!(created.code == Some(0) && created.stderr.contains("https://shop.lan"), "{created:?}");
    let curl = Curl::new(&lan, &m);
    for host in ["shop.lan", "a.shop.lan", "old.lan"] {
        lan.outside.until(&format!("{} https://{host}", curl.command));
    }

    let echo = curl.get("-H 'X-Forwarded-For: 192.0.2.1' https://shop.lan/api/echo?a=b");
    for expected in ["get /echo?a=b ", "x-forwarded-for: 10.90.0.254", "x-forwarded-proto: https"] {
        assert!(echo.to_lowercase().contains(expected) && !echo.contains("192.0.2.1"), "{echo}");
    }
    assert!(curl.get("-I https://a.shop.lan").contains("100% $HOME # 'any'"));
    for (request, expected) in [
        ("http://shop.lan/x?y", "308 https://shop.lan/x?y"),
        ("https://old.lan/x?y", "301 https://shop.lan/x?y"),
        ("-H 'Accept: text/html' https://shop.lan/api?y", "307 https://shop.lan/api/?y"),
        ("-H 'Accept: text/html' https://shop.lan/api/", "200"),
        ("https://shop.lan/api", "200"),
        ("https://shop.lan/admin", "401"),
        ("--path-as-is https://shop.lan//admin", "400"),
        ("--path-as-is https://shop.lan/x/../%61dmin", "400"),
        ("-u ann:shut https://shop.lan/admin", "401"),
        ("-u ann:open https://shop.lan/admin", "200"),
        ("https://shop.lan/administration", "200"),
        ("https://shop.lan/office", "403"),
        ("http://nobody.lan", "404"),
        ("http://nobody.lan/.well-known/skep/health", "200"),
    ] {
        assert_eq!(curl.status(request), expected, "{request}");
    }
    Https::new(&lan.outside, m.address, &curl.root_file).websocket("shop.lan");
    m.until("skep route logs shop.lan/office | grep ' 403 '");

    m.skep("service scale -q shop=0").ok();
    m.until_eq("503", || curl.status("https://shop.lan"));
    m.skep("https disable --yes").ok();
    m.until("! pgrep -f '[h]aproxy' && ! curl -s 127.0.0.1");
}

#[test]
#[ignore = "slow"]
fn grpc_streams_large_uploads_and_tasks_that_speak_tls_work() {
    run_alone();
    let has_grpc = std::path::Path::new("/usr/lib/python3/dist-packages/grpc").exists();
    let has_tools = needs::tool("haproxy") && needs::condition(has_grpc, "python3-grpcio");
    let Some(mut lan) = Lan::start().filter(|_| has_tools) else { return };
    // This outlasts curl's own limit for an upload.
    lan.outside.patience = Duration::from_secs(120);
    let m = lan.host("m");
    m.start_node("");
    m.install_webapp();
    m.skep("https enable").ok();
    m.write("/run/echo_grpc.py", include_str!("echo_grpc.py"));
    m.sh("cd /run; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=any -keyout k -out c; chmod a+r k c *.py").ok();
    let tls = "sh -c 'exec openssl s_server -www -accept $PORT -cert /run/c -key /run/k'";
    for rest in [
        format!("shop --route shop.lan:80 {}", WebApp::process()),
        "grpc --route host=grpc.lan,port=80,scheme=h2c host /usr/bin/python3 /run/echo_grpc.py".to_owned(),
        format!("tls --route host=tls.lan,port=443,scheme=https host {tls}"),
    ] {
        m.skep(&format!("service create -q --name {rest}")).ok();
    }
    let curl = Curl::new(&lan, &m);
    lan.outside.until(&format!("{} -f https://tls.lan | grep s_server", curl.command));
    lan.outside.until(&format!("{} -f https://shop.lan", curl.command));

    lan.outside.write("echo_grpc.py", include_str!("echo_grpc.py"));
    lan.outside.sh(&format!("echo {} grpc.lan >>/etc/hosts", m.address)).ok();
    let call = format!("GRPC_DNS_RESOLVER=native /usr/bin/python3 echo_grpc.py grpc.lan {}", curl.root_file);
    lan.outside.until_eq("one\ntwo\nNOT_FOUND no more", || lan.outside.sh(&call).ok());

    lan.outside.sh("truncate -s 1G large").ok();
    // With an h2c route, the host offers HTTP/2 first with every HAProxy.
    m.skep("service update -q --route-add host=shop.lan,path=/rpc,port=80,scheme=h2c grpc").ok();
    lan.outside.until_eq("2", || curl.get("-o /dev/null -w '%{http_version}' https://shop.lan"));
    for version in ["--http1.1", "--http2"] {
        assert_eq!(curl.get(&format!("{version} -m 100 -T large https://shop.lan/upload")), (1 << 30).to_string());
        // The whole answer would take a day.
        assert_eq!(curl.get(&format!("{version} -N https://shop.lan/stream?864000 | head -2")), "1\n2");
    }
}

#[test]
#[ignore = "slow"]
fn a_proxy_that_is_killed_or_frozen_is_replaced_without_a_daemon() {
    let Some(lan) = Lan::start_with(&["haproxy"]) else { return };
    let m = lan.host("m");
    m.start_node("");
    m.install_webapp();
    m.skep("https enable").ok();
    m.skep(&format!("service create -q --name shop --route shop.lan:80 {}", WebApp::process())).ok();
    let curl = Curl::new(&lan, &m);
    lan.outside.until(&format!("{} -f https://shop.lan", curl.command));
    m.kill("node", "KILL");
    for signal in ["KILL", "STOP"] {
        let pid = m.until("[ $(pgrep -cx haproxy) = 1 ]; pgrep -x haproxy");
        m.sh(&format!("kill -s {signal} {pid}")).ok();
        assert_eq!(curl.status("-m 25 https://shop.lan"), "200", "after SIG{signal}");
        m.until(&format!("[ ! -e /proc/{pid} ]"));
    }
}

/// curl on the outside, for which every name is the node.
pub(super) struct Curl<'a> {
    outside: &'a Host,
    pub command: String,
    root_file: String,
}

impl<'a> Curl<'a> {
    #[track_caller]
    pub fn new(lan: &'a Lan, node: &Host) -> Self {
        node.until("skep cert root >root.pem");
        let root_file = node.path().join("root.pem").display().to_string();
        let command = format!("curl -sS -m 10 --cacert {root_file} --connect-to ::{}:", node.address);
        Self { outside: &lan.outside, command, root_file }
    }

    #[track_caller]
    pub fn get(&self, request: &str) -> String {
        self.outside.sh(&format!("{} {request}", self.command)).ok()
    }

    /// With the target of a redirect.
    #[track_caller]
    pub fn status(&self, request: &str) -> String {
        self.get(&format!("-o /dev/null -w '%{{http_code}} %{{redirect_url}}' {request}")).trim_end().to_owned()
    }
}
