//! Handling of a disk that fills up. A leader refuses changes and transfers leadership if it can. Any member takes a
//! snapshot to free log segments, and stops accepting entries once the disk is full. Normal operation resumes when
//! space is free again.

use super::*;
use skep_base::types::labels::STOPPED;
use skep_base::types::log::Command;
use skep_base::types::object::{Object, Service, ServiceMode, Task};
use skep_base::types::record::StoredRecord;
use skep_base::types::workload::change::{TaskChange, TaskEdit};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::harm::SharedData;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::workload::https::route::protection::ProtectedRoute;
use skep_base::types::workload::pushed::PushedImage;
use skep_base::types::workload::rollout::Rollout;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::{Kind, Operation, Timestamp};

impl Machine {
    pub(super) fn on_disk_space(&mut self, space: DiskSpace) {
        self.low_disk_floor = match self.low_disk_floor {
            Some(floor) if space.level != DiskLevel::Ok => Some(floor.min(space.segments)),
            _ => None,
        };
        if space.level == DiskLevel::Ok {
            self.low_disk_tail = None;
            self.low_disk_allowance = 0;
        }
        self.disk = space;
        let position = self.node.store().snapshot_mark().position;
        // Drop the entries kept for lagging followers now; `check_snapshot_due` decides on a new snapshot. Do not
        // compact if the log's files were removed or replaced: the files now in the directory are not this manager's.
        if self.disk.level != DiskLevel::Ok && position.index.0 > 0 && !self.disk.is_log_lost() {
            self.compact(position);
        }
    }

    /// The error for a command that is refused for lack of disk space; `None` if there is room. The commands
    /// with which operators free space are accepted until the disk is full.
    pub(super) fn no_room(&mut self, command: &[u8]) -> Option<Status> {
        if self.disk.level == DiskLevel::Ok || self.disk.level == DiskLevel::Low && self.admit_on_low_disk(command) {
            return self.others_without_room();
        }
        let DiskSpace { level, free_bytes, needed_bytes, dir, .. } = &self.disk;
        if let Some((message, hint)) = self.disk.log_loss() {
            return Some(Status::new(Code::ResourceExhausted, message).with_hint(hint));
        }
        let message = format!("the leader's disk is almost full: {free_bytes} bytes are free at {dir}");
        let mut hint =
            format!("free {needed_bytes} more bytes there (`skep doctor` on the leader shows what fills it)");
        if self.voters().count() > 1 {
            hint.push_str(", or move leadership to a manager with room: `skep raft transfer`");
        }
        if *level == DiskLevel::Low {
            hint.push_str(
                "; these still work: `skep service scale SERVICE=0`, `skep service update --force SERVICE`, \
                 `skep stack stop STACK`, and the removal of services, volumes and images",
            );
        }
        Some(Status::new(Code::ResourceExhausted, message).with_hint(hint))
    }

    /// Returns whether a low disk takes the command. A controller writes its steps for all services in one change, so
    /// those that carry out a stop cannot be told from the rest. They get an allowance after each stop, and after
    /// the boot of a node. Without that limit a crash loop would use up the reserve.
    fn admit_on_low_disk(&mut self, command: &[u8]) -> bool {
        match purpose(command) {
            Purpose::Removes => {}
            Purpose::StopsTasks => self.low_disk_allowance = ALLOWANCE_BYTES,
            Purpose::FollowsUp if self.low_disk_allowance > 0 => {
                self.low_disk_allowance = self.low_disk_allowance.saturating_sub(command.len());
            }
            Purpose::FollowsUp | Purpose::Other => return false,
        }
        true
    }

    /// Whether a member is reachable and accepts entries. A member that is low on disk space still accepts them, and
    /// frees space by snapshots.
    pub(super) fn has_room(&self, member: &Member) -> bool {
        let level = match member.raft_id == self.raft_id {
            true => Some(self.disk.level),
            false => self.peers.get(&member.node_id).filter(|peer| peer.up).map(|peer| peer.disk),
        };
        level.is_some_and(|level| level != DiskLevel::Full)
    }

    /// An error if full disks on followers leave no majority. A change would otherwise wait until its caller gives up.
    pub(super) fn others_without_room(&self) -> Option<Status> {
        if !self.some_disk_full
            || self.voters().filter(|member| self.has_room(member)).count() > self.voters().count() / 2
        {
            return None;
        }
        let full = self.voters().filter(|member| self.is_up(member.node_id) && !self.has_room(member));
        let full: Vec<&str> = full.map(|member| &*member.addr).collect();
        let full = Some(full.join(" and ")).filter(|full| !full.is_empty())?;
        let message = format!("the disk of the manager at {full} is full, and without it there is no majority");
        let hint = "free space there (`skep status` on that manager shows how much), or start the managers that are \
             down";
        Some(Status::new(Code::ResourceExhausted, message).with_hint(hint))
    }

    /// Whether a follower must drop this message because its disk is full. The leader resends dropped entries. Messages
    /// without entries, such as votes, are still accepted. So is the empty entry that begins a term, which reads need.
    pub(super) fn has_no_room_for(&self, message: &Message) -> bool {
        self.disk.level == DiskLevel::Full && message.entries.iter().any(|entry| !entry.data.is_empty())
    }

    /// Whether disk space is low and a snapshot would free old log segments. Even nearly empty segments count: each
    /// takes its full size, and every start creates one. Segments that survived the last such snapshot cannot be freed
    /// yet. The next snapshot therefore waits for a new segment, or until the entries that the last one missed are
    /// applied.
    pub(super) fn would_make_room(&self, now: Instant) -> bool {
        let is_due = self.disk.segments > self.low_disk_floor.unwrap_or(1)
            && self.low_disk_snapshot.is_none_or(|at| now.since(at) >= LOW_DISK_PAUSE);
        self.disk.level != DiskLevel::Ok
            && self.disk.segments > 1
            && self.node.store().snapshot_mark().position.index < self.applied
            && (is_due || self.has_applied_tail())
    }

    pub(super) fn has_applied_tail(&self) -> bool {
        !self.creating_snapshot && self.low_disk_tail.is_some_and(|tail| self.applied >= tail)
    }
}

/// What a command means for a disk that is low on space.
enum Purpose {
    /// It only removes objects, or says how tasks are.
    Removes,
    /// It removes, stops or restarts a service, or says that a boot has ended tasks.
    StopsTasks,
    /// The stop of a task may need it: it is a controller's step, or the report of an entry node.
    FollowsUp,
    Other,
}

fn purpose(command: &[u8]) -> Purpose {
    if let Ok(change) = envelope::decode_v2::<TaskChange>(command) {
        if !change.only_winds_down() {
            return Purpose::FollowsUp;
        }
        let follows_boot = change.tasks.iter().any(|task| reports_boot(&task.edit));
        return if follows_boot { Purpose::StopsTasks } else { Purpose::Removes };
    }
    let Ok(Command::Change(change)) = crate::apply::decode(command) else { return Purpose::Other };
    for operation in &change.operations {
        match operation {
            Operation::Remove { kind: Kind::Service, .. } => return Purpose::StopsTasks,
            Operation::Update(Object::Service(service)) if stops_tasks(service) => return Purpose::StopsTasks,
            Operation::Update(object) if StoredRecord::of(object).is_some_and(StoredRecord::is::<EntryReport>) => {
                return Purpose::FollowsUp;
            }
            // The end of a deploy frees its stack's lease, which the commands that stop or remove the stack wait for.
            Operation::Update(object) if is_ended_rollout(object) => return Purpose::Removes,
            _ => {}
        }
    }
    if only_removes(&change.operations) { Purpose::Removes } else { Purpose::Other }
}

fn is_ended_rollout(object: &Object) -> bool {
    StoredRecord::of(object).and_then(StoredRecord::decode::<Rollout>).is_some_and(|rollout| rollout.end.is_some())
}

/// Whether the edit says that a task has ended with its node. A power cut may also have cost the node its record of the task.
fn reports_boot(edit: &TaskEdit) -> bool {
    let cause = edit.clone().applied_to(&Task::default(), Timestamp(0)).and_then(|task| task.cause());
    matches!(cause, Some(TaskCause::Reboot | TaskCause::NodeShutdown | TaskCause::Unobserved))
}

fn stops_tasks(service: &Service) -> bool {
    let spec = &service.spec;
    let previous = service.previous_spec.as_ref();
    let is_forced = previous.is_some_and(|old| old.task.force_update < spec.task.force_update && old.mode == spec.mode);
    is_forced || spec.mode == ServiceMode::Replicated { replicas: 0 } || STOPPED.of(&spec.annotations.labels)
}

/// Whether a change removes objects and does nothing else.
fn only_removes(operations: &[Operation]) -> bool {
    let removes = |operation: &Operation| match operation {
        Operation::Remove { .. } => true,
        // The removal of one version rewrites the record of its image.
        Operation::Update(object) => StoredRecord::of(object).is_some_and(StoredRecord::is::<PushedImage>),
        _ => false,
    };
    let goes_along = |operation: &Operation| match operation {
        // A node that is removed has its certificate revoked.
        Operation::Require { .. } | Operation::RequireNone { .. } | Operation::Revoke { .. } => true,
        // A volume that is released leaves a note of its last place, and a service that is removed notes of its
        // sharing and of its protected routes.
        Operation::Create(object) | Operation::Update(object) => StoredRecord::of(object)
            .is_some_and(|record| record.is::<Claim>() || record.is::<SharedData>() || record.is::<ProtectedRoute>()),
        _ => false,
    };
    operations.iter().any(removes) && operations.iter().all(|it| removes(it) || goes_along(it))
}

/// It is enough to replace some hundred tasks, and a small part of a log segment.
pub(super) const ALLOWANCE_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{Config, TaskState, TaskStatus};
    use skep_base::types::workload::change::TaskOperation;
    use skep_base::types::workload::wording::sentences;
    use skep_base::types::{Change, ChangeId, Expect, Kind, ObjectId, Revision};

    /// The only voter of a group, its log empty after a snapshot at index 1.
    struct SoleVoter {
        machine: Machine,
        now: Instant,
    }

    impl SoleVoter {
        fn new() -> Self {
            let now = Instant::from_nanos(1_000_000_000);
            let mut alone = Self { machine: crate::raft::machine::tests::machine(now, 1), now };
            alone.settle();
            assert!(alone.machine.leadership().serving);
            alone
        }

        /// Executes effects until the machine is idle. Returns the replies, the compaction index, and whether a
        /// snapshot was requested.
        fn settle(&mut self) -> (Vec<Reply>, Option<Index>, bool) {
            let mut replies = Vec::new();
            let mut compact = None;
            let mut create = false;
            loop {
                let effects = self.machine.finish(self.now);
                let is_idle = effects.persist.is_empty() && effects.apply.is_empty();
                replies.extend(effects.replies);
                compact = effects.compact.or(compact);
                create |= effects.create_snapshot;
                for (persist, _) in effects.persist {
                    self.machine.step(self.now, Event::Persisted { number: persist.number });
                }
                if let Some((entry, _)) = effects.apply.last() {
                    let position = Position { term: Term(entry.term), index: Index(entry.index) };
                    self.machine.step(self.now, Event::Applied(Applied { position, ..Applied::default() }));
                }
                if is_idle {
                    return (replies, compact, create);
                }
            }
        }

        fn propose(&mut self, token: Token, bytes: usize) -> Vec<Reply> {
            self.machine.step(self.now, Event::Propose { token, command: vec![7; bytes].into() });
            self.settle().0
        }

        fn disk(&mut self, level: DiskLevel) {
            self.segments(level, 1);
        }

        fn segments(&mut self, level: DiskLevel, segments: u64) {
            let dir = "/d/raft".to_owned();
            let space = DiskSpace { level, free_bytes: 77, needed_bytes: 99, segments, dir, ..DiskSpace::default() };
            self.machine.step(self.now, Event::DiskSpace(space));
        }
    }

    #[test]
    fn changes_are_refused_with_numbers_while_the_disk_is_low_and_taken_again_after() {
        let mut alone = SoleVoter::new();
        assert_eq!(alone.propose(1, 10), []);
        for level in [DiskLevel::Low, DiskLevel::Full] {
            alone.disk(level);
            let replies = alone.propose(2, 10);
            let [Reply::Refused(2, status)] = replies.as_slice() else { panic!("{replies:?}") };
            assert_eq!(status.code, Code::ResourceExhausted);
            assert!(status.message.contains("77 bytes are free at /d/raft"), "{status}");
            assert!(status.hint.contains("free 99 more bytes") && !status.hint.contains("raft transfer"), "{status}");
            assert_eq!(status.hint.contains("service scale"), level == DiskLevel::Low, "{status}");
        }
        alone.disk(DiskLevel::Ok);
        let before = alone.machine.report(alone.now).last;
        assert_eq!(alone.propose(3, 10), []);
        assert_eq!(alone.machine.report(alone.now).last, before.next());
    }

    fn command(operations: &[&Operation]) -> Bytes {
        let operations = operations.iter().map(|operation| (*operation).clone()).collect();
        let change = Change { id: ChangeId(1), after: Revision(0), time: Timestamp(1), term: None, operations };
        crate::apply::encode(&Command::Change(change)).into()
    }

    const REMOVE: Operation = Operation::Remove { kind: Kind::Config, id: ObjectId(1), version: None };

    #[test]
    fn a_change_that_only_removes_is_taken_on_a_low_disk_and_not_on_a_full_one() {
        let require = Operation::Require { kind: Kind::Config, id: ObjectId(2), expect: Expect::Present };
        let create = Operation::Create(Config::default().into());
        let mut alone = SoleVoter::new();
        let mut check = |level, operations: &[&Operation], taken: bool| {
            alone.disk(level);
            alone.machine.step(alone.now, Event::Propose { token: 5, command: command(operations) });
            let replies = alone.settle().0;
            assert_eq!(replies.is_empty(), taken, "{level:?}: {replies:?}");
        };
        check(DiskLevel::Low, &[&REMOVE], true);
        check(DiskLevel::Low, &[&require, &REMOVE], true);
        check(DiskLevel::Low, &[&require], false);
        check(DiskLevel::Low, &[&REMOVE, &create], false);
        check(DiskLevel::Low, &[], false);
        check(DiskLevel::Full, &[&REMOVE], false);
        check(DiskLevel::Ok, &[&create], true);
    }

    #[test]
    fn a_low_disk_takes_a_stop_a_restart_or_a_boot_and_then_a_limited_number_of_steps() {
        let update = |edit: fn(&mut Service)| {
            let mut service = Service::default();
            service.spec.mode = ServiceMode::Replicated { replicas: 1 };
            service.previous_spec = Some(Box::new(service.spec.clone()));
            edit(&mut service);
            command(&[&Operation::Update(service.into())])
        };
        let operations = vec![Operation::Create(Config::default().into()); 100];
        let change = Change { id: ChangeId(1), after: Revision(0), time: Timestamp(1), term: None, operations };
        let step = envelope::encode_v2(&TaskChange { change, tasks: Vec::new() });
        let report = |error: String| {
            let edit =
                TaskEdit::SetStatus(TaskStatus { state: TaskState::Failed, error, ..TaskStatus::default() }.into());
            let operations = Vec::new();
            let change = Change { id: ChangeId(1), after: Revision(0), time: Timestamp(1), term: None, operations };
            let tasks = vec![TaskOperation { task: ObjectId(1), edit }];
            Bytes::from(envelope::encode_v2(&TaskChange { change, tasks }))
        };
        let growth = update(|service| service.spec.mode = ServiceMode::Replicated { replicas: 2 });
        let mut alone = SoleVoter::new();
        alone.disk(DiskLevel::Low);
        // This manager has just started.
        for _ in 0..ALLOWANCE_BYTES.div_ceil(step.len()) {
            assert!(alone.machine.no_room(&step).is_none());
        }
        assert!(alone.machine.no_room(&report("non-zero exit (1)".to_owned())).is_none());
        for stop in [
            report(sentences::ended_by_reboot().error),
            update(|service| service.spec.mode = ServiceMode::Replicated { replicas: 0 }),
            update(|service| service.spec.task.force_update = 1),
            update(|service| service.spec.annotations.labels = [(STOPPED.key.to_owned(), "true".to_owned())].into()),
        ] {
            assert!(alone.machine.no_room(&step).is_some());
            assert!(alone.machine.no_room(&stop).is_none());
            assert!(alone.machine.no_room(&growth).is_some());
            for _ in 0..ALLOWANCE_BYTES.div_ceil(step.len()) {
                assert!(alone.machine.no_room(&step).is_none());
            }
        }
    }

    #[test]
    fn a_change_is_refused_when_a_majority_needs_a_follower_without_room() {
        let now = Instant::from_nanos(1_000_000_000);
        let mut machine = crate::raft::machine::tests::machine(now, 3);
        let nodes: Vec<NodeId> = machine.voters().map(|member| member.node_id).collect();
        let mut check = |up: [bool; 2], levels: [DiskLevel; 2], refused: bool| {
            for (place, node) in nodes[1..].iter().enumerate() {
                machine.peers.entry(*node).or_default().up = up[place];
                machine.step(now, Event::PeerDisk { node: *node, level: levels[place] });
            }
            let status = machine.no_room(&[]);
            assert_eq!(status.is_some(), refused, "{up:?} {levels:?}: {status:?}");
        };
        use DiskLevel::{Full, Low, Ok};
        check([true, true], [Ok, Ok], false);
        check([true, true], [Full, Ok], false);
        check([true, true], [Full, Full], true);
        check([true, false], [Full, Ok], true);
        // A follower with a low disk accepts entries, and the disk of an unreachable follower is ignored.
        check([true, false], [Low, Full], false);
        check([false, false], [Full, Full], false);
    }

    #[test]
    fn a_membership_change_that_could_not_be_committed_is_refused_with_the_reason() {
        let now = Instant::from_nanos(1_000_000_000);
        let mut machine = crate::raft::machine::tests::machine(now, 2);
        let other = machine.voters().map(|member| member.node_id).max().unwrap();
        machine.peers.entry(other).or_default().up = true;
        machine.step(now, Event::PeerDisk { node: other, level: DiskLevel::Full });
        for result in
            [machine.order_leave(1, other, true, false), machine.order_join(2, NodeId(77), "new:1".to_owned())]
        {
            let Some(OrderResult::Refused(status)) = result else { panic!("{result:?}") };
            assert!(status.message.contains("is full"), "{status}");
        }
    }

    #[test]
    fn a_low_disk_is_not_written_on_again_and_again_for_segments_that_cannot_go() {
        let mut alone = SoleVoter::new();
        // The first snapshot frees one of three segments. Every round adds an entry to the log.
        for (segments, left, expected) in [(3, 2, true), (2, 2, false), (2, 2, false), (3, 3, true), (3, 3, false)] {
            alone.machine.step(alone.now, Event::Propose { token: 5, command: command(&[&REMOVE]) });
            assert_eq!(alone.settle().0, []);
            alone.now = alone.now + LOW_DISK_PAUSE;
            alone.segments(DiskLevel::Low, segments);
            assert_eq!(alone.settle().2, expected, "{segments} segments");
            if expected {
                let report = alone.machine.report(alone.now);
                let position = Position { term: report.term, index: report.applied };
                let mark = SnapshotMark { position, configuration: alone.machine.configuration(), bytes: 10 };
                alone.machine.step(alone.now, Event::SnapshotCreated { mark });
                alone.settle();
                alone.segments(DiskLevel::Low, left);
                alone.settle();
            }
        }
    }

    #[test]
    fn while_the_log_grows_fast_a_snapshot_waits_until_it_would_halve_that() {
        let check = |state_bytes, after_ms, expected| {
            let mut alone = SoleVoter::new();
            for token in 0..256 {
                alone.propose(token, 4 << 10);
            }
            alone.machine.replicated.settings.snapshot_bytes = 64 << 10;
            let report = alone.machine.report(alone.now);
            let position = Position { term: report.term, index: report.applied };
            alone.now = alone.now + Duration::from_millis(after_ms);
            alone.machine.step(alone.now, Event::Applied(Applied { position, state_bytes, ..Applied::default() }));
            assert_eq!(alone.settle().2, expected, "{state_bytes} bytes of objects, after {after_ms} ms");
        };
        check(1 << 20, 0, false);
        check(1 << 20, 900, false);
        check(1 << 20, 1100, true);
        check(400 << 10, 0, true);
    }

    #[test]
    fn a_low_disk_asks_for_a_snapshot_when_that_would_free_a_segment() {
        let mut alone = SoleVoter::new();
        alone.propose(1, 10);
        for (level, segments, expected) in [
            (DiskLevel::Ok, 3, false),
            (DiskLevel::Low, 1, false),
            (DiskLevel::Low, 2, true),
            // A snapshot is already in progress.
            (DiskLevel::Full, 2, false),
        ] {
            alone.segments(level, segments);
            assert_eq!(alone.settle().2, expected, "{level:?} {segments}");
        }
        // A failed snapshot is retried after a backoff.
        alone.machine.step(alone.now, Event::SnapshotFailed);
        assert!(!alone.settle().2);
        alone.now = alone.now + SNAPSHOT_BACKOFF.max(LOW_DISK_PAUSE);
        assert!(alone.settle().2);
        // No snapshot is taken if nothing was applied since the last one.
        let report = alone.machine.report(alone.now);
        let position = Position { term: report.term, index: report.applied };
        let mark = SnapshotMark { position, configuration: alone.machine.configuration(), bytes: 10 };
        alone.machine.step(alone.now, Event::SnapshotCreated { mark });
        alone.now = alone.now + LOW_DISK_PAUSE;
        assert!(!alone.settle().2);
    }

    #[test]
    fn a_snapshot_that_came_before_the_end_of_the_log_was_applied_is_followed_by_one_more() {
        let mut alone = SoleVoter::new();
        alone.propose(1, 10);
        for expected in [true, false] {
            let report = alone.machine.report(alone.now);
            let position = Position { term: report.term, index: report.applied };
            alone.machine.step(alone.now, Event::Propose { token: 5, command: command(&[&REMOVE]) });
            alone.segments(DiskLevel::Low, 2);
            assert_eq!(alone.settle().2, expected);
            let mark = SnapshotMark { position, configuration: alone.machine.configuration(), bytes: 10 };
            alone.machine.step(alone.now, Event::SnapshotCreated { mark });
            assert_eq!(alone.settle().2, expected);
        }
    }

    #[test]
    fn the_log_kept_for_followers_that_lag_goes_when_the_disk_is_low() {
        let mut alone = SoleVoter::new();
        for token in 1..6 {
            alone.propose(token, 400_000);
        }
        let report = alone.machine.report(alone.now);
        let position = Position { term: report.term, index: report.applied };
        let configuration = alone.machine.configuration();
        // Report a new snapshot. A follower would keep the entries before it, not knowing whether other members need
        // them.
        let mark = SnapshotMark { position, configuration, bytes: 10 };
        alone.machine.step(alone.now, Event::SnapshotCreated { mark });
        alone.settle();
        alone.disk(DiskLevel::Low);
        alone.settle();
        assert_eq!(alone.machine.report(alone.now).first, position.index.next());
    }

    #[test]
    fn entries_are_dropped_only_on_a_full_disk_and_nothing_else_is() {
        let mut alone = SoleVoter::new();
        let mut append = Message::default();
        append.msg_type = MessageType::MsgAppend;
        let empty = append.clone();
        let mut entry = Entry::default();
        append.entries = vec![entry.clone()].into();
        let first_of_term = append.clone();
        entry.data = vec![1].into();
        append.entries = vec![entry].into();
        for (level, dropped) in [(DiskLevel::Ok, false), (DiskLevel::Low, false), (DiskLevel::Full, true)] {
            alone.disk(level);
            assert_eq!(alone.machine.has_no_room_for(&append), dropped);
            assert!(!alone.machine.has_no_room_for(&empty) && !alone.machine.has_no_room_for(&first_of_term));
        }
    }
}
