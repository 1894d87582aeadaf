//! Says who answers at the founders' addresses, for `skep status` and `skep doctor`. It does no I/O.

use super::machine::{self, Answer};
use super::second_swarm::Membership;
use skep_manager::constraint::host_of;
use skep_manager::control::CLEAR_NODE;

/// What a manager has found at the founders' addresses. It is empty if the manager's swarm is at all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Who answers at each address.
    pub roster: Option<String>,
    /// The warning that this box is at none of them.
    pub not_listed: Option<String>,
    pub two_swarms: Option<String>,
    /// The addresses at which a box answers that is not in this swarm.
    pub strangers: Vec<String>,
}

impl Report {
    /// `worker_hosts` are those of the swarm's workers. A founder that was demoted listens nowhere, and is not missing.
    pub fn new(addresses: &[String], answers: &[Answer], own: &Membership, worker_hosts: &[String]) -> Self {
        let mut report = Self::default();
        let mut entries = Vec::new();
        let mut is_complete = true;
        let mut is_listed = false;
        for (address, answer) in addresses.iter().zip(answers) {
            let host = host_of(address);
            let who = match answer {
                Answer::Swarm { swarm: Some(swarm), .. }
                    if swarm.details.node == own.details.node && swarm.is_same_swarm(own) =>
                {
                    is_listed = true;
                    "is this box".to_owned()
                }
                Answer::Swarm { swarm: Some(swarm), .. } if swarm.is_same_swarm(own) => {
                    format!("is {} of this swarm", swarm.details.name)
                }
                Answer::Silent(_) if worker_hosts.iter().any(|worker| worker == host) => {
                    "is a worker of this swarm".to_owned()
                }
                Answer::Silent(why) => {
                    is_complete = false;
                    format!("does not answer ({why})")
                }
                stranger => {
                    is_complete = false;
                    report.strangers.push(address.clone());
                    describe_stranger(stranger)
                }
            };
            entries.push(format!("{address} {who}"));
        }
        if !is_complete {
            report.roster = Some(format!("founders: {}", entries.join("; ")));
        }
        if !is_listed {
            report.not_listed = Some(format!("{}; {GIVE_ADDRESS}", not_listed(addresses)));
        }
        report.two_swarms = two_swarms(answers, own);
        report
    }

    pub fn notices(&self) -> impl Iterator<Item = String> {
        [&self.two_swarms, &self.not_listed, &self.roster].into_iter().flatten().cloned()
    }
}

pub fn not_listed(addresses: &[String]) -> String {
    format!("this box's own address is not among the founders {}", addresses.join(","))
}

/// Says how to end a state with two swarms.
pub fn clearing_advice() -> String {
    format!(
        "on each box whose data you do not need, run `{CLEAR_NODE} && systemctl start skep`, and it joins the other swarm"
    )
}

/// Says what a swarm holds, so that a person can choose.
pub fn contents(swarm: &Membership) -> String {
    let details = &swarm.details;
    let services = match details.services {
        0 if details.has_data => "data but no service".to_owned(),
        0 => "no service".to_owned(),
        1 => "1 service".to_owned(),
        count => format!("{count} services"),
    };
    if details.was_recovered { format!("with {services}, recovered or restored") } else { format!("with {services}") }
}

fn describe_stranger(answer: &Answer) -> String {
    match answer {
        Answer::Swarm { swarm: Some(swarm), .. } => {
            format!("is {} of another swarm {}", swarm.details.name, contents(swarm))
        }
        Answer::Swarm { swarm: None, .. } => "is a box that is joining a swarm".to_owned(),
        Answer::Empty(_) | Answer::Founding(_) => "is an empty box that waits to join".to_owned(),
        Answer::Mismatch(what) | Answer::Silent(what) => what.clone(),
    }
}

fn two_swarms(answers: &[Answer], own: &Membership) -> Option<String> {
    let mut others = machine::groups(answers);
    others.retain(|group| !group.swarm.is_same_swarm(own));
    if others.is_empty() {
        return None;
    }
    let standing = match others.iter().any(|group| group.is_majority) {
        true => "; most founders share another one, so `skep recover` here would not help",
        false => "",
    };
    Some(format!(
        "the founders have more than one swarm, and this box is in one {}{standing}; {}",
        contents(own),
        clearing_advice()
    ))
}

const GIVE_ADDRESS: &str = "give it a free one of them, or give every box the new list with `skep install --founders`";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::founders::machine::BoxId;

    fn check(answers: [Answer; 3], worker_hosts: &[String]) -> Vec<String> {
        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        Report::new(&addresses, &answers, &Membership::sample(1, 1, false), worker_hosts).notices().collect()
    }

    fn manager(swarm: u128, node: u128) -> Answer {
        Answer::Swarm { leads: false, swarm: Some(Membership::sample(swarm, node, false)) }
    }

    fn silent() -> Answer {
        Answer::Silent("no answer".to_owned())
    }

    #[test]
    fn a_whole_swarm_gets_no_notice() {
        assert_eq!(check([manager(1, 2), manager(1, 1), manager(1, 3)], &[]), [""; 0]);
        assert_eq!(check([manager(1, 2), manager(1, 1), silent()], &["c".to_owned()]), [""; 0]);
    }

    #[test]
    fn each_address_is_named_with_who_answers_there() {
        assert_eq!(
            check([manager(1, 1), Answer::Empty(BoxId(1)), Answer::Mismatch("has another secret".to_owned())], &[]),
            ["founders: a:1 is this box; b:1 is an empty box that waits to join; c:1 has another secret"]
        );
        assert_eq!(
            check([silent(), manager(1, 2), manager(1, 3)], &[]),
            [
                "this box's own address is not among the founders a:1,b:1,c:1; give it a free one of them, or give every \
                 box the new list with `skep install --founders`",
                "founders: a:1 does not answer (no answer); b:1 is b2 of this swarm; c:1 is b3 of this swarm"
            ]
        );
        assert_eq!(
            check([manager(2, 2), manager(2, 3), manager(1, 1)], &[]),
            [
                "the founders have more than one swarm, and this box is in one with no service; most founders share \
                 another one, so `skep recover` here would not help; on each box whose data you do not need, run \
                 `systemctl stop skep; skep shim --stop; mv -T /var/lib/skep /var/lib/skep.old && systemctl start skep`, and \
                 it joins the other swarm",
                "founders: a:1 is b2 of another swarm with no service; b:1 is b3 of another swarm with no service; c:1 is \
                 this box"
            ]
        );
    }
}
