//! What the release 117a0db added. Written by `scripts/record-api`; never edit it.

use super::*;

fn root() {
    { fn f(it: Options) { if let Options { executors, generic_resources, publish_ips, .. } = it { let _: Vec<std::sync::Arc<dyn executor::Executor>> = executors; let _: Vec<types::object::GenericResource> = generic_resources; let _: Vec<std::net::IpAddr> = publish_ips; } } }
}

fn agent() {
    { fn f(it: agent::RemoteSwarm) { let _: agent::Outside = it; } }
    { fn f(it: agent::SharedIdentity) { let _: agent::Own = it; } }
}

fn agent_outside() {
    { fn f(it: agent::outside::RemoteSwarm) { let _: agent::Outside = it; } }
}

fn agent_own() {
    { fn f(it: agent::own::SharedIdentity) { let _: agent::Own = it; } }
}

fn agent_run() {
    { fn f<S>(it: agent::run::Agent<S>) { if let agent::run::Agent { own, swarm, keep, follow, description, advertise } = it { let _: agent::Own = own; let _: S = swarm; let _: Box<dyn agent::run::IdentityStore> = keep; let _: Box<dyn agent::run::Follow> = follow; let _: types::object::NodeDescription = description; let _: String = advertise; } } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Follow for Own { fn holds(self: &mut Self, b: &pki::Identity) { loop {} } fn told(self: &mut Self, b: &pki::Identity, c: &types::api::SessionItem) { loop {} } fn removed(self: &mut Self, b: &types::Status) { loop {} } fn description(self: &mut Self) -> Option<types::object::NodeDescription> { loop {} } fn described(self: &mut Self, b: &types::object::NodeDescription) { loop {} } } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::IdentityStore for Own { fn renew(self: &Self, b: &pki::NodeIdentity) -> Result<(), String> { loop {} } fn trust(self: &Self, b: &str) -> Result<(), String> { loop {} } } }
    { fn f(it: impl agent::run::IdentityStore) -> impl Sized + Send { it } }
    { fn f(it: &dyn agent::run::IdentityStore) {} }
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Observer for Own { fn told(self: &mut Self, b: &pki::Identity, c: &types::api::SessionItem) { loop {} } fn removed(self: &mut Self, b: &types::Status) { loop {} } } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Observer for Own { fn holds(self: &mut Self, b: &pki::Identity) { loop {} } fn told(self: &mut Self, b: &pki::Identity, c: &types::api::SessionItem) { loop {} } fn removed(self: &mut Self, b: &types::Status) { loop {} } fn description(self: &mut Self) -> Option<types::object::NodeDescription> { loop {} } fn described(self: &mut Self, b: &types::object::NodeDescription) { loop {} } } }
    { fn f(it: impl agent::run::Observer) -> impl Sized + Send { it } }
    { fn f(it: &dyn agent::run::Observer) {} }
    { fn f(it: agent::run::SwarmEvent) { let _: agent::run::News = it; } }
}

fn ca() {
    { fn f(it: ca::GarbageCollector) { match it { ca::GarbageCollector { .. } => {} } } }
    { fn f(a: Box<dyn sys::entropy::Entropy + Send>, b: ca::Skew) -> ca::GarbageCollector { <ca::GarbageCollector>::new(a, b) } }
    { fn f(it: ca::GarbageCollector) -> impl Debug + Send + Unpin + term::LeaderLoop { it } }
    { fn f(it: ca::IssueKind) { if let ca::IssueKind::Newcomer(f0) = it { let _: types::Role = f0; } } }
    { fn f(it: ca::IssueKind) { if let ca::IssueKind::Renewal(f0) = it { let _: types::NodeId = f0; } } }
    { fn f(it: ca::IssueKind) { match it { ca::IssueKind::Newcomer { .. } | ca::IssueKind::Renewal { .. } => {} } } }
    { fn f(it: ca::IssueKind) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: ca::Janitor) { let _: ca::GarbageCollector = it; } }
    { fn f<'a>(it: ca::Permit<'a>) { let _: &'a mut dyn FnMut(ca::IssueKind) -> Result<(), types::Status> = it; } }
    { fn f(it: ca::RateLimiter) { let _: ca::Gate = it; } }
    { fn f(it: ca::Wish) { let _: ca::IssueKind = it; } }
}

fn ca_rotation() {
    { fn f(it: ca::rotation::Rotation) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + term::LeaderLoop { it } }
}

fn cli_fuzz() {
    { use skep::cli::fuzz::image; }
    { fn f(a: &[u8]) -> Option<Vec<u8>> { cli::fuzz::stream_message(a) } }
}

fn cli_fuzz_image() {
    { fn f(a: &[u8], b: usize) -> Vec<(String, Vec<u8>)> { cli::fuzz::image::archive(a, b) } }
    { fn f(a: &[u8]) { cli::fuzz::image::document(a) } }
    { fn f(a: &[u8]) { cli::fuzz::image::saved(a) } }
    { fn f(a: &str) { cli::fuzz::image::text(a) } }
}

fn dispatcher_presence() {
    { fn f(it: dispatcher::presence::Presence) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + term::LeaderLoop { it } }
    { fn f(it: dispatcher::presence::SessionTable) { let _: dispatcher::presence::Attendance = it; } }
}

fn docker() {
    { fn f(it: docker::DockerExecutor) -> impl Debug + Send + Sync + Unpin + executor::Executor { it } }
}

fn executor() {
    { struct Own(Box<dyn Debug + Send + Sync>, fn()); impl executor::Executor for Own { fn name(self: &Self) -> &str { loop {} } fn attach(self: &Self, b: &executor::NodeInfo, c: executor::Reporter) -> std::io::Result<()> { loop {} } fn start(self: &Self, b: executor::Launch) { loop {} } fn stop(self: &Self, b: types::ObjectId) { loop {} } fn remove(self: &Self, b: types::ObjectId) { loop {} } fn logs(self: &Self, b: types::ObjectId, c: types::workload::LogPosition, d: usize) -> std::io::Result<types::workload::LogPage> { loop {} } fn publish(self: &Self, b: &[types::workload::Route]) { loop {} } fn networks(self: &Self, b: &[types::workload::network::Overlay]) { loop {} } fn peers(self: &Self, b: Option<&[String]>) { loop {} } fn attachments(self: &Self) -> Vec<types::ObjectId> { loop {} } fn pull(self: &Self, b: &types::object::Task, c: &dyn Fn(String) -> bool) -> Result<(), String> { loop {} }  fn detach(self: &Self, b: executor::Detach) { loop {} } } }
}

fn net_handler() {
    { struct Own<Completion>(Box<dyn Debug + Send>, fn(Completion)); impl<Completion: Send + 'static> net::handler::Handler for Own<Completion> { type Completion = Completion; fn hello(self: &mut Self) -> types::api::Hello { loop {} } fn greeted(self: &mut Self, b: &types::Caller, c: &types::api::Hello, d: bool) -> Result<(), types::Status> { loop {} } fn same_history(self: &Self, b: &types::api::Hello) -> Result<(), types::Status> { loop {} } fn worker_connected(self: &mut Self, b: types::NodeId) { loop {} } fn turned_away(self: &mut Self, b: Option<types::NodeId>, c: &types::Status, d: &mut net::handler::Outbox) { loop {} } fn request(self: &mut Self, b: sys::time::Instant, c: net::handler::Incoming, d: &mut net::handler::Outbox) { loop {} } fn cancelled(self: &mut Self, b: net::handler::StreamId, c: &mut net::handler::Outbox) { loop {} } fn credit(self: &mut Self, b: net::handler::StreamId, c: u32, d: &mut net::handler::Outbox) { loop {} } fn replied(self: &mut Self, b: sys::time::Instant, c: u64, d: net::handler::Reply, e: &mut net::handler::Outbox) { loop {} } fn raft(self: &mut Self, b: types::NodeId, c: ::bytes::Bytes, d: &mut net::handler::Outbox) { loop {} } fn raft_dropped(self: &mut Self, b: types::NodeId) { loop {} } fn connected(self: &mut Self, b: types::NodeId, c: &mut net::handler::Outbox) { loop {} } fn reconnected(self: &mut Self, b: types::NodeId) { loop {} } fn disconnected(self: &mut Self, b: types::NodeId, c: bool, d: &mut net::handler::Outbox) { loop {} } fn measured(self: &mut Self, b: types::NodeId, c: u64, d: i64, e: codec::request::Ping) { loop {} } fn ping(self: &mut Self) -> codec::request::Ping { loop {} } fn completed(self: &mut Self, b: sys::time::Instant, c: Vec<Self::Completion>, d: &mut net::handler::Outbox) { loop {} } fn turn_ended(self: &mut Self, b: sys::time::Instant, c: &mut net::handler::Outbox) { loop {} } fn turn_written(self: &mut Self) { loop {} } fn next_deadline(self: &Self) -> Option<sys::time::Instant> { loop {} } fn http(self: &mut Self, b: &str) -> (u16, &'static str, String) { loop {} } fn standing(self: &Self, b: types::NodeId) -> types::Standing { loop {} } fn demotion(self: &Self, b: types::NodeId, c: net::handler::ManagerClaim) -> net::handler::Demotion { loop {} } fn admits_expired(self: &Self, b: types::NodeId) -> bool { loop {} } } }
    { fn f(it: net::handler::ManagerClaim) { if let net::handler::ManagerClaim { certificate_ends_ms, raft_id } = it { let _: u64 = certificate_ends_ms; let _: Option<types::RaftId> = raft_id; } } }
    { fn f(it: net::handler::ManagerClaim) -> impl Clone + Copy + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::handler::Shown) { let _: net::handler::ManagerClaim = it; } }
}

fn net_requests() {
    { fn f<S>(it: net::requests::Requests<S>) where S: net::requests::Responder { match it { net::requests::Requests { .. } => {} } } }
    { fn f<S>(a: types::NodeId, b: S, c: net::requests::Limits) -> net::requests::Requests<S> where S: net::requests::Responder { <net::requests::Requests<S>>::new(a, b, c) } }
    { const fn f<'s, S>(a: &'s mut net::requests::Requests<S>) -> &'s mut S where S: net::requests::Responder { <net::requests::Requests<S>>::service_mut(a) } }
    { const fn f<'s, S>(a: &'s net::requests::Requests<S>) -> &'s S where S: net::requests::Responder { <net::requests::Requests<S>>::service(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> net::requests::Load where S: net::requests::Responder { <net::requests::Requests<S>>::load(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> usize where S: net::requests::Responder { <net::requests::Requests<S>>::len(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> bool where S: net::requests::Responder { <net::requests::Requests<S>>::wants_news(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> bool where S: net::requests::Responder { <net::requests::Requests<S>>::is_empty(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> Option<sys::time::Instant> where S: net::requests::Responder { <net::requests::Requests<S>>::next_deadline(a) } }
    { fn f<S>(a: &mut net::requests::Requests<S>, b: sys::time::Instant, c: net::requests::Event, d: &mut Vec<net::requests::Effect>) where S: net::requests::Responder { <net::requests::Requests<S>>::step(a, b, c, d) } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl Send where S: net::requests::Responder { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl Sync where S: Sync, S::Stream: Sync, S: net::requests::Responder { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl Unpin where S: Unpin, S: net::requests::Responder { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl UnwindSafe where S: UnwindSafe, S::Stream: RefUnwindSafe, S: net::requests::Responder { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl RefUnwindSafe where S: RefUnwindSafe, S::Stream: RefUnwindSafe, S: net::requests::Responder { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl Debug where S: Debug + net::requests::Responder, S::Stream: Debug { it } }
    { struct Own<Stream, News>(Box<dyn Debug + Send>, fn(Stream, News)); impl<Stream: Send, News: Sized> net::requests::Responder for Own<Stream, News> { type Stream = Stream; type News = News; fn decide(self: &mut Self, b: &net::handler::Incoming, c: u32, d: bool) -> net::requests::Step<Self::Stream> { loop {} } fn ended(self: &mut Self, b: &net::handler::Incoming, c: u32, d: Option<types::ObjectId>, e: &types::Outcome) -> net::requests::Step<Self::Stream> { loop {} } fn pull(self: &mut Self, b: sys::time::Instant, c: &mut Self::Stream, d: usize) -> net::requests::Pull { loop {} } fn news(self: &mut Self, b: bool) -> Option<Self::News> { loop {} } fn has_news(self: &Self, b: &Self::News, c: &mut Self::Stream) -> bool { loop {} } fn can_wait(self: &Self, b: &Self::Stream) -> bool { loop {} } fn holds(self: &Self, b: &Self::Stream) -> bool { loop {} } } }
    { struct Own<Stream, News>(Box<dyn Debug + Send>, fn(Stream, News)); impl<Stream: Send, News: Sized> net::requests::Responder for Own<Stream, News> { type Stream = Stream; type News = News; fn decide(self: &mut Self, b: &net::handler::Incoming, c: u32, d: bool) -> net::requests::Step<Self::Stream> { loop {} } fn takes_long(self: &Self, b: &net::handler::Incoming, c: bool) -> bool { loop {} } fn ended(self: &mut Self, b: &net::handler::Incoming, c: u32, d: Option<types::ObjectId>, e: &types::Outcome) -> net::requests::Step<Self::Stream> { loop {} } fn pull(self: &mut Self, b: sys::time::Instant, c: &mut Self::Stream, d: usize) -> net::requests::Pull { loop {} } fn news(self: &mut Self, b: bool) -> Option<Self::News> { loop {} } fn has_news(self: &Self, b: &Self::News, c: &mut Self::Stream) -> bool { loop {} } fn can_wait(self: &Self, b: &Self::Stream) -> bool { loop {} } fn holds(self: &Self, b: &Self::Stream) -> bool { loop {} } fn is_word_of_every_leader(self: &Self, b: &types::Status) -> bool { loop {} } } }
    { fn f(it: impl net::requests::Responder) -> impl Sized + Send { it } }
    { fn f(it: &dyn net::requests::Responder<Stream = (), News = ()>) {} }
}

fn node_fuzz() {
    { fn f(a: &node::fuzz::DataDir) -> Result<(), StartError> { <node::fuzz::DataDir>::mark_new(a) } }
}

fn node_greeting() {
    { fn f(a: &store::State, b: types::NodeId, c: net::handler::ManagerClaim) -> net::handler::Demotion { node::greeting::demotion(a, b, c) } }
}

fn node_rebuild() {
    { fn f(it: node::rebuild::Successor) { let _: node::rebuild::Heir = it; } }
}

fn node_restore() {
    { const _: &str = node::restore::PLACEHOLDER_ADDR; }
}

fn pki_keyfile() {
    { fn f(a: &pki::keyfile::Lock, b: &pki::keyfile::Lock) -> pki::keyfile::LockVerdict { <pki::keyfile::Lock>::judge(a, b) } }
    { fn f(it: pki::keyfile::LockVerdict) { match it { pki::keyfile::LockVerdict::Old | pki::keyfile::LockVerdict::New | pki::keyfile::LockVerdict::Contradiction => {} } } }
    { const _: () = assert!(pki::keyfile::LockVerdict::Old as i64 == 0 && pki::keyfile::LockVerdict::New as i64 == 1 && pki::keyfile::LockVerdict::Contradiction as i64 == 2); }
    { fn f(it: pki::keyfile::LockVerdict) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::keyfile::Word) { let _: pki::keyfile::LockVerdict = it; } }
}

fn raft_journal() {
    { fn f(it: raft::journal::JournalEvent) { let _: raft::journal::Happened = it; } }
}

fn raft_orders() {
    { fn f(it: raft::orders::Orders) { if let raft::orders::Orders { waiting, proposed, transfer, snapshots, addresses } = it { let _: std::collections::VecDeque<raft::orders::QueuedChange> = waiting; let _: Option<raft::orders::Proposed> = proposed; let _: Option<raft::orders::Transfer> = transfer; let _: Vec<raft::Token> = snapshots; let _: Vec<(types::Index, types::Term, raft::Token)> = addresses; } } }
    { fn f(a: &mut raft::orders::Orders, b: raft::orders::QueuedChange) -> bool { <raft::orders::Orders>::want(a, b) } }
    { fn f(it: raft::orders::QueuedChange) { if let raft::orders::QueuedChange { token, node_id, kind, force } = it { let _: Option<raft::Token> = token; let _: types::NodeId = node_id; let _: raft::orders::QueuedChangeKind = kind; let _: bool = force; } } }
    { fn f(it: raft::orders::QueuedChange) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::orders::QueuedChangeKind) { if let raft::orders::QueuedChangeKind::Join(f0) = it { let _: String = f0; } } }
    { fn f(it: raft::orders::QueuedChangeKind) { if let raft::orders::QueuedChangeKind::Promote(f0) = it { let _: types::RaftId = f0; } } }
    { fn f(it: raft::orders::QueuedChangeKind) { match it { raft::orders::QueuedChangeKind::Join { .. } | raft::orders::QueuedChangeKind::Promote { .. } | raft::orders::QueuedChangeKind::Remove | raft::orders::QueuedChangeKind::Leave => {} } } }
    { fn f(it: raft::orders::QueuedChangeKind) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::orders::Wanted) { let _: raft::orders::QueuedChange = it; } }
    { fn f(it: raft::orders::WantedKind) { let _: raft::orders::QueuedChangeKind = it; } }
}

fn roles() {
    { fn f(it: roles::Roles) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + term::LeaderLoop { it } }
}

fn shim() {
    { fn f(it: shim::ProcessExecutor) -> impl Debug + Send + Sync + Unpin + executor::Executor { it } }
}

fn store() {
    { fn f(it: store::RecentChanges) { let _: store::News = it; } }
}

fn store_scrub() {
    { fn f(it: store::scrub::Corruption) { if let store::scrub::Corruption::Object { kind, id } = it { let _: types::Kind = kind; let _: types::ObjectId = id; } } }
    { fn f(it: store::scrub::Corruption) { if let store::scrub::Corruption::Place { kind, key, found } = it { let _: types::Kind = kind; let _: types::ObjectId = key; let _: types::ObjectId = found; } } }
    { fn f(it: store::scrub::Corruption) { if let store::scrub::Corruption::Changes { expected, found } = it { let _: u128 = expected; let _: u128 = found; } } }
    { fn f(it: store::scrub::Corruption) { if let store::scrub::Corruption::Sum { expected, found } = it { let _: u128 = expected; let _: u128 = found; } } }
    { fn f(it: store::scrub::Corruption) { match it { store::scrub::Corruption::Object { .. } | store::scrub::Corruption::Place { .. } | store::scrub::Corruption::Changes { .. } | store::scrub::Corruption::Sum { .. } => {} } } }
    { fn f(it: store::scrub::Corruption) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: store::scrub::Rot) { let _: store::scrub::Corruption = it; } }
    { fn f(a: &mut store::scrub::Scrubber, b: &store::State, c: u64) -> Result<store::scrub::Progress, store::scrub::Corruption> { <store::scrub::Scrubber>::step(a, b, c) } }
    { fn f(a: std::sync::Arc<store::Store>, b: store::scrub::Pace, c: &sys::metrics::Metrics, d: impl FnOnce(store::scrub::Corruption) + Send + 'static) -> std::io::Result<(store::scrub::Scrub, sys::thread::Thread)> { store::scrub::spawn(a, b, c, d) } }
}

fn store_watch() {
    { fn f(it: store::watch::RecentChanges) { let _: store::News = it; } }
}

fn sys_queue() {
    { fn f(it: sys::queue::Notifier) { let _: sys::queue::Bell = it; } }
}

fn term() {
    { fn f(it: term::Changes) { if let term::Changes { everything, kinds } = it { let _: bool = everything; let _: std::collections::BTreeSet<types::Kind> = kinds; } } }
    { fn f(it: term::Changes) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl term::LeaderLoop for Own { fn name(self: &Self) -> &'static str { loop {} } fn step(self: &mut Self, b: u64, c: term::Event<'_>) -> Vec<term::Effect> { loop {} } fn next_deadline(self: &Self) -> Option<u64> { loop {} } } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl term::LeaderLoop for Own { fn name(self: &Self) -> &'static str { loop {} } fn concerns(self: &Self, b: types::Kind) -> bool { loop {} } fn step(self: &mut Self, b: u64, c: term::Event<'_>) -> Vec<term::Effect> { loop {} } fn clock_stepped(self: &mut Self, b: i64) { loop {} } fn notices(self: &Self, b: &store::State) -> Vec<String> { loop {} } fn next_deadline(self: &Self) -> Option<u64> { loop {} } } }
    { fn f(it: impl term::LeaderLoop) -> impl Sized + Send { it } }
    { fn f(it: &dyn term::LeaderLoop) {} }
    { fn f(it: ca::GarbageCollector) -> impl term::LeaderLoop { it } }
    { fn f(it: ca::rotation::Rotation) -> impl term::LeaderLoop { it } }
    { fn f(it: dispatcher::presence::Presence) -> impl term::LeaderLoop { it } }
    { fn f(it: roles::Roles) -> impl term::LeaderLoop { it } }
    { fn f(a: types::Term, b: u64, c: u128, d: Vec<Box<dyn term::LeaderLoop>>) -> term::Machine { <term::Machine>::new(a, b, c, d) } }
    { fn f(a: &mut term::Machine, b: term::View<'_>, c: &term::Changes) -> Vec<term::Request> { <term::Machine>::look(a, b, c) } }
    { fn f(it: term::News) { let _: term::Changes = it; } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl term::Service for Own { fn name(self: &Self) -> &'static str { loop {} } fn concerns(self: &Self, b: types::Kind) -> bool { loop {} } fn step(self: &mut Self, b: u64, c: term::Event<'_>) -> Vec<term::Effect> { loop {} } fn clock_stepped(self: &mut Self, b: i64) { loop {} } fn notices(self: &Self, b: &store::State) -> Vec<String> { loop {} } fn next_deadline(self: &Self) -> Option<u64> { loop {} } } }
}

fn types_workload() {
    { fn f(it: types::workload::LogLine) { if let types::workload::LogLine { time_ns, stream, text, is_partial, .. } = it { let _: u64 = time_ns; let _: types::workload::LogStream = stream; let _: Vec<u8> = text; let _: bool = is_partial; } } }
}

fn wal() {
    { fn f(a: &wal::Wal) -> wal::run::Progress { <wal::Wal>::pulse(a) } }
}

fn wal_run() {
    { fn f(it: wal::run::Progress) { match it { wal::run::Progress { .. } => {} } } }
    { fn f(a: &wal::run::Progress) -> Option<sys::time::Instant> { <wal::run::Progress>::oldest_unsynced(a) } }
    { fn f(a: &wal::run::Progress) -> u64 { <wal::run::Progress>::progress(a) } }
    { fn f(a: &wal::run::Progress) { <wal::run::Progress>::give_up(a) } }
    { fn f(it: wal::run::Progress) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::run::Pulse) { let _: wal::run::Progress = it; } }
}
