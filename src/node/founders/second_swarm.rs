//! Stops a box that has a swarm of its own, although its founders have another one.
//!
//! Empty boxes never form two swarms. But a box that once ran without founders, as on a test bench, is not empty. While a box is
//! the only member of its swarm, it therefore asks the other founders for theirs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::protocol::{self, Question, Reply};
use crate::common::founders::Founders;
use crate::common::stop::{StopCell, Stopped};
use skep_base::sys::thread;
use skep_base::types::ClusterId;
use skep_base::types::api::{Answer, QueryKind};
use skep_transport::client::Client;

/// The swarm of a founder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    id: ClusterId,
    is_alone: bool,
}

impl Membership {
    /// Asks the manager with this control socket. `None` until it has its swarm's state.
    pub fn of(socket: &Path) -> Option<Self> {
        let mut client = Client::local(socket, TIMEOUT).ok()?;
        match client.query(QueryKind::Members, true, TIMEOUT).ok()? {
            Answer::Members(members) if !members.is_empty() => {
                Some(Self { id: client.hello().cluster_id, is_alone: members.len() == 1 })
            }
            _ => None,
        }
    }
}

/// Starts a thread that ends when the manager stops, or when its swarm has a second member.
pub fn watch(founders: Founders, socket: PathBuf, stop: Arc<StopCell<Stopped>>) -> std::io::Result<()> {
    let ask = |founders: &Founders, address: &str| match protocol::ask(founders, address, Question::Membership) {
        Ok(Reply::Membership(membership)) => membership,
        _ => None,
    };
    let look = move || {
        while !stop.is_stopped() {
            match Membership::of(&socket) {
                Some(own) if own.is_alone => {
                    let answers: Vec<_> = founders.addresses().iter().map(|address| ask(&founders, address)).collect();
                    if let Some(place) = prevailing(own.id, &answers) {
                        let other = &founders.addresses()[place];
                        stop.stop(Stopped::Twice(format!(
                            "{SECOND_SWARM}, and the founder at {other} has another one; move the data directory away on the \
                             box whose data you do not need, and it joins the other"
                        )));
                    }
                }
                Some(_) => return,
                None => {}
            }
            std::thread::sleep(PAUSE);
        }
    };
    thread::spawn("second-swarm", look).map(drop)
}

/// The place of a founder to whose swarm the lone swarm `own` gives way: a larger one, or one that is earlier in the list.
fn prevailing(own: ClusterId, answers: &[Option<Membership>]) -> Option<usize> {
    let own_place = answers.iter().position(|answer| answer.is_some_and(|it| it.id == own)).unwrap_or(answers.len());
    let prevails =
        |place: &usize| answers[*place].is_some_and(|it| it.id != own && (!it.is_alone || *place < own_place));
    (0..answers.len()).find(prevails)
}

/// How the reason of such a stop begins. [`Stopped`] cannot gain a variant.
pub const SECOND_SWARM: &str = "this box has a swarm of its own";
const TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_all_swarms_among_three_founders_exactly_one_goes_on() {
        for number in 0..27 {
            let ids = [number % 3, number / 3 % 3, number / 9].map(|id| ClusterId(id + 1));
            let is_alone = |id| ids.iter().filter(|other| **other == id).count() == 1;
            let answers = ids.map(|id| Some(Membership { id, is_alone: is_alone(id) }));
            let mut left: Vec<_> =
                ids.into_iter().filter(|id| !is_alone(*id) || prevailing(*id, &answers).is_none()).collect();
            left.dedup();
            assert_eq!(left.len(), 1, "{ids:?}");
        }
    }
}
