//! Packs Raft messages into frames for the net thread, and splits messages that exceed a frame.

use std::collections::VecDeque;

use raft::eraftpb::{Entry, Message, MessageType};

use super::Outgoing;
use super::run::Outlet;
use skep_base::codec::raft_message;
use skep_base::types::NodeId;
use skep_base::types::object::Profile;

/// On a fast link, a frame of messages is sent when it is this long.
pub const FRAME_BYTES: usize = 1 << 20;
/// A follower hears nothing from its leader while a frame crosses the link. At 200 kbit/s this one takes under a second.
const SLOW_FRAME_BYTES: usize = 16 << 10;

/// Returns the length of a frame in a swarm with this profile.
pub const fn frame_bytes(profile: Profile) -> usize {
    match profile {
        Profile::Lan => FRAME_BYTES,
        Profile::Wan | Profile::Sdcard => SLOW_FRAME_BYTES,
    }
}

/// Splits a message into parts that each fit a frame. raft-rs merges all appends to a peer in one `Ready`, up to the
/// in-flight limit. Without splitting, every message to a lagging follower would be too long to send.
fn parts(mut message: Message, frame_bytes: usize) -> impl Iterator<Item = Message> {
    let mut entries = VecDeque::new();
    if message.entries.iter().map(|entry| entry.data.len()).sum::<usize>() > frame_bytes {
        entries = message.take_entries().into_iter().collect();
    }
    let mut next = Some(message);
    std::iter::from_fn(move || {
        let mut part = next.take()?;
        let mut bytes = 0;
        while entries.front().is_some_and(|entry: &Entry| bytes == 0 || bytes + entry.data.len() <= frame_bytes)
            && let Some(entry) = entries.pop_front()
        {
            bytes += entry.data.len().max(1);
            part.mut_entries().push(entry);
        }
        if !entries.is_empty()
            && let Some(last) = part.entries.last()
        {
            let index = last.index;
            let log_term = last.term;
            let mut rest = part.clone();
            rest.clear_entries();
            rest.index = index;
            rest.log_term = log_term;
            next = Some(rest);
        }
        Some(part)
    })
}

/// Sends messages in as few frames as possible, in order per peer. Returns the peers whose messages were dropped.
pub fn send_all(outlet: &dyn Outlet, messages: Vec<Outgoing>, frame_bytes: usize) -> Vec<NodeId> {
    let mut frames: Vec<(NodeId, bool, Vec<u8>)> = Vec::new();
    let mut dropped = Vec::new();
    for (to, message) in
        messages.into_iter().flat_map(|Outgoing { to, message }| parts(message, frame_bytes).map(move |it| (to, it)))
    {
        // Urgent messages are sent first. No append is urgent, not even an empty one: it would overtake earlier
        // appends, be rejected, and cause them all to be resent.
        let urgent = !matches!(message.msg_type, MessageType::MsgAppend | MessageType::MsgSnapshot);
        let open = frames.iter_mut().find(|(node, lane, body)| *node == to && *lane == urgent && !body.is_empty());
        let body = match open {
            Some((_, _, body)) => body,
            None => {
                frames.push((to, urgent, Vec::with_capacity(512)));
                &mut frames.last_mut().expect("just pushed").2
            }
        };
        raft_message::encode_into(&message, body);
        if body.len() >= frame_bytes {
            let full = std::mem::take(body);
            if !outlet.send(to, full, urgent) {
                dropped.push(to);
            }
        }
    }
    for (to, urgent, body) in frames {
        if !body.is_empty() && !outlet.send(to, body, urgent) && !urgent {
            dropped.push(to);
        }
    }
    dropped.dedup();
    dropped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_that_were_joined_are_sent_in_parts_that_follow_each_other() {
        let entry = |index: u64, bytes: usize| {
            let mut entry = Entry { index, term: 3 + index / 4, ..Entry::default() };
            entry.data = vec![index as u8; bytes].into();
            entry
        };
        let sizes = [300 << 10, 3 << 20, 0, 0, 600 << 10, 500 << 10, 1 << 20, 1];
        let entries: Vec<Entry> = sizes.iter().zip(11..).map(|(bytes, index)| entry(index, *bytes)).collect();
        let mut joined = Message { msg_type: MessageType::MsgAppend, term: 9, commit: 12, ..Message::default() };
        joined.index = 10;
        joined.log_term = 5;
        joined.set_entries(entries.clone().into());
        let sent: Vec<Message> = parts(joined.clone(), FRAME_BYTES).collect();
        let mut before = (10, 5);
        for part in &sent {
            assert_eq!((part.index, part.log_term), before);
            assert_eq!((part.msg_type, part.term, part.commit), (MessageType::MsgAppend, 9, 12));
            let bytes = part.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
            assert!(bytes <= FRAME_BYTES || part.entries.len() == 1);
            before = part.entries.last().map_or(before, |entry| (entry.index, entry.term));
        }
        assert_eq!(sent.len(), 6);
        assert!(sent.iter().flat_map(|part| part.entries.iter()).eq(&entries));

        // A message that fits is not split, nor is a heartbeat.
        joined.set_entries(entries[2..5].to_vec().into());
        assert_eq!(parts(joined.clone(), FRAME_BYTES).collect::<Vec<_>>(), [joined]);
        let heartbeat = Message { msg_type: MessageType::MsgHeartbeat, ..Message::default() };
        assert_eq!(parts(heartbeat.clone(), FRAME_BYTES).collect::<Vec<_>>(), [heartbeat]);
    }
}
