//! Three managers with HTTPS, and a laptop with two checkouts of one project.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::command::Ended;
use crate::frame::{Host, Https, Lan, REGISTRY, Runtime, quote};
use crate::needs;

/// The checkouts are named `ann` and `bob`, and no node has their paths. The project's route is `PROJECT.internal`.
pub struct Site {
    project: &'static str,
    hosts: [Host; 3],
    pub laptop: Host,
    pub lan: Lan,
}

impl Site {
    /// Returns `None` if the machine lacks root or a program.
    #[track_caller]
    pub fn start(project: &'static str) -> Option<Self> {
        if !["docker", "dockerd", "haproxy", "mmdebstrap"].into_iter().all(needs::tool) {
            return None;
        }
        let lan = Lan::start()?;
        let mut hosts = ["h1", "h2", "h3"].map(|name| lan.host(name));
        let mut laptop = lan.host_with("laptop", Runtime::Runc);
        for host in hosts.iter_mut().chain([&mut laptop]) {
            host.patience = PATIENCE;
        }
        let [first, others @ ..] = &hosts;
        first.start_node(FLAGS);
        for host in others {
            host.join(first, "manager", FLAGS);
        }
        first.until_eq(3, || first.rows("members").iter().filter(|member| member["role"] == "voter").count());
        first.skep("https enable").ok();
        laptop.write("key", first.skep("user add team --role admin").ok());
        for checkout in ["ann", "bob"] {
            laptop.sh(&format!("cp -r {}/projects/{project} /srv/{checkout}", quote(SOURCES))).ok();
        }
        Some(Self { project, hosts, laptop, lan })
    }

    /// Pushes an application's image with each of these tags.
    #[track_caller]
    pub fn push(&self, name: &str, tags: &str) {
        let run = |arguments: &str| {
            let status = Command::new(format!("{SOURCES}/push-image")).args(arguments.split(' ')).status().unwrap();
            assert!(status.success(), "push-image {arguments}");
        };
        // Only the machine reaches Debian's mirror, and only the hosts reach the registry.
        run(name);
        let registry = REGISTRY.replace("registry.test", "127.0.0.1");
        self.lan.outside.inside(|| run(&format!("{name} http://{registry} {tags}")));
    }

    #[track_caller]
    pub fn write(&self, checkout: &str, path: &str, contents: &str) {
        self.laptop.write(&format!("/srv/{checkout}/{path}"), contents);
    }

    /// Deploys with these variables in `.env`.
    #[track_caller]
    pub fn up(&self, checkout: &str, variables: &str) -> Ended {
        self.write(checkout, ".env", &variables.replace(' ', "\n"));
        self.skep(checkout, "up")
    }

    /// Deploys the tag `broken`, and returns to the version before it.
    #[track_caller]
    pub fn deploy_broken_image(&self) {
        self.write("bob", ".env", "VERSION=broken");
        let failed = self.skep("bob", "up --json");
        assert_eq!(failed.code, Some(7));
        // An image that has started may have converted the data, so a person must confirm that rollback.
        if serde_json::from_str::<Value>(&failed.stdout).unwrap()["rollback_to"].is_null() {
            assert!(failed.stderr.contains("skep stack rollback"), "{failed:?}");
            self.skep("bob", "stack rollback --yes").ok();
        }
    }

    #[track_caller]
    pub fn restart(&self) {
        self.skep("ann", "stack restart").ok();
    }

    /// Cuts the power of a host, and starts its node again.
    #[track_caller]
    pub fn reboot(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        println!("rebooting {}", host.name);
        self.lan.reboot(host);
        host.start_node(FLAGS);
    }

    /// Runs a command in a checkout, and prints what it has said.
    #[track_caller]
    pub fn skep(&self, checkout: &str, line: &str) -> Ended {
        let script = format!("unset SKEP_DATA_DIR; export SKEP_CONTEXT=$(cat key); cd /srv/{checkout}; skep {line}");
        let ended = self.laptop.sh(&script);
        println!(
            "{checkout}$ skep {line}\n{}{}[{:?} after {:.0?}]",
            ended.stdout, ended.stderr, ended.code, ended.took
        );
        ended
    }

    /// Returns a client of each entry node.
    #[track_caller]
    pub fn clients(&self) -> [Https; 3] {
        let root = self.root_file();
        self.hosts.each_ref().map(|host| Https::new(&self.lan.outside, host.address, &root))
    }

    /// Sends one request to the first host.
    #[track_caller]
    pub fn curl(&self, path: &str, flags: &str) -> Ended {
        self.laptop.sh(&self.curl_line(path, flags))
    }

    /// Repeats a request until it succeeds.
    #[track_caller]
    pub fn until_answers(&self, path: &str, flags: &str) {
        self.laptop.until(&self.curl_line(path, flags));
    }

    #[track_caller]
    fn curl_line(&self, path: &str, flags: &str) -> String {
        let url = quote(&format!("https://{}.internal/{path}", self.project));
        let address = self.hosts[0].address;
        format!("curl -sS --fail-with-body -m 90 --cacert {} --connect-to ::{address} {flags} {url}", self.root_file())
    }

    /// The swarm makes its root for the first route, so this works only after a deploy.
    #[track_caller]
    fn root_file(&self) -> String {
        let path = self.laptop.path().join("root.crt");
        if !path.exists() {
            self.laptop.write("root.crt", self.hosts[0].skep("cert root").ok());
        }
        path.display().to_string()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.skep("ann", "stack ps");
            self.skep("ann", "stack logs --tail 20");
        }
    }
}

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/applications");
const FLAGS: &str = "--containers builtin";
/// A first deploy unpacks hundreds of megabytes on each host.
pub const PATIENCE: Duration = Duration::from_secs(420);
