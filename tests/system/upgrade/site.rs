//! A site with HTTPS, backups, revisions and users is upgraded under load.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use super::{FLAGS, NEW_LEVEL, full_stop, level, old_binary, upgrade};
use crate::command::Ended;
use crate::frame::{Host, Https, Image, Lan, Load, binary, quote};
use crate::needs;

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_site_keeps_its_tasks_paths_host_names_backups_revisions_and_users() {
    assert!(needs::tool("haproxy") && needs::tool("restic"));
    let lan = Lan::start().expect("the machine can run system tests");
    let old = old_binary();
    let new = binary();
    let site = Site::start(&lan);
    let [m1, m2, m3, w] = &site.hosts;
    let old_level = level(m1);
    let saved = site.save("/srv/skep/shop/uploads");
    let clients = site.clients();
    let loads = start_loads(&clients);
    let mut socket = clients[1].websocket("files.internal");

    // Old and new leaders each meet old and new entry nodes. The worker has the database, and stays old the longest.
    // Only the command of the swarm's level can deploy.
    let stages = [(m1, m3, &old), (m2, m1, &old), (m3, m1, &new), (w, m1, &new)];
    for (version, (host, leader, client)) in (2..).zip(stages) {
        let stage = format!("the upgrade of {}", host.name);
        println!("{stage}");
        let tasks = site.tasks();
        upgrade(host);
        leader.until(&format!("skep raft transfer {}", leader.name));
        m1.until_eq(if matches!(&*host.name, "m3" | "w") { NEW_LEVEL } else { old_level }, || level(m1));
        let (other, step) = if *client == old { (&new, "skep cluster upgrade") } else { (&old, "install skep") };
        let history = site.run(other, "guest", "stack history").ok();
        site.run(other, "op", "up").refused_with_hint(3, &[step]);
        assert_eq!(site.run(other, "guest", "stack history").ok(), history);
        site.run(other, "op", "logs --tail 1").ok();
        for user in ["ci", "op"] {
            site.run(client, user, "up").ok();
            assert_eq!(site.tasks(), tasks, "after {stage} and an unchanged deploy by {user}");
            site.run(client, "guest", "stack history").ok();
        }
        m1.sh(&format!("cd /srv/wiki; {} up", client.display())).ok();
        assert_eq!(site.tasks(), tasks, "after {stage} and an unchanged deploy on a node");

        site.set_variables(version, "first");
        site.run(client, "guest", "up").refused(3, &["guest"]);
        site.run(client, "ci", "up").ok();
        check_version(&clients, version);
        let copy = site.newest_copy();
        site.run(client, "op", "backup now shop_db").ok();
        assert_ne!(site.newest_copy(), copy, "after {stage}");
        assert_eq!(site.data(), saved.data, "after {stage}");
        for load in &loads {
            load.check(&stage);
        }
        socket.check(&stage);
    }
    drop(socket);
    check_later_changes(&site, &saved, &clients, loads);
}

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_site_of_0_4_0_keeps_the_same_through_a_full_stop() {
    assert!(needs::tool("haproxy") && needs::tool("restic"));
    let lan = Lan::start().expect("the machine can run system tests");
    let new = binary();
    let site = Site::start(&lan);
    let m1 = &site.hosts[0];
    // That release resolves a relative path against the laptop's checkout.
    let saved = site.save("/srv/ann/uploads");
    let clients = site.clients();
    let tasks = site.tasks();

    full_stop(&site.hosts, |_| FLAGS.to_owned());
    m1.until_eq(NEW_LEVEL, || level(m1));
    let loads = start_loads(&clients);
    for user in ["ci", "op"] {
        site.run(&new, user, "up").ok();
    }
    m1.sh("cd /srv/wiki; skep up").ok();
    assert_eq!(site.tasks(), tasks, "after the upgrade and unchanged deploys");
    site.run(&new, "guest", "stack history").ok();

    site.set_variables(2, "first");
    site.run(&new, "guest", "up").refused(3, &["guest"]);
    site.run(&new, "ci", "up").ok();
    check_version(&clients, 2);
    site.run(&new, "op", "backup now shop_db").ok();
    assert_ne!(site.newest_copy(), saved.copy);
    check_later_changes(&site, &saved, &clients, loads);
}

/// Deploys, rolls back and restores on the upgraded swarm. The data must stay as the release has left it.
fn check_later_changes(site: &Site, saved: &Saved, clients: &[Https], loads: [Load; 3]) {
    let new = binary();
    let m1 = &site.hosts[0];
    let tasks = site.tasks();
    site.laptop.sh("cp -r /srv/ann /srv/bob; ln -sfn /srv/bob checkout").ok();
    site.run(&new, "ci", "up").ok();
    assert_eq!(site.tasks(), tasks, "after an unchanged deploy from a second checkout");

    site.set_variables(6, "second");
    site.run(&new, "ci", "up").ok();
    m1.sh("cd /srv/wiki; skep stack restart").ok();
    assert_eq!(site.data(), saved.data, "with new tasks");
    site.run(&new, "ci", "stack rollback --to 1").ok();
    check_version(clients, 1);
    assert_eq!(site.data(), saved.data, "after a rollback to the release's revision");
    for load in loads {
        load.check("an update and a rollback");
    }

    m1.skep("exec shop_db.1 rm /data/rows").ok();
    m1.skep(&format!("volume restore --yes --only --at {} shop_db", saved.copy)).ok();
    assert_eq!(site.data(), saved.data, "after a restore of the release's backup");
}

/// What the site had before the upgrade.
struct Saved {
    data: BTreeSet<String>,
    /// The id of the database's backup.
    copy: String,
}

/// The stack `shop` is deployed from the laptop, and `wiki` on `m1`.
struct Site {
    hosts: [Host; 4],
    /// It has the key of each user in a file of that name, and the link `checkout`.
    laptop: Host,
}

impl Site {
    /// The release sets up everything.
    fn start(lan: &Lan) -> Self {
        Image::webapp().unwrap().push(lan, "webapp:latest");
        Image::busybox().unwrap().with_volume("/data").push(lan, "cache:latest");
        let mut site = Self { hosts: ["m1", "m2", "m3", "w"].map(|name| lan.host(name)), laptop: lan.host("laptop") };
        site.laptop.patience = PATIENCE;
        for host in &mut site.hosts {
            host.patience = PATIENCE;
            host.install(&old_binary());
        }
        let [m1, m2, m3, w] = &site.hosts;
        m1.start_node(FLAGS);
        for (host, role) in [(m2, "manager"), (m3, "manager"), (w, "worker")] {
            host.join(m1, role, FLAGS);
        }
        m1.skep("https enable").ok();
        m1.skep("volume claim shop_db w").ok();
        for (user, role) in [("op", "admin"), ("ci", "deployer --stack shop"), ("guest", "viewer")] {
            site.laptop.write(user, m1.skep(&format!("user add {user} --role {role}")).ok());
        }

        site.laptop.write("/srv/ann/compose.yaml", include_str!("compose.yaml"));
        site.laptop.write("/srv/ann/settings", "travels\n");
        site.laptop.sh("ln -s /srv/ann checkout").ok();
        site.set_variables(1, "first");
        site.run(&old_binary(), "op", "up").ok();
        m1.write("/srv/wiki/compose.yaml", WIKI);
        m1.sh("cd /srv/wiki; skep up").ok();
        for service in WITH_DATA {
            m1.skep(&format!("exec {service}.1 sh -c 'echo {service} >/data/rows'")).ok();
        }
        m1.skep("backup enable $PWD/repository --key-file recovery.key").ok();
        site
    }

    /// Backs up the database. The release must have claimed the path `uploads` for the service `files`.
    fn save(&self, uploads: &str) -> Saved {
        let data = self.data();
        for path in [uploads, "/srv/wiki/pages"] {
            assert!(data.iter().any(|line| line.contains(path)), "{path} has no claim: {data:?}");
        }
        self.hosts[0].skep("backup now shop_db").ok();
        Saved { data, copy: self.newest_copy() }
    }

    /// `version` changes only `web`, and `setting` only the services with data.
    fn set_variables(&self, version: u32, setting: &str) {
        self.laptop.write("checkout/.env", format!("VERSION={version}\nSETTING={setting}\n"));
    }

    /// Runs a command in the checkout, and prints what it has said.
    #[track_caller]
    fn run(&self, client: &Path, user: &str, line: &str) -> Ended {
        let command = format!("{} {line}", quote(client.to_str().unwrap()));
        let script = format!("unset SKEP_DATA_DIR; export SKEP_CONTEXT=$(cat {user}); cd -P checkout; {command}");
        let ended = self.laptop.sh(&script);
        println!("{user}$ {command}\n{}{}", ended.stdout, ended.stderr);
        ended
    }

    /// Returns the tasks that run or are meant to, and those of jobs that have completed.
    fn tasks(&self) -> BTreeSet<String> {
        let rows = ["shop", "wiki"].map(|stack| self.hosts[0].rows(&format!("stack ps {stack}"))).concat();
        let is_current = |row: &&Value| row["desired_state"] == "running" || row["state"] == "complete";
        rows.iter().filter(is_current).map(|row| format!("{} {} {}", row["name"], row["id"], row["pid"])).collect()
    }

    /// Returns the host name and the rows of each service with data, and the node of each claimed volume and path.
    fn data(&self) -> BTreeSet<String> {
        let manager = &self.hosts[0];
        let mut data = BTreeSet::new();
        for service in WITH_DATA {
            data.insert(manager.skep(&format!("exec {service}.1 sh -c 'hostname; cat /data/rows'")).ok());
        }
        for volume in manager.rows("volume ls") {
            data.insert(format!("{} on {}", volume["name"], volume["node"]));
        }
        data
    }

    fn newest_copy(&self) -> String {
        let listed = self.hosts[0].skep("--json backup ls shop_db").json();
        listed["copies"].as_array().unwrap().last().unwrap()["snapshot"].as_str().unwrap().to_owned()
    }

    /// Returns a client of each entry node. They trust only the root that the swarm has now.
    fn clients(&self) -> Vec<Https> {
        self.laptop.write("root.crt", self.hosts[0].skep("cert root").ok());
        let root = self.laptop.path().join("root.crt").display().to_string();
        let mut clients = Vec::new();
        for host in &self.hosts[..3] {
            let mut client = Https::new(&self.laptop, host.address, &root);
            // An entry node holds a request for up to 30 s.
            client.timeout = Duration::from_secs(45);
            clients.push(client);
        }
        clients
    }
}

fn start_loads(clients: &[Https]) -> [Load; 3] {
    let loads = [(0, "shop.internal"), (1, "files.internal"), (2, "shop.internal")];
    loads.map(|(index, url)| Load::posts(&clients[index], url))
}

#[track_caller]
fn check_version(clients: &[Https], version: u32) {
    for client in clients {
        assert_eq!(client.post("shop.internal").unwrap(), format!("{version} none"));
    }
}

const WITH_DATA: [&str; 4] = ["shop_cache", "shop_db", "shop_files", "wiki_server"];
const WIKI: &str = "services:
  server: {image: 'registry.test:5000/box', command: sleep 1d, stop_signal: KILL, volumes: ['./pages:/data']}
";
const PATIENCE: Duration = Duration::from_secs(300);
