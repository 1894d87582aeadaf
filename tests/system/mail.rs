//! Alerts by e-mail through a real Exim that has lost a mailbox, and that confirms slowly.

use std::time::Duration;

use crate::frame::Lan;

#[test]
#[ignore = "slow"]
fn each_living_recipient_gets_one_message_from_a_slow_exim_with_a_dead_mailbox() {
    let Some(lan) = Lan::start_with(&["exim4"]) else { return };
    let mut host = lan.host("m");
    host.patience = Duration::from_secs(240);
    host.write("/run/exim.conf", EXIM_CONF);
    host.sh("chmod 644 /run/exim.conf; mkdir -m 777 /run/mail; touch /run/mail/slow").ok();
    host.spawn("exim", "exim4 -C /run/exim.conf -bdf -oX 25");
    host.start_node("--executor none");
    host.until("ss -Hltn sport :25 | grep -q .");
    let url = "smtp://127.0.0.1?tls=off&from=skep@shop.test&to=ann@shop.test,former@shop.test,bob@shop.test";
    host.skep(&format!("alert add mail '{url}' --swarm-name prod")).ok();
    host.skep("alert update --after 2s").ok();

    let subjects = |name: &str| host.sh(&format!("python3 -c \"{PRINT_SUBJECTS}\" /run/mail/{name}")).stdout;
    host.skep("service create -qd --name picky --constraint node.labels.gpu==yes host sleep 1000").ok();
    host.until("grep -q 'former@shop.test' /run/mail/mainlog");
    host.sh("sleep 30; rm /run/mail/slow").ok();
    host.until_says("status", "former@shop.test (550 5.1.1)");
    host.until_eq(2, || subjects("bob").lines().count());
    for name in ["ann", "bob"] {
        let subjects = subjects(name);
        let subjects: Vec<&str> = subjects.lines().collect();
        assert_eq!(subjects[0], "service picky is down [prod]");
        assert!(subjects.len() == 2 && subjects[1].contains("refuses former@"), "{subjects:?}");
    }
    assert!(host.sh("! skep alert test").ok().contains("refuses former@shop.test (550 5.1.1)"));
}

/// While the file `slow` exists, Exim confirms a message only after a minute.
const EXIM_CONF: &str = "
primary_hostname = mail.shop.test
spool_directory = /run/mail/spool
log_file_path = /run/mail/%slog
pid_file_path = /run/mail/pid
local_interfaces = 127.0.0.1
keep_environment =
tls_advertise_hosts =
host_lookup =
acl_smtp_rcpt = recipient
acl_smtp_data = data

begin acl
recipient:
  accept local_parts = ann : bob
  deny message = 550 5.1.1 no such mailbox
data:
  warn condition = ${if exists{/run/mail/slow}}
       delay = 60s
  accept

begin routers
local:
  driver = accept
  local_parts = ann : bob
  transport = mailbox

begin transports
mailbox:
  driver = appendfile
  file = /run/mail/$local_part_data
  user = Debian-exim
  mode = 0644
";

/// Prints the subject of each e-mail in a mailbox. A long subject is encoded.
const PRINT_SUBJECTS: &str = "
import mailbox, sys
from email.header import decode_header, make_header
for mail in mailbox.mbox(sys.argv[1], create=False):
    print(make_header(decode_header(mail['Subject'])))
";
