//! Two fresh machines behind ufw become a swarm by the commands of the manual, and their link shows no password.

use crate::frame::{Guest, Mirror, binary};

#[test]
#[ignore = "slow"]
fn a_new_swarm_shows_no_password_on_its_link_also_after_a_reboot() {
    let Some(mirror) = Mirror::start() else { return };
    let [one, two] = Guest::start_behind_ufw(&mirror);
    for guest in [&one, &two] {
        guest.root("ufw status | grep -w active; ! command -v wg").ok();
        guest.until("curl -fsm 10 mirror.local:5000/v2/");
    }
    one.put(&binary(), "/home/op/skep");
    one.write("/home/op/compose.yaml", COMPOSE);
    let mirrors = r#"{"registry-mirrors": ["http://mirror.local:5000"]}"#;
    one.root(&format!("mkdir -p /etc/skep; echo '{mirrors}' >/etc/skep/registries.json")).ok();
    for line in [
        "./skep install --install-packages --https",
        &format!("skep node add --install-packages op@{}", two.address),
        "skep https enable --timeout 5m",
        "skep stack deploy --compose shop",
        "ufw allow 8080/tcp",
        "skep cert root >root.pem",
    ] {
        let ended = one.op(&format!("sudo {line}"));
        eprintln!("$ sudo {line}\n{}{}", ended.stderr, ended.stdout);
        ended.ok();
    }
    for guest in [&one, &two] {
        guest
            .root("ip -n $(ls /run/netns | grep tunnel) -details link | grep wireguard; ! command -v wireguard-go")
            .ok();
    }
    two.root("apt-get install -y tcpdump").ok();
    assert_eq!(readable_passwords(&one, &two), "");

    std::thread::scope(|scope| {
        for guest in [&one, &two] {
            scope.spawn(|| guest.reboot());
        }
    });
    assert_eq!(readable_passwords(&one, &two), "");
    one.until("skep status");

    // The capture does show what is not encrypted.
    one.root("skep cluster update --encrypt-traffic=false").ok();
    assert_eq!(readable_passwords(&one, &two), "overlay port route");
}

/// Sends a password from `one` to a task on `two` in each of three ways. Returns those that their link shows.
fn readable_passwords(one: &Guest, two: &Guest) -> String {
    let route = format!("--cacert /home/op/root.pem --resolve shop.internal:443:{} https://shop.internal", one.address);
    let send = format!(
        "curl -fsSm 10 {route}/?password=route
         curl -fsSm 10 {}:8080/?password=port
         skep exec shop_client.1 timeout 10 wget -qO- http://web/?password=overlay",
        one.address
    );
    one.until(&send);
    // The AppArmor profile of tcpdump allows only files with this ending.
    two.root("rm -f /run/link.pcap; systemd-run --unit capture tcpdump -Z root --immediate-mode -U -i eth1 -w /run/link.pcap")
        .ok();
    two.until("test -s /run/link.pcap");
    one.root(&send).ok();
    // The packets of the requests come before this one.
    one.root(&format!("echo end-of-capture | busybox nc -w 1 {} 22", two.address)).ok();
    two.until("grep -qa end-of-capture /run/link.pcap");
    two.root(
        "systemctl stop capture; grep -aoE 'password=(overlay|port|route)' /run/link.pcap | cut -d = -f 2 | sort -u | xargs",
    )
    .ok()
}

const COMPOSE: &str = "
services:
  web:
    image: nginx
    restart: always
    ports: ['8080:80']
    labels: {skep.route: 'shop.internal:80'}
    deploy: {placement: {constraints: [node.hostname==vm2]}}
  client:
    image: nginx
    restart: always
    deploy: {placement: {constraints: [node.hostname==vm1]}}
";
