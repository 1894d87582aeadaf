//! `skep install`, `uninstall`, `node add` and `cluster init` with real ssh and real firewalls. A script stands in for systemd, whose own part
//! `guests` checks.

mod cluster;
mod joining;
mod laptop;

use crate::command::Ended;
use crate::frame::{Host, Lan};

/// A host whose `/usr` and `/var/lib` are copies too, without an engine. Root's home is `/run/root`.
pub fn machine(lan: &Lan, name: &str) -> Host {
    as_machine(lan.host(name))
}

fn as_machine(host: Host) -> Host {
    host.sh("for dir in /usr /var/lib; do
            mkdir -p /run/.$dir/upper /run/.$dir/work
            mount -t overlay -o lowerdir=$dir,upperdir=/run/.$dir/upper,workdir=/run/.$dir/work overlay $dir
        done
        rm -rf /var/lib/skep /etc/systemd/system/skep* /etc/needrestart /etc/NetworkManager /etc/sudoers* /usr/local/bin/skep
        rm -f /usr/*bin/dockerd /usr/local/*bin/dockerd /usr/bin/podman /etc/docker/daemon.json
        mkdir -p /run/systemd/system /run/root /etc/systemd/system; sed -i 's|:/root:|:/run/root:|' /etc/passwd")
        .ok();
    program(&host, "systemctl", SYSTEMCTL);
    program(&host, "journalctl", "cat /run/daemon.log");
    host
}

/// It notes its calls in `/run/calls`.
pub fn program(host: &Host, name: &str, script: &str) {
    host.write(&format!("/usr/local/bin/{name}"), format!("#!/bin/sh\necho \"{name} $*\" >>/run/calls\n{script}\n"));
    host.sh(&format!("chmod 755 /usr/local/bin/{name}")).ok();
}

/// Adds `reboot` to the machine's stand-in for `systemctl`.
pub fn simulate_reboots(host: &Host) {
    host.write("/usr/local/sbin/systemctl", REBOOTING_SYSTEMCTL);
    host.sh("chmod 755 /usr/local/sbin/systemctl").ok();
}

/// With the installed node as the default one.
#[track_caller]
pub fn sh(host: &Host, script: &str) -> Ended {
    host.sh(&format!("unset SKEP_DATA_DIR SKEP_ENGINE_SOCKET\n{script}"))
}

#[track_caller]
fn says(ended: &Ended, code: i32, texts: &[&str]) {
    let output = format!("{}{}", ended.stdout, ended.stderr);
    assert!(ended.code == Some(code) && texts.iter().all(|text| output.contains(text)), "{texts:?} in {ended:?}");
}

fn files(host: &Host) -> String {
    host.sh("find /etc /usr/local/bin /usr/sbin | sort").ok()
}

/// Lets the key in the file `key.pub` of `client` log in as root.
pub fn serve_ssh(host: &Host, client: &Host) {
    host.write("/run/root/.ssh/authorized_keys", client.sh("cat /run/key.pub").ok());
    host.sh(
        "mkdir /run/sshd; ssh-keygen -q -t ed25519 -N '' -f /run/host_key; sed -i 's/^root:[^:]*/root:*/' /etc/shadow",
    )
    .ok();
    host.spawn(
        "sshd",
        "/usr/sbin/sshd -De -f /dev/null -h /run/host_key -o StrictModes=no -o 'Subsystem sftp internal-sftp'",
    );
    client.sh(&format!("until ssh-keyscan -t ed25519 {} >/etc/ssh/ssh_known_hosts; [ -s /etc/ssh/ssh_known_hosts ]; do sleep 0.1; done", host.address)).ok();
}

/// Lets root on `client` log in as root on each of `hosts`.
pub fn connect_with_ssh(client: &Host, hosts: &[Host]) {
    client.sh("ssh-keygen -q -t ed25519 -N '' -f /run/key; install -D -m 600 /run/key /run/root/.ssh/id_ed25519").ok();
    for host in hosts {
        serve_ssh(host, client);
    }
    let addresses = hosts.iter().map(|host| host.address.to_string()).collect::<Vec<_>>().join(" ");
    client.sh(&format!("ssh-keyscan -t ed25519 {addresses} >/etc/ssh/ssh_known_hosts")).ok();
}

#[test]
fn uninstall_and_a_failed_install_remove_all_that_install_adds() {
    let Some(lan) = Lan::start() else { return };
    let m = machine(&lan, "m");
    for name in ["networkctl", "nmcli"] {
        program(&m, name, "");
    }
    m.write("/etc/systemd/network/10-all.network", "[Match]\nType=ether\n");
    m.write("/etc/sudoers", "Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin\n");
    let before = files(&m);
    says(&sh(&m, "skep install --http 192.0.2.99:9100"), 1, &["cannot listen", "all changes were undone"]);
    assert_eq!(files(&m), before);

    says(&sh(&m, ": >/run/calls; skep install; /usr/sbin/skep status"), 0, &["m is ready"]);
    says(&m.sh("cat /run/calls"), 0, &["networkctl reload", "nmcli general reload conf"]);
    says(&m.sh("cat /etc/systemd/network/00-skep.network"), 0, &["skg*", "Unmanaged=yes"]);
    // needrestart evaluates the file as Perl.
    let spared = r#"$nrconf{override_rc} = {qr(^dbus) => 0}; do "/etc/needrestart/conf.d/skep.conf";
        for $unit (@ARGV) { print "$unit " if grep { $unit =~ /$_/ } keys %{$nrconf{override_rc}} }"#;
    let units = m.sh(&format!("perl -e '{spared}' dbus.service skep.service skep-shim.service")).ok();
    assert_eq!(units.trim(), "dbus.service skep-shim.service");
    says(&sh(&m, ": >/run/calls; skep install; ! grep reload /run/calls"), 0, &["nothing was changed"]);
    sh(&m, "skep install --http 127.0.0.1:9100 && skep install --unset http && ! grep http /etc/skep/options").ok();
    m.write("/srv/skep/shop/uploads/photo", "");
    says(&sh(&m, "skep uninstall --purge --yes"), 0, &["the files of projects in /srv/skep stay"]);
    assert_eq!(files(&m), before);
}

#[test]
fn under_sudo_the_author_and_the_owner_of_a_saved_file_are_the_user() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.sh("echo op:x:4321:4321::/run/op:/bin/sh >>/etc/passwd; install -d -o 4321 -g 4321 /run/op").ok();
    m.start_node("--executor none");
    let sudo = |line: &str| m.sh(&format!("echo 4321 >/proc/self/loginuid; SUDO_UID=4321 skep {line}")).ok();
    sudo("backup save --unencrypted /run/op/swarm.skep");
    sudo("backup save --unencrypted /run/swarm.skep");
    assert_eq!(m.sh("stat -c '%u %a' /run/op/swarm.skep /run/swarm.skep").ok(), "4321 600\n0 600");
    sudo("config create motd /etc/passwd");
    m.until_says("events --user op", "op@m");
}

#[test]
fn missing_packages_are_installed_only_on_request() {
    let Some(lan) = Lan::start() else { return };
    let m = machine(&lan, "m");
    m.sh("mv /usr/sbin/nft /run; mkdir -p /var/lib/dpkg/info; touch /var/lib/dpkg/info/dpkg.list").ok();
    program(&m, "apt-get", "[ $1 = update ] || mv /run/nft /usr/sbin");
    let unasked = sh(&m, "SUDO_UID=1000 skep install; ! grep apt-get /run/calls");
    says(&unasked, 0, &["`sudo apt-get install nftables`", "--install-packages", "m is ready"]);
    let asked = sh(&m, "echo n | script -qec 'skep install' /dev/null; ! grep apt-get /run/calls");
    says(&asked, 0, &["Install them?", "nothing was changed"]);
    says(&sh(&m, "skep install --install-packages; nft --version"), 0, &["restarting the daemon"]);
    says(&sh(&m, "skep install --install-packages"), 0, &["nothing was changed"]);

    m.sh("rm -f /usr/bin/restic /usr/local/bin/restic").ok();
    program(&m, "apt-get", "echo no package restic >&2; exit 100");
    says(&sh(&m, "skep install --backup"), 0, &["no package restic", "cannot make backups yet", "/usr/local/bin"]);
}

#[test]
#[ignore = "slow"]
fn haproxy_comes_with_a_new_node_or_on_request_and_with_no_upgrade() {
    let Some(lan) = Lan::start_with(&["haproxy", "keepalived"]) else { return };
    let m = machine(&lan, "m");
    let remove = "mv /usr/sbin/haproxy /usr/sbin/keepalived /run; : >/run/calls";
    m.sh(&format!("{remove}; mkdir -p /var/lib/dpkg/info; touch /var/lib/dpkg/info/dpkg.list")).ok();
    program(&m, "apt-get", "for name; do case $name in haproxy|keepalived) mv /run/$name /usr/sbin; esac; done");
    let unasked = sh(&m, "skep install; ! grep apt-get /run/calls");
    says(&unasked, 0, &["before this node serves HTTPS, run `apt-get install haproxy`", "m is ready"]);
    assert!(!unasked.stderr.contains("cannot run containers"));
    says(&sh(&m, "skep install --install-packages; ! grep apt-get /run/calls"), 0, &["nothing was changed"]);
    let asked = sh(&m, "skep install --https --floating; cat /run/calls; ! grep https /etc/skep/options");
    says(&asked, 0, &["installing the packages haproxy keepalived", "systemctl disable --now haproxy.service"]);
    assert!(!asked.stderr.contains("restarting"));

    sh(&m, &format!("skep uninstall --purge --yes; {remove}")).ok();
    sh(&m, "skep install --install-packages; [ -e /usr/sbin/haproxy ] && [ ! -e /usr/sbin/keepalived ]").ok();
}

#[test]
fn under_sudo_ssh_uses_the_agent_of_the_user_and_else_the_key_of_root() {
    let Some(lan) = Lan::start_with(&["sshd"]) else { return };
    let m = machine(&lan, "m");
    let w = machine(&lan, "w");
    m.sh("ssh-keygen -q -t ed25519 -N '' -f /run/key; echo op:x:4321:4321::/run/op:/bin/sh >>/etc/passwd; install -d -o op /run/op").ok();
    serve_ssh(&w, &m);
    m.write("/etc/docker/daemon.json", r#"{"insecure-registries": ["registry.test:5000"], "data-root": "/srv"}"#);
    m.write("/etc/docker/config.json", r#"{"auths": {"registry.test:5000": {"auth": "b3A6c2VjcmV0"}}}"#);
    m.start_node("--executor none");
    // As sudo does, the inner shell keeps the variable from skep.
    let sudo = |line: &str| {
        m.sh(&format!("SSH_AUTH_SOCK=/run/op/agent sh -c 'env -u SSH_AUTH_SOCK SUDO_UID=4321 skep {line}; exit $?'"))
    };
    let add = format!("node add root@{}", w.address);
    says(&sudo(&add), 4, &["Permission denied", "must work for op, or for root"]);

    m.spawn("agent", "setpriv --reuid 4321 --regid 4321 --clear-groups ssh-agent -D -a /run/op/agent");
    m.until("SSH_AUTH_SOCK=/run/op/agent ssh-add /run/key");
    says(&sudo(&add), 0, &["w is ready: a worker", "logins for registries stay here"]);
    says(
        &w.sh("cat /etc/skep/daemon.json; ! grep data-root /etc/skep/daemon.json && [ ! -e /etc/skep/config.json ]"),
        0,
        &["registry.test"],
    );
    let status = format!("--socket ssh://root@{} status", w.address);
    says(&sudo(&status), 0, &["worker"]);

    m.kill("agent", "TERM");
    m.sh("install -D -m 600 /run/key /run/root/.ssh/id_ed25519").ok();
    w.write("/etc/skep/daemon.json", "{}");
    says(&sudo(&format!("{add} --with-registry-auth")), 0, &["daemon.json differs from the manager's, and stays"]);
    assert_eq!(w.sh("cat /etc/skep/daemon.json; stat -c %a /etc/skep/config.json").ok().trim(), "{}600");
    sh(&w, "skep uninstall --purge --yes; [ ! -e /etc/skep ] && ! ls -A /run/root | grep skep").ok();
}

/// `rules` lists the firewall, which is active.
fn check_firewall(lan: &Lan, m: &Host, flags: &str, rules: &str, allow: &str) {
    let is_open =
        |port: u16| lan.outside.sh(&format!("timeout 1 bash -c ': </dev/tcp/{}/{port}'", m.address)).code == Some(0);
    m.spawn("database", "busybox httpd -f -p 27017");
    m.until("bash -c ': </dev/tcp/127.0.0.1/27017'");
    let before = m.sh(rules).ok();
    let opened = [
        "4242/tcp 4243/udp for everybody",
        "4789/udp 20000-27016/tcp",
        "for 10.90.0.0/24",
        flags.trim_start_matches("--open-firewall "),
        allow,
    ];
    // skep's own filter admits the outside, so that only the firewall decides about the task port below.
    says(&sh(m, &format!("skep install --task-ports-allow {} {flags}", lan.outside.address)), 0, &opened);
    assert!(is_open(4242) && !is_open(27017));
    let create = "skep service create -q --name web --user nobody -p 80:80 host sh -c 'exec busybox httpd -f -p $PORT'";
    says(&sh(m, create), 0, &["has no rule for 80/tcp", allow]);
    assert!(!is_open(80));
    // On a node with tasks, only another program's port is closed again.
    m.spawn("later", "busybox httpd -f -p 20001");
    m.until("bash -c ': </dev/tcp/127.0.0.1/20001'");
    sh(m, "skep install --open-firewall").ok();
    let task_port =
        sh(m, "tr '\\0' '\\n' </proc/$(pgrep -nf 'httpd -f -p' -u nobody)/environ | sed -n 's/^PORT=//p'").ok();
    assert!(!is_open(20001) && is_open(task_port.parse().unwrap()));
    m.sh(allow).ok();
    assert!(is_open(80) && !sh(m, "skep service update -d --publish-add 80:80 web").stderr.contains("no rule"));

    m.spawn("site", "busybox httpd -f -p 443");
    m.until("bash -c ': </dev/tcp/127.0.0.1/443'");
    assert!(!is_open(443));
    says(&sh(m, "skep install --https --floating"), 0, &["443/tcp for everybody", "VRRP for 10.90.0.0/24"]);
    assert!(is_open(443) && m.sh(rules).ok().contains("vrrp"));
    says(&sh(m, "skep install --https --floating"), 0, &["nothing was changed"]);

    sh(m, "skep uninstall --purge --yes").ok();
    let others = |rules: &str| {
        rules
            .lines()
            .filter(|it| !it.contains("80/tcp") && it.trim() != "ports:")
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(others(&m.sh(rules).ok()), others(&before));
}

#[test]
fn the_swarms_ports_are_opened_in_ufw_and_closed_again() {
    let Some(lan) = Lan::start_with(&["ufw", "keepalived"]) else { return };
    let m = machine(&lan, "m");
    m.sh("sed -i 's/^IPV6=.*/IPV6=no/; /^IPT_SYSCTL/d' /etc/default/ufw; ufw logging off; ufw allow 22/tcp; ufw --force enable").ok();
    says(
        &sh(&m, "skep install --no-firewall; skep install; ! ufw show added | grep skep"),
        0,
        &["nothing was changed"],
    );
    sh(&m, "skep uninstall --purge --yes").ok();
    check_firewall(&lan, &m, "", "ufw show added", "ufw allow 80/tcp");
}

#[test]
#[ignore = "slow"]
fn with_a_ufw_that_lacks_vrrp_a_floating_address_is_refused_before_any_change_until_its_rule_is_added() {
    let Some(lan) = Lan::start_with(&["ufw"]) else { return };
    let m = machine(&lan, "m");
    // ufw 0.36.1 lacks this word in its lists of protocols.
    m.sh(r#"sed -i 's/, "vrrp"//' /usr/lib/python3/dist-packages/ufw/util.py"#).ok();
    m.sh("sed -i 's/^IPV6=.*/IPV6=no/; /^IPT_SYSCTL/d' /etc/default/ufw; ufw logging off; ufw --force enable").ok();
    let state = || (files(&m), m.sh("ufw show added").ok());
    let before = state();
    let rule = "-A ufw-before-input -p 112 -s SUBNET -j ACCEPT";
    says(&sh(&m, "skep install --https --floating"), 3, &["nothing was changed", rule]);
    assert_eq!(state(), before);

    let rule = rule.replace("SUBNET", "10.90.0.0/24");
    m.sh(&format!("sed -i '/^COMMIT/i {rule}' /etc/ufw/before.rules; ufw reload")).ok();
    says(&sh(&m, "skep install --https --floating"), 0, &["443/tcp"]);
    sh(&m, "skep uninstall --purge --yes").ok();
}

#[test]
#[ignore = "slow"]
fn the_swarms_ports_are_opened_in_firewalld_and_closed_again() {
    let Some(lan) = Lan::start_with(&["firewalld", "dbus-daemon"]) else { return };
    let m = machine(&lan, "m");
    m.sh("mkdir /run/dbus; dbus-daemon --system --nopidfile >/dev/null 2>&1").ok();
    m.spawn("firewalld", "firewalld --nofork --nopid --log-target console");
    m.until("firewall-cmd --state");
    let rules = "firewall-cmd --list-all; firewall-cmd --permanent --list-rich-rules";
    check_firewall(&lan, &m, "--open-firewall 10.91.0.7", rules, "firewall-cmd --zone=public --add-port=80/tcp");
}

/// Runs only the daemon, which starts its own shim. Every other unit is active.
const SYSTEMCTL: &str = r#"
unit=/etc/systemd/system/skep.service
pid=$(cat /run/daemon.pid 2>/dev/null) && [ -e /proc/$pid/exe ] || pid=0
case $* in
    show*skep.service)
        echo MainPID=$pid; [ $pid = 0 ] || echo ActiveState=active; [ ! -e /run/enabled ] || echo UnitFileState=enabled
        [ ! -e $unit ] || sed -n 's/^ExecStart=\(.*\)/ExecStart={ path=skep ; argv[]=\1 ; }/p' $unit ;;
    enable*) touch /run/enabled ;;
    disable*) rm -f /run/enabled ;;
    'stop skep.service') [ $pid = 0 ] || { kill $pid; while [ -e /proc/$pid/exe ]; do sleep 0.05; done; } ;;
    'start skep.service')
        [ $pid = 0 ] || exit 0
        install -d -m 700 /var/lib/skep
        env -i /usr/local/bin/skep run --data-dir /var/lib/skep $(sed -n 's/^SKEP_OPTIONS=//p' /etc/skep/options) >/run/daemon.log 2>&1 &
        echo $! >/run/daemon.pid
        socket=$(grep -o -e '--socket [^ ]*' /etc/skep/options)
        until /usr/local/bin/skep $socket status --timeout 1s 2>&1 | grep -qE '^state +(ready|locked)|waiting for'; do
            [ -e /proc/$!/exe ] || exit 1; sleep 0.05
        done ;;
    'restart skep.service') $0 stop skep.service; $0 start skep.service ;;
esac"#;

/// A reboot ends the tasks and the daemon, and changes the boot id. sshd stays.
const REBOOTING_SYSTEMCTL: &str = r#"#!/bin/sh
[ "$1" = reboot ] || exec /usr/local/bin/systemctl "$@"
setsid sh -c '
    unset SKEP_DATA_DIR; socket=$(grep -o -e "--socket [^ ]*" /etc/skep/options)
    /usr/local/bin/skep $socket shutdown; /usr/local/bin/systemctl stop skep.service; /usr/local/bin/skep shim --stop
    cd /proc/sys/kernel/random; id=$(mktemp -p /run); chmod 644 $id; cat uuid >$id; mount --bind $id boot_id; echo >>/run/boots
    [ -e /run/stays-off ] || /usr/local/bin/systemctl start skep.service' </dev/null >/dev/null 2>&1 &
"#;
