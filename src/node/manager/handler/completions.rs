//! Handles the completions that other threads send to the net thread.

use super::*;

impl NodeHandler {
    pub(super) fn complete(&mut self, now: Instant, completion: Completion, out: &mut Outbox) {
        match completion {
            Completion::Active(active) => {
                self.activate(*active);
                // Reconnect, to send a hello with the new Raft id. Peers need that id to notify this node if it is
                // removed.
                out.commands.extend(self.links.keys().map(|node| Command::Disconnect(*node)));
                self.announce(now, out);
            }
            Completion::Replies(replies) => self.raft_replies(now, replies, out),
            Completion::Outcomes(outcomes) => {
                for (token, outcome) in outcomes {
                    let result = ProposalResult::Applied(outcome);
                    self.drive(now, Event::Outcome { token, result }, out);
                }
                if self.watched.load(Relaxed) {
                    self.drive(now, Event::StoreMoved, out);
                }
            }
            Completion::Moved => self.drive(now, Event::StoreMoved, out),
            Completion::Leadership(leadership) => {
                log_leadership(&self.leadership, &leadership, self.identity.node_id);
                self.leadership = leadership;
                if let Some(member) = &self.member {
                    member.requests.service().attendance.led(now, leadership.leader.is_some());
                    if leadership.leader.is_some() {
                        member.requests.service().workloads.set_turned_away(false);
                    }
                }
                self.announce(now, out);
            }
            Completion::Peers(members) => {
                self.set_peers(now, members, out);
                self.announce(now, out);
            }
            Completion::Resumption(notice) => self.resumption_notice = notice,
            Completion::Founders(report) => {
                self.founders = *report;
                self.announce(now, out);
            }
            Completion::OwnAddress { advertise, warning } => {
                self.address_warning = warning;
                if std::mem::replace(&mut self.identity.advertise, advertise) != self.identity.advertise {
                    // The links from the former address are dead, and the hello of a new link has the new address.
                    out.commands.extend(self.links.keys().map(|node| Command::Disconnect(*node)));
                }
                self.announce(now, out);
            }
            Completion::Departed(nodes) => out.commands.push(Command::Judge(nodes)),
            Completion::Fetch(fetch) => self.begin_fetch(fetch, out),
            Completion::Served { stream, body, end } => {
                if end || !self.serving.contains_key(&stream) {
                    self.serving.remove(&stream);
                    self.answered.remove(&stream);
                } else {
                    *self.answered.entry(stream).or_default() += body.len() as u64;
                }
                out.commands.push(Command::Answer { stream, body, end });
            }
            Completion::NotServed { stream, status } => {
                self.serving.remove(&stream);
                out.refuse(stream, status);
            }
            // The caller may have timed out.
            Completion::AskSilence { member, reply } => drop(reply.try_send(self.addresses.silence(now, member))),
            Completion::AskNodes(ask) => self.ask_nodes(ask),
            Completion::Answered { stream, result: Ok(body) } => out.answer(stream, body),
            Completion::Answered { stream, result: Err(status) } => out.refuse(stream, status),
            Completion::Taken(position, bytes) => {
                if let Some(fetching) = self.fetching.as_ref().filter(|f| f.fetch.mark.position == position) {
                    out.commands.push(Command::Grant { token: fetching.token, bytes });
                }
            }
            Completion::FetchEnded(position) => {
                if let Some(fetching) = self.fetching.take_if(|f| f.fetch.mark.position == position) {
                    out.commands.push(Command::Abandon { token: fetching.token });
                    // `FetchEnded` may come from an earlier fetch of the same snapshot. The current fetch was just
                    // cancelled, so tell the transfer thread to discard what it has received.
                    self.transfer(Transfer::Abort);
                }
            }
            Completion::Hint(node, addr) => {
                self.met.insert(node, addr.clone());
                self.hints.insert(node, addr);
                self.dial_peers(out);
            }
            Completion::TurnedAway(status) => self.peer_refused_us(None, &status),
            Completion::Ask(ask) => self.ask(now, ask, out),
            Completion::Shutdown => {
                if self.stop.has_departed() {
                    self.answer_leaving(now, out);
                }
                out.commands.push(Command::Shutdown);
            }
        }
    }
}
