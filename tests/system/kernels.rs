//! Kernels that lack a part of nftables. An `nft` that refuses that part stands for each.

use crate::frame::{Host, IMAGE, Lan};

/// What Microsoft's configuration of the kernel of WSL 2 leaves out.
pub const LACKS_OF_WSL: &str = "(table|chain|rule) bridge | socket ";

/// Makes the host's `nft` refuse each script that matches the regular expression.
pub fn refuse_in_nft(host: &Host, pattern: &str) {
    let real = host.path().join("real-nft");
    let real = real.display();
    host.write(
        "fake-nft",
        format!(
            r#"#!/bin/sh
case " $* " in *" - "*) script=$(cat) ;; esac
if printf '%s\n' "$* $script" | grep -Eq '{pattern}'; then
    echo 'Error: Could not process rule: Operation not supported' >&2
    exit 1
fi
printf '%s\n' "$script" | {real} "$@"
"#
        ),
    );
    host.sh(&format!("nft=$(command -v nft); cp $nft {real}; chmod 755 fake-nft; mount --bind fake-nft $nft")).ok();
}

#[test]
fn an_overlay_and_a_published_port_work_on_the_kernel_of_wsl() {
    let Some(lan) = Lan::start() else { return };
    let [m, w] = ["m", "w"].map(|name| lan.host(name));
    for host in [&m, &w] {
        refuse_in_nft(host, LACKS_OF_WSL);
    }
    m.start_node("--containers builtin");
    w.join(&m, "worker", "--containers builtin");
    m.skep("network create net").ok();
    let create = "service create -q --stop-grace-period 0s --network net --hostname '{{.Node.Hostname}}'";
    // This server listens only at its address on the overlay.
    let server = "sh -c 'exec httpd -f -h /etc -p $(hostname -i):80'";
    m.skep(&format!("{create} --name web -p 8080:80 --constraint node.hostname==w {IMAGE} {server}")).ok();
    m.skep(&format!("{create} --name client --constraint node.hostname==m {IMAGE} sleep 1000")).ok();
    m.until("[ \"$(skep exec client wget -qO- web/hostname)\" = w ]");
    lan.outside.until(&format!("[ \"$(curl -fsS -m 2 {}:8080/hostname)\" = w ]", m.address));

    // Each node has the service's address, and only the client's own may answer for it. A task answers from any node.
    for name in ["web", "tasks.web"] {
        let ask = format!("skep exec client arping -b -c 2 -w 2 -I eth0 {name} | grep -o '\\[.*\\]' | sort -u | wc -l");
        assert_eq!(m.sh(&ask).ok(), "1", "{name}");
    }

    let doctor = m.skep("doctor").stdout;
    assert!(doctor.contains("the kernel lacks the expression `socket`"), "{doctor}");
    assert!(!doctor.contains("no Compose project runs"), "{doctor}");
}

#[test]
fn doctor_and_local_up_name_what_the_kernel_lacks_and_leave_nothing_of_their_trial() {
    let Some(lan) = Lan::start() else { return };
    let mut host = lan.host("m");
    host.shutdown_script = Some("skep local down".to_owned());
    host.start_node("--containers builtin");
    assert!(!host.skep("doctor").stdout.contains("the kernel lacks"));

    refuse_in_nft(&host, "table arp ");
    let network = || host.sh("ip -o link | cut -d: -f2; nft -s list ruleset").ok();
    let before = network();
    let doctor = host.skep("doctor").stdout;
    assert!(doctor.contains("no Compose project runs") && doctor.contains("CONFIG_NF_TABLES_ARP"), "{doctor}");
    assert_eq!(network(), before);

    let up = host.skep("local up 1 --no-example");
    assert!(up.code == Some(0) && up.stderr.contains("CONFIG_NF_TABLES_ARP"), "{up:?}");
}
