//! Tests of backup streams.

use super::*;
use crate::control::Feed;
use skep_base::sys::time::Instant;
use skep_base::types::api::{BackupInfo, BackupRequest};
use skep_consensus::store::SnapshotDecoder;
use skep_transport::net::requests::Pull;

fn begin(swarm: &Harness, stale: bool, confirmed: bool) -> Step<Feed> {
    let request = incoming(Call::Backup, envelope::encode(&BackupRequest { stale }));
    swarm.control.decide(&request, 0, confirmed, 77)
}

#[test]
fn a_backup_waits_for_a_read_barrier_unless_it_may_be_stale() {
    let swarm = Harness::ready();
    assert!(matches!(begin(&swarm, false, false), Step::Barrier));
    assert!(matches!(begin(&swarm, false, true), Step::Stream(Feed::Backup(_))));
    assert!(matches!(begin(&swarm, true, false), Step::Stream(Feed::Backup(_))));
}

#[test]
fn at_most_two_backups_run_at_once() {
    let swarm = Harness::ready();
    let first = begin(&swarm, true, false);
    let _second = begin(&swarm, true, false);
    let Step::Refuse(status) = begin(&swarm, true, false) else { panic!("a third one is begun") };
    assert_eq!(status.code, Code::ResourceExhausted);
    assert!(!status.hint.is_empty());
    drop(first);
    assert!(matches!(begin(&swarm, true, false), Step::Stream(Feed::Backup(_))));
}

#[test]
fn a_manager_without_the_swarms_data_gives_no_backup() {
    let mut joining = Harness::ready();
    joining.control.context.raft.state = RaftState::Joining;
    for swarm in [Harness::new(), joining] {
        let Step::Refuse(status) = begin(&swarm, true, false) else { panic!("it has nothing to give") };
        assert_eq!(status.code, Code::Unavailable);
        assert!(!status.hint.is_empty());
    }
}

#[test]
fn a_backup_is_consistent_despite_concurrent_writes_and_a_small_window() {
    let mut swarm = Harness::ready();
    for number in 0..40 {
        swarm.write(secret(&format!("s{number}"))).unwrap();
    }
    let before = swarm.view(Clone::clone);
    let Step::Stream(mut feed) = begin(&swarm, true, false) else { panic!("it is allowed") };
    let mut parts: Vec<Vec<u8>> = Vec::new();
    let mut room = 10;
    loop {
        match swarm.control.pull(Instant::default(), &mut feed, room) {
            Pull::Part(part) => {
                assert!(!part.is_empty() && part.len() <= room);
                parts.push(part.to_vec());
                swarm.create_config(&format!("c{}", parts.len()));
            }
            Pull::Full => room = 999,
            Pull::Done => break,
            other => panic!("{other:?}"),
        }
    }
    let info: BackupInfo = envelope::decode(&parts[0], parts[0].len()).unwrap();
    assert_eq!((info.revision, info.hash, info.created_at), (before.revision(), before.hash(), Timestamp(77)));
    let mut decoder = SnapshotDecoder::new();
    for part in &parts[1..] {
        decoder.push(part).unwrap();
    }
    assert_eq!(decoder.finish().unwrap().hash(), before.hash());
}
