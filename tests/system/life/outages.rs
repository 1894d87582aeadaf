//! The steps that keep a site down until it is reported and then mend it, and a crawler that only looks like an outage.
//!
//! An outage begins after the alerts of earlier ones have ended, so that it needs a message of its own.

use std::time::{Duration, Instant};

use super::judges::{GRACE, RECOVERY, Verdict, judge_exit, within};
use super::model::now_s;
use super::play::Life;
use super::project::Quirk;
use super::steps::{Actor, Change, Fault};
use super::timeline::WAIT_S;

impl Life<'_> {
    pub fn break_server(&self, service: &str, fault: Fault) -> Verdict {
        let (breaks, mends) = match fault {
            Fault::StopsListening => ("touch /closed; kill $(cat /httpd.pid)", Some("rm /closed")),
            Fault::AnswersErrors => ("touch /broken", Some("rm /broken")),
            Fault::Hangs => ("kill -STOP $(cat /httpd.pid)", Some("kill -CONT $(cat /httpd.pid)")),
            Fault::Exits => ("kill $(cat /httpd.pid)", None),
        };
        self.await_ends()?;
        let container = self.only_container(service)?;
        let enter = format!("nsenter --target {} --mount --pid --root /bin/sh -c", container.pid());
        let run = |script| self.world.run(container.host, &format!("{enter} '{script}'  # in shop_{service}"));
        // The exit code says nothing, because a container that exits takes the shell with it.
        run(breaks);
        self.await_outage(if service == "api" { "api.internal" } else { "web.internal" })?;
        let mended = match mends {
            Some(script) => run(script),
            None => self.world.skep(Actor::FIRST, &format!("restart --timeout 3m {service}")),
        };
        judge_exit(&mended, &[0], MENDED)?;
        self.judge_site(MENDED, RECOVERY)
    }

    pub fn break_after_rollback(&mut self, actor: Actor, number: usize) -> Verdict {
        // Without the migration the undo is whole, and so no person ends its alert.
        self.deploy(actor, Change::Code(Quirk::Crashes("api")).apply(self.model.live, number), "up --only api")?;
        self.await_alert("update-failed", "shop")?;
        self.break_server("api", Fault::Exits)
    }

    /// A node keeps the port even while HAProxy restarts, so the other program takes it while HTTPS is off.
    pub fn take_port(&mut self, count: usize) -> Verdict {
        self.await_ends()?;
        let began_s = now_s();
        self.admin("https disable --yes", "HTTPS can be switched off")?;
        let nodes = &self.world.nodes[..count];
        for node in nodes {
            node.until("[ -z \"$(ss -Hltn sport = :443)\" ]");
            self.world.note(&format!("another program takes port 443 of {}", node.name));
            node.spawn("other-server", "busybox nc -ll -p 443 -e true");
            node.until("ss -Hltn sport = :443 | grep .");
        }
        self.admin("https enable --detach", "HTTPS can be switched on")?;
        self.model.diary.off.push(began_s..now_s());
        if count == self.world.nodes.len() {
            self.await_outage("web.internal")?;
            self.await_outage("api.internal")?;
        } else {
            self.await_alert("network", &nodes[0].name)?;
        }
        for node in nodes {
            node.kill("other-server", "TERM");
        }
        self.judge_site(MENDED, RECOVERY)
    }

    /// Most requests to the site get 500, for as long as a real outage takes to be reported.
    pub fn crawl(&self) -> Verdict {
        let began = Instant::now();
        for (page, entry) in self.entries.iter().cycle().enumerate() {
            let url = format!("api.internal/cgi-bin/archive/{page}");
            within(GRACE, "a crawler gets the server's own errors", || match entry.post(&url) {
                Err(error) if error.to_string().contains("http/1.1 500") => Ok(()),
                other => Err(format!("{url} gives {other:?}")),
            })?;
            if began.elapsed() >= CRAWL {
                break;
            }
            std::thread::sleep(CRAWL_PAUSE);
        }
        self.judge_site("a crawler leaves the site alone", GRACE)
    }
}

const MENDED: &str = "a site that is mended comes back";
const CRAWL: Duration = Duration::from_secs(WAIT_S + 20);
const CRAWL_PAUSE: Duration = Duration::from_millis(80);
