//! What the release 1acec49 added. Written by `scripts/record-api`; never edit it.

use super::*;

fn root() {
    { fn f(it: Config) { if let Config { data_dir, listen, advertise, join, token, peers, existing, socket, socket_group, http, profile, name, unlock_key } = it { let _: std::path::PathBuf = data_dir; let _: String = listen; let _: Option<String> = advertise; let _: Option<String> = join; let _: Option<types::object::Sensitive> = token; let _: Vec<String> = peers; let _: bool = existing; let _: Option<std::path::PathBuf> = socket; let _: Option<String> = socket_group; let _: Option<String> = http; let _: types::object::Profile = profile; let _: Option<String> = name; let _: Option<pki::UnlockKey> = unlock_key; } } }
    { fn f(a: impl Into<std::path::PathBuf>) -> Config { <Config>::local(a) } }
    { fn f(it: Config) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Node) { match it { Node { .. } => {} } } }
    { fn f(a: Config) -> Result<Node, StartError> { <Node>::start(a) } }
    { fn f(a: Config, b: &mut dyn FnMut(&str)) -> Result<Node, StartError> { <Node>::start_unlocked_by_others(a, b) } }
    { fn f(a: &Node) -> types::NodeId { <Node>::node_id(a) } }
    { fn f(a: &Node) -> types::RaftId { <Node>::raft_id(a) } }
    { fn f(a: &Node) -> std::net::SocketAddr { <Node>::listen_addr(a) } }
    { fn f(a: &Node) -> bool { <Node>::is_worker(a) } }
    { fn f(a: &Node) -> Option<std::net::SocketAddr> { <Node>::http_addr(a) } }
    { fn f<'s>(a: &'s Node) -> &'s std::path::Path { <Node>::socket(a) } }
    { fn f<'s>(a: &'s Node) -> &'s sys::metrics::Metrics { <Node>::metrics(a) } }
    { fn f<'s>(a: &'s Node) -> &'s std::path::Path { <Node>::data_dir(a) } }
    { fn f(a: &Node) -> Result<client::Client, client::ClientError> { <Node>::client(a) } }
    { fn f(a: &Node) -> node::Stopped { <Node>::wait(a) } }
    { fn f(a: &Node, b: std::time::Duration) { <Node>::stop(a, b) } }
    { fn f(a: &Node) -> bool { <Node>::progress(a) } }
    { fn f(a: &Node, b: &str) { <Node>::rot(a, b) } }
    { fn f(a: &Node) { <Node>::scrub(a) } }
    { fn f(a: &Node, b: types::Change) { <Node>::diverge(a, b) } }
    { fn f(it: Node) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + cli::Daemon { it } }
    { fn f(it: StartError) { if let StartError { failure, what, why, hint } = it { let _: node::StartFailure = failure; let _: String = what; let _: String = why; let _: String = hint; } } }
    { fn f(it: StartError) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: cli::Failure) -> impl From<StartError> { it } }
    { use skep::agent; }
    { use skep::apply; }
    { use skep::backup; }
    { use skep::ca; }
    { use skep::cli; }
    { use skep::client; }
    { use skep::codec; }
    { use skep::control; }
    { use skep::dispatcher; }
    { use skep::net; }
    { use skep::node; }
    { use skep::pki; }
    { use skep::raft; }
    { use skep::roles; }
    { use skep::store; }
    { use skep::sys; }
    { use skep::term; }
    { use skep::types; }
    { use skep::wal; }
}

fn agent() {
    { fn f(it: agent::Link) { match it { agent::Link { .. } => {} } } }
    { fn f(a: &agent::Link) -> agent::outside::LinkState { <agent::Link>::state(a) } }
    { fn f(it: agent::Link) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: agent::Outside) { match it { agent::Outside { .. } => {} } } }
    { fn f(a: agent::outside::Parts) -> agent::Outside { <agent::Outside>::new(a) } }
    { fn f(it: agent::Outside) -> impl Debug + Send + Unpin + agent::run::Swarm { it } }
    { fn f(it: agent::Own) { match it { agent::Own { .. } => {} } } }
    { fn f(a: pki::NodeIdentity, b: String) -> agent::Own { <agent::Own>::new(a, b) } }
    { fn f(a: &agent::Own) -> pki::Identity { <agent::Own>::identity(a) } }
    { fn f(a: &agent::Own) -> pki::NodeIdentity { <agent::Own>::node(a) } }
    { fn f(a: &agent::Own) -> String { <agent::Own>::roots(a) } }
    { fn f(a: &agent::Own) -> u64 { <agent::Own>::roots_end_ms(a) } }
    { fn f(a: &agent::Own) -> String { <agent::Own>::issuer(a) } }
    { fn f(a: &agent::Own) -> Result<net::Credentials, pki::PkiError> { <agent::Own>::credentials(a) } }
    { fn f(a: &agent::Own, b: &str, c: u64, d: impl FnOnce() -> types::api::Hello) -> Result<client::TlsTarget, pki::PkiError> { <agent::Own>::target(a, b, c, d) } }
    { fn f(a: &agent::Own, b: pki::NodeIdentity) -> Result<(), pki::PkiError> { <agent::Own>::renew(a, b) } }
    { fn f(a: &agent::Own, b: String) -> Result<(), pki::PkiError> { <agent::Own>::trust(a, b) } }
    { fn f(a: &agent::Own) -> types::api::CertificateReport { <agent::Own>::report(a) } }
    { fn f(it: agent::Own) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { use skep::agent::files; }
    { use skep::agent::machine; }
    { use skep::agent::outside; }
    { use skep::agent::own; }
    { use skep::agent::remotes; }
    { use skep::agent::run; }
}

fn agent_files() {
    { const _: &str = agent::files::CHAIN; }
    { fn f<E>(a: &dyn sys::files::Disk, b: &std::path::Path, c: impl FnOnce(&str) -> Result<bool, E>) -> Result<bool, E> where E: From<std::io::Error> { agent::files::recover::<E>(a, b, c) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path, c: &str, d: impl FnOnce() -> std::io::Result<()>) -> std::io::Result<()> { agent::files::replace(a, b, c, d) } }
}

fn agent_machine() {
    { fn f(it: agent::machine::Effect) { if let agent::machine::Effect::Trust(f0) = it { let _: String = f0; } } }
    { fn f(it: agent::machine::Effect) { match it { agent::machine::Effect::Renew | agent::machine::Effect::Trust { .. } | agent::machine::Effect::Report => {} } } }
    { fn f(it: agent::machine::Effect) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: agent::machine::Event) { if let agent::machine::Event::Told { role, renew, roots } = it { let _: types::Role = role; let _: bool = renew; let _: String = roots; } } }
    { fn f(it: agent::machine::Event) { if let agent::machine::Event::Offered(f0) = it { let _: String = f0; } } }
    { fn f(it: agent::machine::Event) { if let agent::machine::Event::Renewed(f0) = it { let _: agent::machine::Facts = f0; } } }
    { fn f(it: agent::machine::Event) { if let agent::machine::Event::Trusted(f0) = it { let _: String = f0; } } }
    { fn f(it: agent::machine::Event) { match it { agent::machine::Event::Tick | agent::machine::Event::Told { .. } | agent::machine::Event::Offered { .. } | agent::machine::Event::Renewed { .. } | agent::machine::Event::NotRenewed | agent::machine::Event::Refused | agent::machine::Event::Trusted { .. } | agent::machine::Event::NotTrusted | agent::machine::Event::NotWritten | agent::machine::Event::Reported | agent::machine::Event::NotReported | agent::machine::Event::Connected => {} } } }
    { fn f(it: agent::machine::Event) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: agent::machine::Facts) { if let agent::machine::Facts { role, not_before_ms, not_after_ms } = it { let _: types::Role = role; let _: u64 = not_before_ms; let _: u64 = not_after_ms; } } }
    { fn f(it: agent::machine::Facts) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: agent::machine::Machine) { match it { agent::machine::Machine { .. } => {} } } }
    { fn f(a: agent::machine::Facts, b: String, c: u64) -> agent::machine::Machine { <agent::machine::Machine>::new(a, b, c) } }
    { fn f(a: &mut agent::machine::Machine, b: sys::time::Instant, c: u64, d: agent::machine::Event) -> Vec<agent::machine::Effect> { <agent::machine::Machine>::step(a, b, c, d) } }
    { const fn f(a: &agent::machine::Machine) -> u64 { <agent::machine::Machine>::renews_at_ms(a) } }
    { fn f(a: &agent::machine::Machine) -> Option<sys::time::Instant> { <agent::machine::Machine>::next_deadline(a) } }
    { fn f(it: agent::machine::Machine) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn agent_outside() {
    { const _: types::NodeId = agent::outside::LEFT_OUT; }
    { fn f(it: agent::outside::Link) { let _: agent::Link = it; } }
    { fn f(it: agent::outside::LinkState) { if let agent::outside::LinkState { manager, clock_offset_ms, trouble } = it { let _: Option<(types::NodeId, String)> = manager; let _: Option<i64> = clock_offset_ms; let _: String = trouble; } } }
    { fn f(it: agent::outside::LinkState) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: agent::outside::Outside) { let _: agent::Outside = it; } }
    { fn f(it: agent::outside::Parts) { if let agent::outside::Parts { own, description, known, given, hello, lineage, stop, link, remember } = it { let _: agent::Own = own; let _: types::object::NodeDescription = description; let _: Vec<(types::NodeId, String)> = known; let _: Vec<String> = given; let _: types::api::Hello = hello; let _: Option<types::Lineage> = lineage; let _: sys::queue::Receiver<()> = stop; let _: agent::Link = link; let _: agent::outside::Remember = remember; } } }
    { fn f(it: agent::outside::Parts) -> impl Send + Unpin { it } }
    { fn f(it: agent::outside::Remember) { let _: Box<dyn FnMut(&[(types::NodeId, String)], Option<types::Lineage>) + Send> = it; } }
    { const fn f(a: &types::Status) -> bool { agent::outside::is_final(a) } }
    { fn f(a: types::api::Answer) -> Result<String, types::Status> { agent::outside::roots_in(a) } }
}

fn agent_own() {
    { fn f(it: agent::own::Own) { let _: agent::Own = it; } }
}

fn agent_remotes() {
    { fn f(it: agent::remotes::Remotes) { match it { agent::remotes::Remotes { .. } => {} } } }
    { fn f(a: impl std::iter::IntoIterator<Item = String>, b: Vec<String>, c: u64) -> agent::remotes::Remotes { <agent::remotes::Remotes>::new(a, b, c) } }
    { fn f(a: &mut agent::remotes::Remotes, b: impl std::iter::IntoIterator<Item = String>) { <agent::remotes::Remotes>::replace(a, b) } }
    { fn f(a: &mut agent::remotes::Remotes) -> Option<String> { <agent::remotes::Remotes>::choose(a) } }
    { fn f(a: &mut agent::remotes::Remotes, b: &str) { <agent::remotes::Remotes>::served(a, b) } }
    { fn f(a: &mut agent::remotes::Remotes, b: &str) { <agent::remotes::Remotes>::failed(a, b) } }
    { fn f(a: &mut agent::remotes::Remotes, b: &str) -> bool { <agent::remotes::Remotes>::disowned_by(a, b) } }
    { const fn f(a: &agent::remotes::Remotes) -> bool { <agent::remotes::Remotes>::is_disowned(a) } }
    { fn f(a: &mut agent::remotes::Remotes, b: &str) -> bool { <agent::remotes::Remotes>::is_last_resort(a, b) } }
    { fn f(a: &agent::remotes::Remotes) -> usize { <agent::remotes::Remotes>::len(a) } }
    { fn f(a: &agent::remotes::Remotes) -> bool { <agent::remotes::Remotes>::is_empty(a) } }
    { fn f(it: agent::remotes::Remotes) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn agent_run() {
    { fn f<S>(it: agent::run::Agent<S>) { if let agent::run::Agent { own, swarm, keep, follow, description, advertise } = it { let _: agent::Own = own; let _: S = swarm; let _: Box<dyn agent::run::Keep> = keep; let _: Box<dyn agent::run::Follow> = follow; let _: types::object::NodeDescription = description; let _: String = advertise; } } }
    { fn f<S>(it: agent::run::Agent<S>) -> impl Send where S: Send { it } }
    { fn f<S>(it: agent::run::Agent<S>) -> impl Unpin where S: Unpin { it } }
    { fn f<S>(it: agent::run::Agent<S>) -> impl Debug { it } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Follow for Own { fn told(self: &mut Self, b: &pki::Identity, c: &types::api::SessionItem) { loop {} } fn removed(self: &mut Self, b: &types::Status) { loop {} } } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Follow for Own { fn holds(self: &mut Self, b: &pki::Identity) { loop {} } fn told(self: &mut Self, b: &pki::Identity, c: &types::api::SessionItem) { loop {} } fn removed(self: &mut Self, b: &types::Status) { loop {} } } }
    { fn f(it: impl agent::run::Follow) -> impl Sized + Send { it } }
    { fn f(it: &dyn agent::run::Follow) {} }
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Keep for Own { fn renew(self: &Self, b: &pki::NodeIdentity) -> Result<(), String> { loop {} } fn trust(self: &Self, b: &str) -> Result<(), String> { loop {} } } }
    { fn f(it: impl agent::run::Keep) -> impl Sized + Send { it } }
    { fn f(it: &dyn agent::run::Keep) {} }
    { fn f(it: agent::run::News) { if let agent::run::News::Told(f0) = it { let _: Box<types::api::SessionItem> = f0; } } }
    { fn f(it: agent::run::News) { if let agent::run::News::Roots(f0) = it { let _: String = f0; } } }
    { fn f(it: agent::run::News) { if let agent::run::News::Removed(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: agent::run::News) { match it { agent::run::News::Nothing | agent::run::News::Connected | agent::run::News::Told { .. } | agent::run::News::Roots { .. } | agent::run::News::Refused | agent::run::News::Removed { .. } | agent::run::News::Stop => {} } } }
    { fn f(it: agent::run::News) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Swarm for Own { fn wait(self: &mut Self, b: sys::time::Instant) -> agent::run::News { loop {} } fn revision(self: &mut Self) -> types::Revision { loop {} } fn issue(self: &mut Self, b: &types::api::IssueRequest) -> Result<types::api::Answer, types::Status> { loop {} } fn report(self: &mut Self, b: &types::api::ReportRequest) -> Result<types::api::Answer, types::Status> { loop {} } fn roots(self: &mut Self) -> Result<String, types::Status> { loop {} } fn is_stopping(self: &Self) -> bool { loop {} } } }
    { fn f(it: impl agent::run::Swarm) -> impl Sized + Send { it } }
    { fn f(it: &dyn agent::run::Swarm) {} }
    { fn f(it: agent::Outside) -> impl agent::run::Swarm { it } }
    { fn f<S>(a: agent::run::Agent<S>) -> std::io::Result<sys::thread::Thread> where S: agent::run::Swarm + 'static { agent::run::spawn::<S>(a) } }
}

fn apply() {
    { fn f(it: apply::Applier) { match it { apply::Applier { .. } => {} } } }
    { fn f(a: std::sync::Arc<store::Store>) -> apply::Applier { <apply::Applier>::new(a) } }
    { fn f(a: &mut apply::Applier) -> Vec<types::NodeId> { <apply::Applier>::take_departed(a) } }
    { fn f<'s>(a: &'s apply::Applier) -> &'s std::sync::Arc<store::Store> { <apply::Applier>::store(a) } }
    { fn f<T>(a: &mut apply::Applier, b: types::Index, c: impl FnOnce(&mut apply::Applier) -> T) -> T { <apply::Applier>::replay::<T>(a, b, c) } }
    { fn f(a: &mut apply::Applier, b: &::raft::eraftpb::Entry) -> Result<apply::Effect, apply::ApplyError> { <apply::Applier>::apply(a, b) } }
    { fn f<'a>(a: &mut apply::Applier, b: impl std::iter::IntoIterator<Item = &'a ::raft::eraftpb::Entry>, c: impl FnMut(&'a ::raft::eraftpb::Entry, apply::Effect)) -> Result<(), apply::ApplyError> { <apply::Applier>::apply_all(a, b, c) } }
    { fn f(a: &apply::Applier) -> apply::Decoder { <apply::Applier>::decoder(a) } }
    { fn f(a: &mut apply::Applier, b: &mut apply::Decoded) { <apply::Applier>::apply_decoded(a, b) } }
    { fn f(it: apply::Applier) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: apply::ApplyError) { if let apply::ApplyError::Undecodable { index, source } = it { let _: types::Index = index; let _: codec::DecodeError = source; } } }
    { fn f(it: apply::ApplyError) { if let apply::ApplyError::NotUnderstood { index, what } = it { let _: types::Index = index; let _: &'static str = what; } } }
    { fn f(it: apply::ApplyError) { match it { apply::ApplyError::Undecodable { .. } | apply::ApplyError::NotUnderstood { .. } => {} } } }
    { fn f(it: apply::ApplyError) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: raft::recover::RecoverError) -> impl From<apply::ApplyError> { it } }
    { fn f(it: apply::Decoded) { match it { apply::Decoded { .. } => {} } } }
    { fn f(it: apply::Decoded) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: apply::Decoder) { match it { apply::Decoder { .. } => {} } } }
    { fn f(a: &mut apply::Decoder, b: &[::raft::eraftpb::Entry], c: &mut apply::Decoded) -> Result<(), apply::ApplyError> { <apply::Decoder>::decode(a, b, c) } }
    { fn f(it: apply::Decoder) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: apply::Effect) { if let apply::Effect::Outcome(f0) = it { let _: types::Outcome = f0; } } }
    { fn f(it: apply::Effect) { if let apply::Effect::Member { change, accepted } = it { let _: types::MemberChange = change; let _: bool = accepted; } } }
    { fn f(it: apply::Effect) { if let apply::Effect::Mark(f0) = it { let _: types::log::StateHash = f0; } } }
    { fn f(it: apply::Effect) { match it { apply::Effect::None | apply::Effect::Outcome { .. } | apply::Effect::Member { .. } | apply::Effect::Address | apply::Effect::Mark { .. } => {} } } }
    { fn f(it: apply::Effect) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: apply::Handle) { match it { apply::Handle { .. } => {} } } }
    { fn f(a: &apply::Handle, b: apply::Request) -> Result<(), sys::queue::Full<apply::Request>> { <apply::Handle>::give(a, b) } }
    { fn f(it: apply::Handle) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: apply::Progress) { if let apply::Progress { applied, members, mark, bytes, configuration_changed, departed, installed } = it { let _: types::Position = applied; let _: Vec<(types::Index, bool)> = members; let _: Option<types::log::StateHash> = mark; let _: u64 = bytes; let _: bool = configuration_changed; let _: Vec<types::NodeId> = departed; let _: bool = installed; } } }
    { fn f(it: apply::Progress) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: apply::Request) { if let apply::Request::Apply(f0) = it { let _: apply::Work = f0; } } }
    { fn f(it: apply::Request) { if let apply::Request::Install { state } = it { let _: Box<store::State> = state; } } }
    { fn f(it: apply::Request) { match it { apply::Request::Apply { .. } | apply::Request::Install { .. } => {} } } }
    { fn f(it: apply::Request) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: apply::Work) { if let apply::Work { entries } = it { let _: Vec<(::raft::eraftpb::Entry, Option<u64>)> = entries; } } }
    { fn f(it: apply::Work) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &[u8]) -> Result<types::log::Command, codec::DecodeError> { apply::decode(a) } }
    { fn f(a: &types::log::Command) -> Vec<u8> { apply::encode(a) } }
    { fn f(a: apply::Applier, b: usize, c: &sys::metrics::Metrics, d: impl FnMut(apply::Progress, Vec<(u64, types::Outcome)>) + Send + 'static) -> std::io::Result<(apply::Handle, sys::thread::Thread)> { apply::spawn(a, b, c, d) } }
}

fn backup() {
    { fn f(it: backup::BackupError) { if let backup::BackupError::Io(f0) = it { let _: std::io::Error = f0; } } }
    { fn f(it: backup::BackupError) { if let backup::BackupError::Newer { version, min_reader, ours } = it { let _: u16 = version; let _: u16 = min_reader; let _: u16 = ours; } } }
    { fn f(it: backup::BackupError) { if let backup::BackupError::Damaged { offset, what } = it { let _: u64 = offset; let _: String = what; } } }
    { fn f(it: backup::BackupError) { if let backup::BackupError::Content(f0) = it { let _: store::SnapshotError = f0; } } }
    { fn f(it: backup::BackupError) { if let backup::BackupError::Mismatch(f0) = it { let _: &'static str = f0; } } }
    { fn f(it: backup::BackupError) { match it { backup::BackupError::Io { .. } | backup::BackupError::NotABackup | backup::BackupError::Newer { .. } | backup::BackupError::Sealed | backup::BackupError::WrongPassphrase | backup::BackupError::NotSealed | backup::BackupError::Damaged { .. } | backup::BackupError::Content { .. } | backup::BackupError::Mismatch { .. } => {} } } }
    { const fn f(a: &backup::BackupError) -> &'static str { <backup::BackupError>::hint(a) } }
    { const fn f(a: &backup::BackupError) -> bool { <backup::BackupError>::is_damage(a) } }
    { const fn f(a: &backup::BackupError) -> bool { <backup::BackupError>::is_refusal(a) } }
    { fn f(it: backup::BackupError) -> impl Debug + From<std::io::Error> + From<store::SnapshotError> + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f<R>(it: backup::Reader<R>) { match it { backup::Reader { .. } => {} } } }
    { fn f<R>(a: R, b: Option<&[u8]>) -> Result<backup::Reader<R>, backup::BackupError> where R: std::io::Read { <backup::Reader<R>>::open(a, b) } }
    { const fn f<'s, R>(a: &'s backup::Reader<R>) -> &'s types::api::BackupInfo where R: std::io::Read { <backup::Reader<R>>::info(a) } }
    { const fn f<R>(a: &backup::Reader<R>) -> bool where R: std::io::Read { <backup::Reader<R>>::is_sealed(a) } }
    { const fn f<R>(a: &backup::Reader<R>) -> u64 where R: std::io::Read { <backup::Reader<R>>::bytes_read(a) } }
    { fn f<R>(a: &mut backup::Reader<R>) -> Result<Option<Vec<u8>>, backup::BackupError> where R: std::io::Read { <backup::Reader<R>>::next_chunk(a) } }
    { fn f<R>(it: backup::Reader<R>) -> impl Send where R: Send { it } }
    { fn f<R>(it: backup::Reader<R>) -> impl Sync where R: Sync { it } }
    { fn f<R>(it: backup::Reader<R>) -> impl Unpin where R: Unpin { it } }
    { fn f<R>(it: backup::Reader<R>) -> impl UnwindSafe where R: UnwindSafe { it } }
    { fn f<R>(it: backup::Reader<R>) -> impl RefUnwindSafe where R: RefUnwindSafe { it } }
    { fn f<R>(it: backup::Reader<R>) -> impl Debug { it } }
    { fn f(it: backup::Summary) { if let backup::Summary { bytes, sha256 } = it { let _: u64 = bytes; let _: [u8; 32] = sha256; } } }
    { fn f(it: backup::Summary) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f<W>(it: backup::Writer<W>) { match it { backup::Writer { .. } => {} } } }
    { fn f<W>(a: W, b: &types::api::BackupInfo, c: Option<&[u8]>, d: &mut dyn sys::entropy::Entropy) -> std::io::Result<backup::Writer<W>> where W: std::io::Write { <backup::Writer<W>>::begin(a, b, c, d) } }
    { fn f<W>(a: &mut backup::Writer<W>, b: &[u8]) -> std::io::Result<()> where W: std::io::Write { <backup::Writer<W>>::write(a, b) } }
    { fn f<W>(a: backup::Writer<W>) -> std::io::Result<(W, backup::Summary)> where W: std::io::Write { <backup::Writer<W>>::finish(a) } }
    { fn f<W>(it: backup::Writer<W>) -> impl Send where W: Send { it } }
    { fn f<W>(it: backup::Writer<W>) -> impl Sync where W: Sync { it } }
    { fn f<W>(it: backup::Writer<W>) -> impl Unpin where W: Unpin { it } }
    { fn f<W>(it: backup::Writer<W>) -> impl UnwindSafe where W: UnwindSafe { it } }
    { fn f<W>(it: backup::Writer<W>) -> impl RefUnwindSafe where W: RefUnwindSafe { it } }
    { fn f<W>(it: backup::Writer<W>) -> impl Debug { it } }
    { fn f<R>(a: &mut backup::Reader<R>) -> Result<store::State, backup::BackupError> where R: std::io::Read { backup::load::<R>(a) } }
}

fn ca() {
    { fn f(it: ca::Clock) { if let ca::Clock { now_ms, signing_ms } = it { let _: u64 = now_ms; let _: u64 = signing_ms; } } }
    { fn f(it: ca::Clock) -> impl Clone + Copy + Debug + From<u64> + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: ca::Decision) { if let ca::Decision::Propose(f0) = it { let _: types::Change = f0; } } }
    { fn f(it: ca::Decision) { if let ca::Decision::Have(f0) = it { let _: types::NodeId = f0; } } }
    { fn f(it: ca::Decision) { match it { ca::Decision::Propose { .. } | ca::Decision::Have { .. } => {} } } }
    { fn f(it: ca::Decision) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: &str = ca::FORGOTTEN; }
    { fn f(it: ca::Founding) { if let ca::Founding { root_ca, node, identity } = it { let _: types::object::RootCa = root_ca; let _: types::object::Node = node; let _: pki::NodeIdentity = identity; } } }
    { fn f(it: ca::Founding) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: ca::Gate) { match it { ca::Gate { .. } => {} } } }
    { fn f(a: &mut ca::Gate, b: &store::State, c: types::Role, d: u64) -> Result<(), types::Status> { <ca::Gate>::admit(a, b, c, d) } }
    { fn f(a: &mut ca::Gate, b: types::NodeId, c: u64) -> Result<(), types::Status> { <ca::Gate>::write(a, b, c) } }
    { fn f(it: ca::Gate) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: ca::Janitor) { match it { ca::Janitor { .. } => {} } } }
    { fn f(a: Box<dyn sys::entropy::Entropy + Send>, b: ca::Skew) -> ca::Janitor { <ca::Janitor>::new(a, b) } }
    { fn f(it: ca::Janitor) -> impl Debug + Send + Unpin + term::Service { it } }
    { const _: std::time::Duration = ca::MIN_VALIDITY; }
    { fn f<'a>(it: ca::Permit<'a>) { let _: &'a mut dyn FnMut(ca::Wish) -> Result<(), types::Status> = it; } }
    { fn f(it: ca::Skew) { let _: std::sync::Arc<std::sync::atomic::AtomicI64> = it; } }
    { fn f(it: ca::Wish) { if let ca::Wish::Newcomer(f0) = it { let _: types::Role = f0; } } }
    { fn f(it: ca::Wish) { if let ca::Wish::Renewal(f0) = it { let _: types::NodeId = f0; } } }
    { fn f(it: ca::Wish) { match it { ca::Wish::Newcomer { .. } | ca::Wish::Renewal { .. } => {} } } }
    { fn f(it: ca::Wish) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: types::ClusterId, b: types::NodeId, c: types::object::NodeDescription, d: std::time::Duration, e: u64, f: &mut dyn sys::entropy::Entropy) -> Result<ca::Founding, pki::PkiError> { ca::found(a, b, c, d, e, f) } }
    { fn f(a: &store::State) -> Result<types::api::Answer, types::Status> { ca::get_root(a) } }
    { fn f(a: &types::Refusal) -> types::Status { ca::in_words(a) } }
    { fn f(a: &types::Status) -> bool { ca::is_forgotten(a) } }
    { fn f(a: &types::Status) -> bool { ca::is_waiting(a) } }
    { fn f(a: &store::State, b: &types::Caller, c: &types::api::IssueRequest, d: impl Into<ca::Clock>, e: &mut dyn sys::entropy::Entropy, f: ca::Permit<'_>) -> Result<ca::Decision, types::Status> { ca::issue(a, b, c, d, e, f) } }
    { fn f(a: &store::State, b: types::NodeId, c: u64) -> bool { ca::may_come_back(a, b, c) } }
    { fn f(a: types::ChangeId) -> types::NodeId { ca::node_of_change(a) } }
    { use skep::ca::rotation; }
    { fn f(a: &store::State, b: types::NodeId) -> Result<types::api::Answer, types::Status> { ca::status(a, b) } }
    { fn f(a: &store::State, b: &types::Caller, c: &types::api::IssueRequest) -> types::NodeId { ca::subject(a, b, c) } }
    { fn f(a: &types::object::Cluster, b: types::NodeId, c: types::object::NodeDescription, d: u64, e: &mut dyn sys::entropy::Entropy) -> Result<(types::object::Node, pki::NodeIdentity), types::Status> { ca::succeed(a, b, c, d, e) } }
    { fn f(a: &types::object::Cluster, b: types::NodeId, c: pki::PrivateKey, d: types::object::NodeDescription, e: u64, f: &mut dyn sys::entropy::Entropy) -> Result<(types::object::Node, pki::NodeIdentity), types::Status> { ca::succeed_with(a, b, c, d, e, f) } }
}

fn ca_rotation() {
    { const _: usize = ca::rotation::BATCH_NODES; }
    { const _: u64 = ca::rotation::BATCH_PAUSE_MS; }
    { fn f(it: ca::rotation::Rotation) { match it { ca::rotation::Rotation { .. } => {} } } }
    { fn f(it: ca::rotation::Rotation) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + term::Service { it } }
}

fn cli() {
    { struct Own(Box<dyn Debug + Send + Sync>, fn()); impl cli::Daemon for Own { fn listen_addr(self: &Self) -> std::net::SocketAddr { loop {} } fn wait(self: &Self) -> cli::Stopped { loop {} } fn stop(self: &Self, b: std::time::Duration) { loop {} } fn progress(self: &Self) -> bool { loop {} } } }
    { fn f(it: impl cli::Daemon) -> impl Sized + Send + Sync { it } }
    { fn f(it: &dyn cli::Daemon) {} }
    { fn f(it: Node) -> impl cli::Daemon { it } }
    { fn f(it: cli::Exit) { match it { cli::Exit::Done | cli::Exit::Internal | cli::Exit::Usage | cli::Exit::Refused | cli::Exit::Unavailable | cli::Exit::Damaged | cli::Exit::Unknown => {} } } }
    { const _: () = assert!(cli::Exit::Done as i64 == 0 && cli::Exit::Internal as i64 == 1 && cli::Exit::Usage as i64 == 2 && cli::Exit::Refused as i64 == 3 && cli::Exit::Unavailable as i64 == 4 && cli::Exit::Damaged as i64 == 5 && cli::Exit::Unknown as i64 == 6); }
    { const fn f(a: types::Code) -> cli::Exit { <cli::Exit>::of(a) } }
    { fn f(it: cli::Exit) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: std::process::ExitCode) -> impl From<cli::Exit> { it } }
    { fn f(it: cli::Failure) { if let cli::Failure { attempted, code, message, hint, exit, change } = it { let _: String = attempted; let _: &'static str = code; let _: String = message; let _: String = hint; let _: cli::Exit = exit; let _: Option<Box<client::WriteId>> = change; } } }
    { fn f(a: impl Into<String>) -> cli::Failure { <cli::Failure>::internal(a) } }
    { fn f(a: impl Into<String>) -> cli::Failure { <cli::Failure>::usage(a) } }
    { fn f(a: types::Code, b: impl Into<String>) -> cli::Failure { <cli::Failure>::refused(a, b) } }
    { fn f(a: impl Into<String>) -> cli::Failure { <cli::Failure>::damaged(a) } }
    { fn f(a: client::ClientError, b: &str) -> cli::Failure { <cli::Failure>::of_order(a, b) } }
    { fn f(a: cli::Failure, b: impl FnOnce() -> String) -> cli::Failure { <cli::Failure>::while_attempting(a, b) } }
    { fn f(a: cli::Failure, b: &str) -> cli::Failure { <cli::Failure>::of_part(a, b) } }
    { fn f(a: cli::Failure, b: impl Into<String>) -> cli::Failure { <cli::Failure>::with_hint(a, b) } }
    { fn f(a: &cli::Failure) -> String { <cli::Failure>::text(a) } }
    { fn f(a: &cli::Failure) -> serde_json::value::Value { <cli::Failure>::json(a) } }
    { fn f(it: cli::Failure) -> impl Clone + Debug + Eq + From<StartError> + From<client::ClientError> + From<types::Status> + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: cli::Options) { if let cli::Options { data_dir, listen, advertise, join, token, peers, existing, socket, socket_group, http, profile, name, unlock_key } = it { let _: std::path::PathBuf = data_dir; let _: String = listen; let _: Option<String> = advertise; let _: Option<String> = join; let _: Option<types::object::Sensitive> = token; let _: Vec<String> = peers; let _: bool = existing; let _: Option<std::path::PathBuf> = socket; let _: Option<String> = socket_group; let _: Option<String> = http; let _: types::object::Profile = profile; let _: Option<String> = name; let _: Option<pki::UnlockKey> = unlock_key; } } }
    { fn f(it: cli::Options) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: cli::Stopped) { if let cli::Stopped { reason, hint, exit } = it { let _: String = reason; let _: String = hint; let _: cli::Exit = exit; } } }
    { fn f(it: cli::Stopped) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { use skep::cli::fuzz; }
    { fn f() -> std::process::ExitCode { cli::main() } }
}

fn cli_fuzz() {
    { fn f(it: cli::fuzz::FilterTerm) { if let cli::fuzz::FilterTerm::Name(f0) = it { let _: String = f0; } } }
    { fn f(it: cli::fuzz::FilterTerm) { if let cli::fuzz::FilterTerm::Id(f0) = it { let _: String = f0; } } }
    { fn f(it: cli::fuzz::FilterTerm) { if let cli::fuzz::FilterTerm::Label(f0, f1) = it { let _: String = f0; let _: Option<String> = f1; } } }
    { fn f(it: cli::fuzz::FilterTerm) { if let cli::fuzz::FilterTerm::Kind(f0) = it { let _: String = f0; } } }
    { fn f(it: cli::fuzz::FilterTerm) { match it { cli::fuzz::FilterTerm::Name { .. } | cli::fuzz::FilterTerm::Id { .. } | cli::fuzz::FilterTerm::Label { .. } | cli::fuzz::FilterTerm::Kind { .. } => {} } } }
    { fn f(it: cli::fuzz::FilterTerm) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &str, b: &str) -> Result<(), cli::Failure> { cli::fuzz::address(a, b) } }
    { fn f(a: &str, b: Option<&str>, c: Option<&str>, d: impl FnOnce() -> Vec<std::net::IpAddr>) -> Result<Option<String>, cli::Failure> { cli::fuzz::advertised(a, b, c, d) } }
    { fn f(a: &[&str]) -> bool { cli::fuzz::command_line(a) } }
    { fn f(a: &str) -> Result<std::time::Duration, String> { cli::fuzz::duration(a) } }
    { fn f(a: &str) -> Result<cli::fuzz::FilterTerm, String> { cli::fuzz::filter(a) } }
    { fn f(a: &[cli::fuzz::FilterTerm]) -> Result<types::api::Filter, cli::Failure> { cli::fuzz::filters(a) } }
    { fn f(a: &str) -> Result<types::Kind, String> { cli::fuzz::kind(a) } }
    { fn f(a: &str) -> Result<(String, String), String> { cli::fuzz::pair(a) } }
    { fn f(a: &str) -> Result<u64, String> { cli::fuzz::payload_size(a) } }
    { fn f(a: &str) -> Result<types::Revision, String> { cli::fuzz::revision(a) } }
    { fn f(a: client::WriteId) -> String { cli::fuzz::show_write_id(a) } }
    { fn f(a: &str) -> Result<u64, String> { cli::fuzz::size(a) } }
    { fn f(a: &str) -> Result<types::object::Sensitive, std::convert::Infallible> { cli::fuzz::token(a) } }
    { fn f(a: &str) -> Result<client::WriteId, String> { cli::fuzz::write_id(a) } }
}

fn client() {
    { fn f(it: client::Backup) { match it { client::Backup { .. } => {} } } }
    { const fn f<'s>(a: &'s client::Backup) -> &'s types::api::BackupInfo { <client::Backup>::info(a) } }
    { fn f(a: &mut client::Backup) -> Result<Option<Vec<u8>>, client::ClientError> { <client::Backup>::next_part(a) } }
    { fn f(it: client::Backup) -> impl Debug + Send + Unpin { it } }
    { fn f(it: client::Client) { match it { client::Client { .. } => {} } } }
    { fn f(a: &std::path::Path, b: std::time::Duration) -> Result<client::Client, client::ClientError> { <client::Client>::local(a, b) } }
    { fn f(a: client::TlsTarget, b: std::time::Duration) -> Result<client::Client, client::ClientError> { <client::Client>::tls(a, b) } }
    { const fn f<'s>(a: &'s client::Client) -> &'s types::api::Hello { <client::Client>::hello(a) } }
    { fn f<B>(a: &mut client::Client, b: types::api::Call, c: &B, d: std::time::Duration) -> Result<types::api::Answer, client::ClientError> where B: Serialize { <client::Client>::call::<B>(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: types::api::QueryKind, c: bool, d: std::time::Duration) -> Result<types::api::Answer, client::ClientError> { <client::Client>::query(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: types::Kind, c: &types::api::Filter, d: bool, e: std::time::Duration) -> Result<Vec<types::Object>, client::ClientError> { <client::Client>::list(a, b, c, d, e) } }
    { fn f<T>(a: &mut client::Client, b: types::Kind, c: &types::api::Filter, d: bool, e: std::time::Duration, f: impl FnMut(types::Object) -> T) -> Result<Vec<T>, client::ClientError> { <client::Client>::list_as::<T>(a, b, c, d, e, f) } }
    { fn f(a: &mut client::Client) -> client::WriteId { <client::Client>::write_id(a) } }
    { fn f(a: &mut client::Client, b: types::api::Write, c: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::write(a, b, c) } }
    { fn f(a: &mut client::Client, b: client::WriteId, c: types::api::Write, d: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::write_as(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: client::WriteId, c: types::api::Write, d: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::write_again(a, b, c, d) } }
    { fn f(a: &client::Client, b: types::api::WatchRequest, c: std::time::Duration) -> Result<client::Watch, client::ClientError> { <client::Client>::watch(a, b, c) } }
    { fn f(a: &client::Client, b: bool, c: std::time::Duration) -> Result<client::Backup, client::ClientError> { <client::Client>::backup(a, b, c) } }
    { fn f(it: client::Client) -> impl Debug + Send + Unpin { it } }
    { fn f(it: client::ClientError) { if let client::ClientError::Unreachable(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: client::ClientError) { if let client::ClientError::Refused(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: client::ClientError) { if let client::ClientError::Lost(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: client::ClientError) { if let client::ClientError::OutcomeUnknown { id, status } = it { let _: client::WriteId = id; let _: types::Status = status; } } }
    { fn f(it: client::ClientError) { match it { client::ClientError::Unreachable { .. } | client::ClientError::Refused { .. } | client::ClientError::Lost { .. } | client::ClientError::OutcomeUnknown { .. } => {} } } }
    { const fn f<'s>(a: &'s client::ClientError) -> &'s types::Status { <client::ClientError>::status(a) } }
    { fn f(a: client::ClientError) -> types::Status { <client::ClientError>::into_status(a) } }
    { fn f(it: client::ClientError) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: cli::Failure) -> impl From<client::ClientError> { it } }
    { fn f(it: client::Connection) { match it { client::Connection { .. } => {} } } }
    { fn f<'s>(a: &'s client::Connection) -> &'s str { <client::Connection>::peer(a) } }
    { fn f(a: &mut client::Connection, b: &[u8], c: sys::time::Instant) -> Result<u32, client::ClientError> { <client::Connection>::open(a, b, c) } }
    { fn f(a: &mut client::Connection, b: codec::frame::FrameKind, c: u32, d: &[u8], e: sys::time::Instant) -> Result<(), client::ClientError> { <client::Connection>::send(a, b, c, d, e) } }
    { fn f(a: &mut client::Connection, b: Option<sys::time::Instant>) -> Result<(codec::frame::Header, Vec<u8>), client::ClientError> { <client::Connection>::receive(a, b) } }
    { fn f(it: client::Connection) -> impl Debug + Send + Unpin { it } }
    { const _: std::time::Duration = client::GRACE; }
    { fn f(it: client::Session) { match it { client::Session { .. } => {} } } }
    { fn f(a: client::Client, b: &types::api::SessionRequest, c: std::time::Duration) -> Result<client::Session, client::ClientError> { <client::Session>::begin(a, b, c) } }
    { const fn f<'s>(a: &'s client::Session) -> &'s types::api::Hello { <client::Session>::hello(a) } }
    { const fn f(a: &client::Session) -> Option<i64> { <client::Session>::clock_offset_ms(a) } }
    { fn f(a: &mut client::Session, b: sys::time::Instant) -> Result<Option<types::api::SessionItem>, client::ClientError> { <client::Session>::next_until(a, b) } }
    { fn f(it: client::Session) -> impl Debug + Send + Unpin { it } }
    { fn f(it: client::TlsTarget) { if let client::TlsTarget { addr, server_name, config, expected, hello } = it { let _: String = addr; let _: ::rustls::pki_types::ServerName<'static> = server_name; let _: std::sync::Arc<::rustls::ClientConfig> = config; let _: Option<types::NodeId> = expected; let _: Option<types::api::Hello> = hello; } } }
    { fn f(it: client::TlsTarget) -> impl Clone + Debug + Send + Sync + Unpin { it } }
    { fn f(it: client::Watch) { match it { client::Watch { .. } => {} } } }
    { const fn f(a: &client::Watch) -> Option<(types::Lineage, types::Revision)> { <client::Watch>::position(a) } }
    { fn f(a: &mut client::Watch, b: Option<sys::time::Instant>) -> Result<Option<types::api::WatchItem>, client::ClientError> { <client::Watch>::next_until(a, b) } }
    { fn f(it: client::Watch) -> impl Debug + Iterator<Item = Result<types::api::WatchItem, client::ClientError>> + Send + Unpin { it } }
    { fn f(it: client::WriteId) { if let client::WriteId { change, after } = it { let _: types::ChangeId = change; let _: types::Revision = after; } } }
    { fn f(it: client::WriteId) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: client::Written) { if let client::Written { id, revision } = it { let _: types::ObjectId = id; let _: types::Revision = revision; } } }
    { fn f(it: client::Written) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &std::path::Path, b: std::time::Duration) -> std::io::Result<std::os::unix::net::UnixStream> { client::connect_unix(a, b) } }
    { fn f(a: &str, b: Vec<u8>, c: &mut dyn sys::entropy::Entropy) -> types::api::NewRoot { client::given_root(a, b, c) } }
    { fn f(a: u64, b: &mut dyn sys::entropy::Entropy) -> Result<types::api::NewRoot, pki::PkiError> { client::own_root(a, b) } }
}

fn codec() {
    { fn f(it: codec::DecodeError) { if let codec::DecodeError::Trailing(f0) = it { let _: usize = f0; } } }
    { fn f(it: codec::DecodeError) { if let codec::DecodeError::TooLong { length, limit } = it { let _: u64 = length; let _: u64 = limit; } } }
    { fn f(it: codec::DecodeError) { if let codec::DecodeError::Newer { found, known } = it { let _: u8 = found; let _: u8 = known; } } }
    { fn f(it: codec::DecodeError) { if let codec::DecodeError::Unknown(f0) = it { let _: &'static str = f0; } } }
    { fn f(it: codec::DecodeError) { match it { codec::DecodeError::Truncated | codec::DecodeError::Trailing { .. } | codec::DecodeError::TooLong { .. } | codec::DecodeError::Newer { .. } | codec::DecodeError::Unknown { .. } | codec::DecodeError::Malformed => {} } } }
    { fn f(it: codec::DecodeError) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: store::SnapshotError) -> impl From<codec::DecodeError> { it } }
    { fn f(a: &[&[u8]]) -> u128 { codec::digest128(a) } }
    { use skep::codec::envelope; }
    { use skep::codec::frame; }
    { use skep::codec::raft_message; }
    { use skep::codec::request; }
}

fn codec_envelope() {
    { const _: u8 = codec::envelope::VERSION; }
    { fn f<T>(a: &[u8], b: usize) -> Result<T, codec::DecodeError> where T: DeserializeOwned { codec::envelope::decode::<T>(a, b) } }
    { fn f<T>(a: &T) -> Vec<u8> where T: Serialize { codec::envelope::encode::<T>(a) } }
    { fn f<T>(a: &T, b: &mut Vec<u8>) where T: Serialize { codec::envelope::encode_into::<T>(a, b) } }
    { fn f<T>(a: &T) -> ::bytes::Bytes where T: Serialize { codec::envelope::encode_to_send::<T>(a) } }
}

fn codec_frame() {
    { const _: u8 = codec::frame::END; }
    { fn f(it: codec::frame::FrameKind) { match it { codec::frame::FrameKind::Hello | codec::frame::FrameKind::Request | codec::frame::FrameKind::Answer | codec::frame::FrameKind::Error | codec::frame::FrameKind::Credit | codec::frame::FrameKind::Cancel | codec::frame::FrameKind::Ping | codec::frame::FrameKind::Pong | codec::frame::FrameKind::Raft => {} } } }
    { const _: () = assert!(codec::frame::FrameKind::Hello as i64 == 1 && codec::frame::FrameKind::Request as i64 == 2 && codec::frame::FrameKind::Answer as i64 == 3 && codec::frame::FrameKind::Error as i64 == 4 && codec::frame::FrameKind::Credit as i64 == 5 && codec::frame::FrameKind::Cancel as i64 == 6 && codec::frame::FrameKind::Ping as i64 == 7 && codec::frame::FrameKind::Pong as i64 == 8 && codec::frame::FrameKind::Raft as i64 == 9); }
    { fn f(it: codec::frame::FrameKind) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { const _: usize = codec::frame::HEADER; }
    { fn f(it: codec::frame::Header) { if let codec::frame::Header { length, kind, flags, stream } = it { let _: u32 = length; let _: codec::frame::FrameKind = kind; let _: u8 = flags; let _: u32 = stream; } } }
    { fn f(a: &codec::frame::Header) -> [u8; 12] { <codec::frame::Header>::encode(a) } }
    { fn f(a: &[u8; 12], b: usize) -> Result<codec::frame::Header, codec::DecodeError> { <codec::frame::Header>::decode(a, b) } }
    { fn f(it: codec::frame::Header) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: u32 = codec::frame::INITIAL_CREDIT; }
    { fn f(a: &mut Vec<u8>, b: codec::frame::FrameKind, c: u8, d: u32, e: &[u8]) { codec::frame::write(a, b, c, d, e) } }
}

fn codec_raft_message() {
    { fn f(a: &::bytes::Bytes) -> Result<Vec<::raft::eraftpb::Message>, codec::DecodeError> { codec::raft_message::decode_all(a) } }
    { fn f(a: &::raft::eraftpb::Message, b: &mut Vec<u8>) { codec::raft_message::encode_into(a, b) } }
}

fn codec_request() {
    { fn f(it: codec::request::Ping) { if let codec::request::Ping { sent_ns, wall_ms, sync_us, mark, disk } = it { let _: u64 = sent_ns; let _: u64 = wall_ms; let _: u64 = sync_us; let _: Option<(u64, u128)> = mark; let _: types::api::DiskLevel = disk; } } }
    { fn f(a: &codec::request::Ping) -> Vec<u8> { <codec::request::Ping>::encode(a) } }
    { fn f(a: &[u8]) -> Result<codec::request::Ping, codec::DecodeError> { <codec::request::Ping>::decode(a) } }
    { fn f(it: codec::request::Ping) -> impl Clone + Copy + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f<'a>(it: codec::request::Request<'a>) { if let codec::request::Request { call, deadline_ms, forwarded, body } = it { let _: types::api::Call = call; let _: u32 = deadline_ms; let _: Option<types::api::Forwarded> = forwarded; let _: &'a [u8] = body; } } }
    { fn f<'a>(it: codec::request::Request<'a>) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &[u8]) -> Result<codec::request::Request<'_>, codec::DecodeError> { codec::request::decode(a) } }
    { fn f(a: types::api::Call, b: u32, c: Option<&types::api::Forwarded>, d: &[u8]) -> Vec<u8> { codec::request::encode(a, b, c, d) } }
    { fn f(a: types::api::Call, b: u32, c: Option<&types::api::Forwarded>, d: &mut Vec<u8>) { codec::request::encode_head(a, b, c, d) } }
}

fn control() {
    { fn f(it: control::Backup) { match it { control::Backup { .. } => {} } } }
    { fn f(a: store::State, b: &control::Context, c: u64, d: std::sync::Arc<()>) -> control::Backup { <control::Backup>::new(a, b, c, d) } }
    { fn f(it: control::Backup) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: control::Context) { if let control::Context { node_id, cluster_id, hostname, data_dir, version, sync_us, raft, links, full_disks, certificate, notices } = it { let _: types::NodeId = node_id; let _: types::ClusterId = cluster_id; let _: String = hostname; let _: String = data_dir; let _: String = version; let _: u64 = sync_us; let _: types::api::RaftReport = raft; let _: Vec<types::api::LinkReport> = links; let _: std::collections::BTreeSet<types::NodeId> = full_disks; let _: Option<types::api::CertificateReport> = certificate; let _: Vec<String> = notices; } } }
    { fn f(a: &control::Context) -> bool { <control::Context>::joining(a) } }
    { fn f(a: &control::Context) -> Option<types::NodeId> { <control::Context>::leader(a) } }
    { fn f(it: control::Context) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: control::Control) { if let control::Control { context, .. } = it { let _: control::Context = context; } } }
    { fn f(a: std::sync::Arc<store::Store>, b: control::Context) -> control::Control { <control::Control>::new(a, b) } }
    { const fn f<'s>(a: &'s control::Control) -> &'s std::sync::Arc<store::Store> { <control::Control>::store(a) } }
    { fn f(a: &control::Control, b: &net::handler::Incoming, c: u32, d: bool, e: u64) -> net::requests::Step<control::Feed> { <control::Control>::decide(a, b, c, d, e) } }
    { fn f(a: &control::Control, b: &net::handler::Incoming, c: Option<types::ObjectId>, d: &types::Outcome) -> net::requests::Step<control::Feed> { <control::Control>::ended(a, b, c, d) } }
    { fn f(a: &mut control::Control, b: bool) -> Option<store::News> { <control::Control>::news(a, b) } }
    { fn f(a: &control::Control, b: sys::time::Instant, c: &mut control::Feed, d: usize) -> net::requests::Pull { <control::Control>::pull(a, b, c, d) } }
    { fn f(it: control::Control) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: control::Decision) { if let control::Decision::Remembered(f0) = it { let _: types::Outcome = f0; } } }
    { fn f(it: control::Decision) { if let control::Decision::Step(f0) = it { let _: net::requests::Step<control::Feed> = f0; } } }
    { fn f(it: control::Decision) { match it { control::Decision::Remembered { .. } | control::Decision::Step { .. } => {} } } }
    { fn f(it: control::Decision) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: control::Feed) { if let control::Feed::Watch(f0) = it { let _: Box<control::Watch> = f0; } } }
    { fn f(it: control::Feed) { if let control::Feed::Backup(f0) = it { let _: Box<control::Backup> = f0; } } }
    { fn f(it: control::Feed) { match it { control::Feed::Watch { .. } | control::Feed::Backup { .. } => {} } } }
    { fn f(a: &control::Feed) -> bool { <control::Feed>::holds(a) } }
    { fn f(a: &control::Feed) -> bool { <control::Feed>::can_wait(a) } }
    { fn f(a: &mut control::Feed, b: &store::News) -> bool { <control::Feed>::has_news(a, b) } }
    { fn f(it: control::Feed) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: &str = control::OUTLIVED; }
    { fn f(it: control::Watch) { match it { control::Watch { .. } => {} } } }
    { fn f(a: &store::Store, b: types::api::WatchRequest) -> Result<control::Watch, types::Status> { <control::Watch>::begin(a, b) } }
    { const fn f(a: &control::Watch) -> bool { <control::Watch>::has_snapshot(a) } }
    { fn f(a: &mut control::Watch, b: &store::News) -> bool { <control::Watch>::has_news(a, b) } }
    { const fn f(a: &control::Watch) -> bool { <control::Watch>::can_wait(a) } }
    { fn f(a: &mut control::Watch, b: &store::Store, c: sys::time::Instant, d: usize) -> net::requests::Pull { <control::Watch>::pull(a, b, c, d) } }
    { fn f(it: control::Watch) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: Option<&types::api::CertificateReport>, b: u64) -> Option<String> { control::certificate_warning(a, b) } }
    { fn f(a: &types::api::CertificateReport, b: bool, c: u64) -> Vec<String> { control::certificate_warnings(a, b, c) } }
    { fn f(a: &control::Context) -> i64 { control::clock_skew_ms(a) } }
    { fn f(a: &str, b: i64) -> Option<String> { control::clock_words(a, b) } }
    { fn f(a: &store::State, b: &types::api::WriteRequest, c: u32, d: u64, e: &[types::NodeId]) -> control::Decision { control::decide_write(a, b, c, d, e) } }
    { fn f(a: &types::api::Answer) -> ::bytes::Bytes { control::encode(a) } }
    { fn f(a: usize) -> Option<String> { control::even_managers(a) } }
    { fn f(a: &str, b: &control::Context, c: &store::Store, d: &sys::metrics::Metrics) -> (u16, &'static str, String) { control::http(a, b, c, d) } }
    { fn f(a: types::NodeId, b: types::ClusterId, c: &str, d: &str) -> types::api::StatusReport { control::joining_status(a, b, c, d) } }
    { fn f(a: types::NodeId, b: types::ClusterId, c: &str) -> types::api::StatusReport { control::locked_status(a, b, c) } }
    { fn f(a: &store::State, b: &control::Context) -> Option<types::Status> { control::no_majority(a, b) } }
    { fn f(a: types::ChangeId, b: u32) -> types::ChangeId { control::nodes_attempt_id(a, b) } }
    { fn f(a: types::ChangeId, b: types::Kind) -> types::ObjectId { control::object_id(a, b) } }
    { fn f(a: &store::State, b: &types::api::QueryKind, c: &control::Context) -> Result<types::api::Answer, types::Status> { control::query(a, b, c) } }
    { use skep::control::redact; }
    { fn f(a: u64, b: u64) -> Option<String> { control::root_warning(a, b) } }
}

fn control_redact() {
    { fn f(a: &types::Object) -> bool { control::redact::is_internal(a) } }
    { fn f(a: &types::Object) -> types::Object { control::redact::redact(a) } }
}

fn dispatcher() {
    { fn f(it: dispatcher::Session) { match it { dispatcher::Session { .. } => {} } } }
    { fn f(a: &mut dispatcher::Session, b: sys::time::Instant, c: usize) -> net::requests::Pull { <dispatcher::Session>::pull(a, b, c) } }
    { fn f(it: dispatcher::Session) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &store::State, b: types::NodeId) -> Result<types::api::SessionItem, types::Status> { dispatcher::item(a, b) } }
    { use skep::dispatcher::presence; }
    { fn f<W>(a: &store::Store, b: &net::handler::Incoming, c: bool, d: u64) -> net::requests::Step<W> { dispatcher::report::<W>(a, b, c, d) } }
    { fn f<W>(a: &types::Outcome) -> net::requests::Step<W> { dispatcher::reported::<W>(a) } }
    { fn f(a: sys::time::Instant, b: &std::sync::Arc<store::Store>, c: &dispatcher::presence::Attendance, d: &net::handler::Incoming, e: bool) -> net::requests::Step<dispatcher::Session> { dispatcher::session(a, b, c, d, e) } }
}

fn dispatcher_presence() {
    { fn f(it: dispatcher::presence::Attendance) { match it { dispatcher::presence::Attendance { .. } => {} } } }
    { fn f(a: &dispatcher::presence::Attendance, b: types::NodeId) -> dispatcher::presence::Place { <dispatcher::presence::Attendance>::enter(a, b) } }
    { fn f(a: &dispatcher::presence::Attendance) -> Vec<types::NodeId> { <dispatcher::presence::Attendance>::here(a) } }
    { fn f(a: &dispatcher::presence::Attendance, b: sys::time::Instant, c: bool) { <dispatcher::presence::Attendance>::led(a, b, c) } }
    { fn f(a: &dispatcher::presence::Attendance, b: sys::time::Instant) -> Option<types::Status> { <dispatcher::presence::Attendance>::refusal(a, b) } }
    { fn f(a: &dispatcher::presence::Attendance, b: types::NodeId, c: Vec<types::NodeId>) { <dispatcher::presence::Attendance>::vouch(a, b, c) } }
    { fn f(it: dispatcher::presence::Attendance) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: u32 = dispatcher::presence::MISSED; }
    { fn f(it: dispatcher::presence::Place) { match it { dispatcher::presence::Place { .. } => {} } } }
    { fn f(a: &dispatcher::presence::Place, b: sys::time::Instant) -> Option<types::Status> { <dispatcher::presence::Place>::refusal(a, b) } }
    { fn f(it: dispatcher::presence::Place) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: dispatcher::presence::Presence) { match it { dispatcher::presence::Presence { .. } => {} } } }
    { fn f(a: dispatcher::presence::Attendance) -> dispatcher::presence::Presence { <dispatcher::presence::Presence>::new(a) } }
    { fn f(it: dispatcher::presence::Presence) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + term::Service { it } }
    { const _: std::time::Duration = dispatcher::presence::VOUCH; }
}

fn net() {
    { fn f(it: net::Config) { if let net::Config { listen, unix, socket_group, http, node_id, cluster_id, credentials, limits, seed, metrics } = it { let _: Option<std::net::TcpListener> = listen; let _: Option<std::os::unix::net::UnixListener> = unix; let _: bool = socket_group; let _: Option<std::net::TcpListener> = http; let _: types::NodeId = node_id; let _: types::ClusterId = cluster_id; let _: Option<net::Credentials> = credentials; let _: net::Limits = limits; let _: u64 = seed; let _: sys::metrics::Metrics = metrics; } } }
    { fn f(it: net::Config) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::Credentials) { match it { net::Credentials { .. } => {} } } }
    { fn f(a: pki::LinkSettings) -> net::Credentials { <net::Credentials>::new(a) } }
    { fn f(a: &net::Credentials, b: pki::LinkSettings) { <net::Credentials>::replace(a, b) } }
    { fn f(it: net::Credentials) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::Limits) { if let net::Limits { handshake, unauthenticated, unauthenticated_per_source, per_worker, local, http, accept_burst, streams, passed_on, queue_bytes, urgent_queue_bytes, ping, missed_pings, session_silence, unread } = it { let _: std::time::Duration = handshake; let _: usize = unauthenticated; let _: usize = unauthenticated_per_source; let _: usize = per_worker; let _: usize = local; let _: usize = http; let _: usize = accept_burst; let _: usize = streams; let _: usize = passed_on; let _: usize = queue_bytes; let _: usize = urgent_queue_bytes; let _: std::time::Duration = ping; let _: u32 = missed_pings; let _: std::time::Duration = session_silence; let _: std::time::Duration = unread; } } }
    { fn f(it: net::Limits) -> impl Clone + Copy + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f<C>(it: net::NetHandle<C>) { match it { net::NetHandle { .. } => {} } } }
    { fn f<C>(a: &net::NetHandle<C>, b: C) -> Result<(), sys::queue::Full<C>> { <net::NetHandle<C>>::send(a, b) } }
    { fn f<C>(a: &net::NetHandle<C>, b: impl std::iter::IntoIterator<Item = C>) -> Result<(), sys::queue::Full<Vec<C>>> { <net::NetHandle<C>>::send_all(a, b) } }
    { fn f<C>(a: &net::NetHandle<C>, b: types::NodeId, c: impl Into<::bytes::Bytes>, d: bool) -> bool { <net::NetHandle<C>>::send_raft(a, b, c, d) } }
    { fn f<C>(it: net::NetHandle<C>) -> impl Send + Sync where C: Send { it } }
    { fn f<C>(it: net::NetHandle<C>) -> impl Clone + RefUnwindSafe + Unpin + UnwindSafe { it } }
    { fn f<C>(it: net::NetHandle<C>) -> impl Debug where C: Debug { it } }
    { fn f<C>(it: net::NetInbox<C>) { match it { net::NetInbox { .. } => {} } } }
    { fn f<C>(it: net::NetInbox<C>) -> impl Send + Sync where C: Send { it } }
    { fn f<C>(it: net::NetInbox<C>) -> impl Unpin where C: Unpin { it } }
    { fn f<C>(it: net::NetInbox<C>) -> impl RefUnwindSafe + UnwindSafe { it } }
    { fn f<C>(it: net::NetInbox<C>) -> impl Debug where C: Debug { it } }
    { fn f<C>(a: usize, b: &sys::metrics::Metrics) -> std::io::Result<(net::NetHandle<C>, net::NetInbox<C>)> { net::channel::<C>(a, b) } }
    { use skep::net::fuzz; }
    { use skep::net::handler; }
    { use skep::net::requests; }
    { use skep::net::routes; }
    { use skep::net::run; }
    { fn f<H>(a: net::Config, b: H, c: net::NetInbox<H::Completion>) -> std::io::Result<sys::thread::Thread> where H: net::handler::Handler + 'static { net::spawn::<H>(a, b, c) } }
}

fn net_fuzz() {
    { fn f(it: net::fuzz::Frames) { match it { net::fuzz::Frames { .. } => {} } } }
    { fn f(a: &mut net::fuzz::Frames, b: &mut &[u8], c: usize) -> Result<Option<(codec::frame::Header, ::bytes::Bytes)>, codec::DecodeError> { <net::fuzz::Frames>::next(a, b, c) } }
    { fn f(it: net::fuzz::Frames) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &[u8]) -> Result<Option<String>, u16> { net::fuzz::http_head(a) } }
}

fn net_handler() {
    { fn f(it: net::handler::Command) { if let net::handler::Command::Answer { stream, body, end } = it { let _: net::handler::StreamId = stream; let _: ::bytes::Bytes = body; let _: bool = end; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::Parts { stream, bodies } = it { let _: net::handler::StreamId = stream; let _: Vec<::bytes::Bytes> = bodies; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::Refuse { stream, status } = it { let _: net::handler::StreamId = stream; let _: types::Status = status; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::Call { token, to, call, deadline_ms, forwarded, body } = it { let _: u64 = token; let _: net::handler::Target = to; let _: types::api::Call = call; let _: u32 = deadline_ms; let _: Option<types::api::Forwarded> = forwarded; let _: ::bytes::Bytes = body; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::Grant { token, bytes } = it { let _: u64 = token; let _: u32 = bytes; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::Abandon { token } = it { let _: u64 = token; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::Raft { to, body, urgent } = it { let _: types::NodeId = to; let _: Vec<u8> = body; let _: bool = urgent; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::Peers(f0) = it { let _: Vec<(types::NodeId, String)> = f0; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::Disconnect(f0) = it { let _: types::NodeId = f0; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::TurnOut { node, raft_id, status } = it { let _: types::NodeId = node; let _: types::RaftId = raft_id; let _: types::Status = status; } } }
    { fn f(it: net::handler::Command) { if let net::handler::Command::Judge(f0) = it { let _: Option<Vec<types::NodeId>> = f0; } } }
    { fn f(it: net::handler::Command) { match it { net::handler::Command::Answer { .. } | net::handler::Command::Parts { .. } | net::handler::Command::Refuse { .. } | net::handler::Command::Call { .. } | net::handler::Command::Grant { .. } | net::handler::Command::Abandon { .. } | net::handler::Command::Raft { .. } | net::handler::Command::Peers { .. } | net::handler::Command::Redial | net::handler::Command::Disconnect { .. } | net::handler::Command::TurnOut { .. } | net::handler::Command::Judge { .. } | net::handler::Command::Shutdown => {} } } }
    { fn f(it: net::handler::Command) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::handler::ConnectionId) { if let net::handler::ConnectionId(f0) = it { let _: u64 = f0; } } }
    { fn f(it: net::handler::ConnectionId) -> impl Clone + Copy + Debug + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: net::handler::Demotion) { match it { net::handler::Demotion::None | net::handler::Demotion::Perhaps | net::handler::Demotion::Certain => {} } } }
    { const _: () = assert!(net::handler::Demotion::None as i64 == 0 && net::handler::Demotion::Perhaps as i64 == 1 && net::handler::Demotion::Certain as i64 == 2); }
    { fn f(it: net::handler::Demotion) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { struct Own<Completion>(Box<dyn Debug + Send>, fn(Completion)); impl<Completion: Send + 'static> net::handler::Handler for Own<Completion> { type Completion = Completion; fn hello(self: &mut Self) -> types::api::Hello { loop {} } fn greeted(self: &mut Self, b: &types::Caller, c: &types::api::Hello, d: bool) -> Result<(), types::Status> { loop {} } fn turned_away(self: &mut Self, b: Option<types::NodeId>, c: &types::Status, d: &mut net::handler::Outbox) { loop {} } fn request(self: &mut Self, b: sys::time::Instant, c: net::handler::Incoming, d: &mut net::handler::Outbox) { loop {} } fn cancelled(self: &mut Self, b: net::handler::StreamId, c: &mut net::handler::Outbox) { loop {} } fn credit(self: &mut Self, b: net::handler::StreamId, c: u32, d: &mut net::handler::Outbox) { loop {} } fn replied(self: &mut Self, b: sys::time::Instant, c: u64, d: net::handler::Reply, e: &mut net::handler::Outbox) { loop {} } fn raft(self: &mut Self, b: types::NodeId, c: ::bytes::Bytes, d: &mut net::handler::Outbox) { loop {} } fn raft_dropped(self: &mut Self, b: types::NodeId) { loop {} } fn connected(self: &mut Self, b: types::NodeId, c: &mut net::handler::Outbox) { loop {} } fn disconnected(self: &mut Self, b: types::NodeId, c: bool, d: &mut net::handler::Outbox) { loop {} } fn measured(self: &mut Self, b: types::NodeId, c: u64, d: i64, e: codec::request::Ping) { loop {} } fn ping(self: &mut Self) -> codec::request::Ping { loop {} } fn completed(self: &mut Self, b: sys::time::Instant, c: Vec<Self::Completion>, d: &mut net::handler::Outbox) { loop {} } fn turn_ended(self: &mut Self, b: sys::time::Instant, c: &mut net::handler::Outbox) { loop {} } fn next_deadline(self: &Self) -> Option<sys::time::Instant> { loop {} } fn http(self: &mut Self, b: &str) -> (u16, &'static str, String) { loop {} } fn standing(self: &Self, b: types::NodeId) -> types::Standing { loop {} } fn admits_expired(self: &Self, b: types::NodeId) -> bool { loop {} } } }
    { struct Own<Completion>(Box<dyn Debug + Send>, fn(Completion)); impl<Completion: Send + 'static> net::handler::Handler for Own<Completion> { type Completion = Completion; fn hello(self: &mut Self) -> types::api::Hello { loop {} } fn greeted(self: &mut Self, b: &types::Caller, c: &types::api::Hello, d: bool) -> Result<(), types::Status> { loop {} } fn same_history(self: &Self, b: &types::api::Hello) -> Result<(), types::Status> { loop {} } fn turned_away(self: &mut Self, b: Option<types::NodeId>, c: &types::Status, d: &mut net::handler::Outbox) { loop {} } fn request(self: &mut Self, b: sys::time::Instant, c: net::handler::Incoming, d: &mut net::handler::Outbox) { loop {} } fn cancelled(self: &mut Self, b: net::handler::StreamId, c: &mut net::handler::Outbox) { loop {} } fn credit(self: &mut Self, b: net::handler::StreamId, c: u32, d: &mut net::handler::Outbox) { loop {} } fn replied(self: &mut Self, b: sys::time::Instant, c: u64, d: net::handler::Reply, e: &mut net::handler::Outbox) { loop {} } fn raft(self: &mut Self, b: types::NodeId, c: ::bytes::Bytes, d: &mut net::handler::Outbox) { loop {} } fn raft_dropped(self: &mut Self, b: types::NodeId) { loop {} } fn connected(self: &mut Self, b: types::NodeId, c: &mut net::handler::Outbox) { loop {} } fn reconnected(self: &mut Self, b: types::NodeId) { loop {} } fn disconnected(self: &mut Self, b: types::NodeId, c: bool, d: &mut net::handler::Outbox) { loop {} } fn measured(self: &mut Self, b: types::NodeId, c: u64, d: i64, e: codec::request::Ping) { loop {} } fn ping(self: &mut Self) -> codec::request::Ping { loop {} } fn completed(self: &mut Self, b: sys::time::Instant, c: Vec<Self::Completion>, d: &mut net::handler::Outbox) { loop {} } fn turn_ended(self: &mut Self, b: sys::time::Instant, c: &mut net::handler::Outbox) { loop {} } fn turn_written(self: &mut Self) { loop {} } fn next_deadline(self: &Self) -> Option<sys::time::Instant> { loop {} } fn http(self: &mut Self, b: &str) -> (u16, &'static str, String) { loop {} } fn standing(self: &Self, b: types::NodeId) -> types::Standing { loop {} } fn demotion(self: &Self, b: types::NodeId, c: net::handler::Shown) -> net::handler::Demotion { loop {} } fn admits_expired(self: &Self, b: types::NodeId) -> bool { loop {} } } }
    { fn f(it: impl net::handler::Handler) -> impl Sized + Send { it } }
    { fn f(it: &dyn net::handler::Handler<Completion = ()>) {} }
    { fn f(it: net::handler::Incoming) { if let net::handler::Incoming { stream, caller, addr, forwarded, call, deadline, body } = it { let _: net::handler::StreamId = stream; let _: types::Caller = caller; let _: String = addr; let _: bool = forwarded; let _: types::api::Call = call; let _: sys::time::Instant = deadline; let _: ::bytes::Bytes = body; } } }
    { fn f(it: net::handler::Incoming) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::handler::Outbox) { if let net::handler::Outbox { commands } = it { let _: Vec<net::handler::Command> = commands; } } }
    { fn f(a: &mut net::handler::Outbox, b: net::handler::StreamId, c: impl Into<::bytes::Bytes>) { <net::handler::Outbox>::answer(a, b, c) } }
    { fn f(a: &mut net::handler::Outbox, b: net::handler::StreamId, c: types::Status) { <net::handler::Outbox>::refuse(a, b, c) } }
    { fn f(it: net::handler::Outbox) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::handler::Reply) { if let net::handler::Reply::Answer { body, end } = it { let _: ::bytes::Bytes = body; let _: bool = end; } } }
    { fn f(it: net::handler::Reply) { if let net::handler::Reply::Refused(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: net::handler::Reply) { if let net::handler::Reply::Lost { sent } = it { let _: bool = sent; } } }
    { fn f(it: net::handler::Reply) { match it { net::handler::Reply::Answer { .. } | net::handler::Reply::Refused { .. } | net::handler::Reply::Lost { .. } => {} } } }
    { fn f(it: net::handler::Reply) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::handler::Shown) { if let net::handler::Shown { certificate_ends_ms, raft_id } = it { let _: u64 = certificate_ends_ms; let _: Option<types::RaftId> = raft_id; } } }
    { fn f(it: net::handler::Shown) -> impl Clone + Copy + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::handler::StreamId) { if let net::handler::StreamId { connection, stream } = it { let _: net::handler::ConnectionId = connection; let _: u32 = stream; } } }
    { fn f(it: net::handler::StreamId) -> impl Clone + Copy + Debug + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: net::handler::Target) { if let net::handler::Target::Node(f0) = it { let _: types::NodeId = f0; } } }
    { fn f(it: net::handler::Target) { if let net::handler::Target::Address(f0, f1) = it { let _: types::NodeId = f0; let _: String = f1; } } }
    { fn f(it: net::handler::Target) { match it { net::handler::Target::Node { .. } | net::handler::Target::Address { .. } => {} } } }
    { fn f(it: net::handler::Target) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn net_requests() {
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::Answer { stream, body } = it { let _: net::handler::StreamId = stream; let _: ::bytes::Bytes = body; } } }
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::Parts { stream, bodies } = it { let _: net::handler::StreamId = stream; let _: Vec<::bytes::Bytes> = bodies; } } }
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::Refuse { stream, status } = it { let _: net::handler::StreamId = stream; let _: types::Status = status; } } }
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::Propose { token, command } = it { let _: net::requests::Token = token; let _: ::bytes::Bytes = command; } } }
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::Read { token } = it { let _: net::requests::Token = token; } } }
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::Raft { token, order } = it { let _: net::requests::Token = token; let _: raft::Order = order; } } }
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::Forward { token, to, call, deadline_ms, forwarded, body } = it { let _: net::requests::Token = token; let _: types::NodeId = to; let _: types::api::Call = call; let _: u32 = deadline_ms; let _: types::api::Forwarded = forwarded; let _: ::bytes::Bytes = body; } } }
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::Abandon { token } = it { let _: net::requests::Token = token; } } }
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::BackDial { token, node, addr } = it { let _: net::requests::Token = token; let _: types::NodeId = node; let _: String = addr; } } }
    { fn f(it: net::requests::Effect) { if let net::requests::Effect::Elsewhere(f0) = it { let _: net::handler::Incoming = f0; } } }
    { fn f(it: net::requests::Effect) { match it { net::requests::Effect::Answer { .. } | net::requests::Effect::Parts { .. } | net::requests::Effect::Refuse { .. } | net::requests::Effect::Propose { .. } | net::requests::Effect::Read { .. } | net::requests::Effect::Raft { .. } | net::requests::Effect::Forward { .. } | net::requests::Effect::Abandon { .. } | net::requests::Effect::BackDial { .. } | net::requests::Effect::Elsewhere { .. } => {} } } }
    { fn f(it: net::requests::Effect) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::Request(f0) = it { let _: net::handler::Incoming = f0; } } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::Cancelled(f0) = it { let _: net::handler::StreamId = f0; } } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::Credit(f0, f1) = it { let _: net::handler::StreamId = f0; let _: u32 = f1; } } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::Replied { token, reply } = it { let _: net::requests::Token = token; let _: net::handler::Reply = reply; } } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::Outcome { token, result } = it { let _: net::requests::Token = token; let _: net::requests::ProposalResult = result; } } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::ReadReady { token } = it { let _: net::requests::Token = token; } } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::ReadFailed { token } = it { let _: net::requests::Token = token; } } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::RaftResult { token, result } = it { let _: net::requests::Token = token; let _: Result<::bytes::Bytes, types::Status> = result; } } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::Leadership(f0) = it { let _: net::requests::Leadership = f0; } } }
    { fn f(it: net::requests::Event) { if let net::requests::Event::WrittenNearby(f0) = it { let _: usize = f0; } } }
    { fn f(it: net::requests::Event) { match it { net::requests::Event::Request { .. } | net::requests::Event::Cancelled { .. } | net::requests::Event::Credit { .. } | net::requests::Event::Replied { .. } | net::requests::Event::Outcome { .. } | net::requests::Event::ReadReady { .. } | net::requests::Event::ReadFailed { .. } | net::requests::Event::RaftResult { .. } | net::requests::Event::Leadership { .. } | net::requests::Event::StoreMoved | net::requests::Event::WrittenNearby { .. } | net::requests::Event::TurnEnded => {} } } }
    { fn f(it: net::requests::Event) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::requests::Leadership) { if let net::requests::Leadership { leader, serving, no_majority } = it { let _: Option<types::NodeId> = leader; let _: bool = serving; let _: Option<types::Status> = no_majority; } } }
    { fn f(it: net::requests::Leadership) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::requests::Limits) { if let net::requests::Limits { held, held_bytes, queued_bytes, requests, strangers, streams, sessions } = it { let _: usize = held; let _: usize = held_bytes; let _: usize = queued_bytes; let _: usize = requests; let _: usize = strangers; let _: usize = streams; let _: usize = sessions; } } }
    { fn f(it: net::requests::Limits) -> impl Clone + Copy + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::requests::Load) { if let net::requests::Load { held, requests, streams } = it { let _: usize = held; let _: usize = requests; let _: usize = streams; } } }
    { fn f(a: net::requests::Load, b: &sys::metrics::Metrics) { <net::requests::Load>::show(a, b) } }
    { fn f(it: net::requests::Load) -> impl Clone + Copy + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: u32 = net::requests::MAX_REBUILDS; }
    { fn f(it: net::requests::NotProposed) { match it { net::requests::NotProposed::NotLeader | net::requests::NotProposed::Overloaded => {} } } }
    { const _: () = assert!(net::requests::NotProposed::NotLeader as i64 == 0 && net::requests::NotProposed::Overloaded as i64 == 1); }
    { fn f(it: net::requests::NotProposed) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::requests::Order) { let _: raft::Order = it; } }
    { fn f(it: net::requests::ProposalResult) { if let net::requests::ProposalResult::Applied(f0) = it { let _: types::Outcome = f0; } } }
    { fn f(it: net::requests::ProposalResult) { if let net::requests::ProposalResult::NotProposed(f0) = it { let _: net::requests::NotProposed = f0; } } }
    { fn f(it: net::requests::ProposalResult) { if let net::requests::ProposalResult::Refused(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: net::requests::ProposalResult) { match it { net::requests::ProposalResult::Applied { .. } | net::requests::ProposalResult::NotProposed { .. } | net::requests::ProposalResult::Refused { .. } | net::requests::ProposalResult::Lost | net::requests::ProposalResult::Uncertain => {} } } }
    { fn f(it: net::requests::ProposalResult) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::requests::Pull) { if let net::requests::Pull::Part(f0) = it { let _: ::bytes::Bytes = f0; } } }
    { fn f(it: net::requests::Pull) { if let net::requests::Pull::Idle(f0) = it { let _: Option<sys::time::Instant> = f0; } } }
    { fn f(it: net::requests::Pull) { if let net::requests::Pull::End(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: net::requests::Pull) { match it { net::requests::Pull::Part { .. } | net::requests::Pull::Full | net::requests::Pull::Searching | net::requests::Pull::Idle { .. } | net::requests::Pull::Done | net::requests::Pull::End { .. } => {} } } }
    { fn f(it: net::requests::Pull) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f<S>(it: net::requests::Requests<S>) where S: net::requests::Service { match it { net::requests::Requests { .. } => {} } } }
    { fn f<S>(a: types::NodeId, b: S, c: net::requests::Limits) -> net::requests::Requests<S> where S: net::requests::Service { <net::requests::Requests<S>>::new(a, b, c) } }
    { const fn f<'s, S>(a: &'s mut net::requests::Requests<S>) -> &'s mut S where S: net::requests::Service { <net::requests::Requests<S>>::service_mut(a) } }
    { const fn f<'s, S>(a: &'s net::requests::Requests<S>) -> &'s S where S: net::requests::Service { <net::requests::Requests<S>>::service(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> net::requests::Load where S: net::requests::Service { <net::requests::Requests<S>>::load(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> usize where S: net::requests::Service { <net::requests::Requests<S>>::len(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> bool where S: net::requests::Service { <net::requests::Requests<S>>::wants_news(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> bool where S: net::requests::Service { <net::requests::Requests<S>>::is_empty(a) } }
    { fn f<S>(a: &net::requests::Requests<S>) -> Option<sys::time::Instant> where S: net::requests::Service { <net::requests::Requests<S>>::next_deadline(a) } }
    { fn f<S>(a: &mut net::requests::Requests<S>, b: sys::time::Instant, c: net::requests::Event, d: &mut Vec<net::requests::Effect>) where S: net::requests::Service { <net::requests::Requests<S>>::step(a, b, c, d) } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl Send where S: net::requests::Service { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl Sync where S: Sync, S::Stream: Sync, S: net::requests::Service { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl Unpin where S: Unpin, S: net::requests::Service { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl UnwindSafe where S: UnwindSafe, S::Stream: RefUnwindSafe, S: net::requests::Service { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl RefUnwindSafe where S: RefUnwindSafe, S::Stream: RefUnwindSafe, S: net::requests::Service { it } }
    { fn f<S>(it: net::requests::Requests<S>) -> impl Debug where S: Debug + net::requests::Service, S::Stream: Debug { it } }
    { struct Own<Stream, News>(Box<dyn Debug + Send>, fn(Stream, News)); impl<Stream: Send, News: Sized> net::requests::Service for Own<Stream, News> { type Stream = Stream; type News = News; fn decide(self: &mut Self, b: &net::handler::Incoming, c: u32, d: bool) -> net::requests::Step<Self::Stream> { loop {} } fn ended(self: &mut Self, b: &net::handler::Incoming, c: u32, d: Option<types::ObjectId>, e: &types::Outcome) -> net::requests::Step<Self::Stream> { loop {} } fn pull(self: &mut Self, b: sys::time::Instant, c: &mut Self::Stream, d: usize) -> net::requests::Pull { loop {} } fn news(self: &mut Self, b: bool) -> Option<Self::News> { loop {} } fn has_news(self: &Self, b: &Self::News, c: &mut Self::Stream) -> bool { loop {} } fn can_wait(self: &Self, b: &Self::Stream) -> bool { loop {} } fn holds(self: &Self, b: &Self::Stream) -> bool { loop {} } } }
    { struct Own<Stream, News>(Box<dyn Debug + Send>, fn(Stream, News)); impl<Stream: Send, News: Sized> net::requests::Service for Own<Stream, News> { type Stream = Stream; type News = News; fn decide(self: &mut Self, b: &net::handler::Incoming, c: u32, d: bool) -> net::requests::Step<Self::Stream> { loop {} } fn takes_long(self: &Self, b: &net::handler::Incoming, c: bool) -> bool { loop {} } fn ended(self: &mut Self, b: &net::handler::Incoming, c: u32, d: Option<types::ObjectId>, e: &types::Outcome) -> net::requests::Step<Self::Stream> { loop {} } fn pull(self: &mut Self, b: sys::time::Instant, c: &mut Self::Stream, d: usize) -> net::requests::Pull { loop {} } fn news(self: &mut Self, b: bool) -> Option<Self::News> { loop {} } fn has_news(self: &Self, b: &Self::News, c: &mut Self::Stream) -> bool { loop {} } fn can_wait(self: &Self, b: &Self::Stream) -> bool { loop {} } fn holds(self: &Self, b: &Self::Stream) -> bool { loop {} } fn is_word_of_every_leader(self: &Self, b: &types::Status) -> bool { loop {} } } }
    { fn f(it: impl net::requests::Service) -> impl Sized + Send { it } }
    { fn f(it: &dyn net::requests::Service<Stream = (), News = ()>) {} }
    { fn f<W>(it: net::requests::Step<W>) { if let net::requests::Step::Answer(f0) = it { let _: ::bytes::Bytes = f0; } } }
    { fn f<W>(it: net::requests::Step<W>) { if let net::requests::Step::Refuse(f0) = it { let _: types::Status = f0; } } }
    { fn f<W>(it: net::requests::Step<W>) { if let net::requests::Step::RefuseIfConfirmed(f0) = it { let _: types::Status = f0; } } }
    { fn f<W>(it: net::requests::Step<W>) { if let net::requests::Step::Propose(f0) = it { let _: types::Change = f0; } } }
    { fn f<W>(it: net::requests::Step<W>) { if let net::requests::Step::Raft(f0) = it { let _: raft::Order = f0; } } }
    { fn f<W>(it: net::requests::Step<W>) { if let net::requests::Step::Stream(f0) = it { let _: W = f0; } } }
    { fn f<W>(it: net::requests::Step<W>) { match it { net::requests::Step::Answer { .. } | net::requests::Step::Refuse { .. } | net::requests::Step::RefuseIfConfirmed { .. } | net::requests::Step::Barrier | net::requests::Step::Propose { .. } | net::requests::Step::Rebuild | net::requests::Step::Raft { .. } | net::requests::Step::Stream { .. } | net::requests::Step::Elsewhere => {} } } }
    { fn f<W>(it: net::requests::Step<W>) -> impl Send where W: Send { it } }
    { fn f<W>(it: net::requests::Step<W>) -> impl Sync where W: Sync { it } }
    { fn f<W>(it: net::requests::Step<W>) -> impl Unpin where W: Unpin { it } }
    { fn f<W>(it: net::requests::Step<W>) -> impl UnwindSafe where W: UnwindSafe { it } }
    { fn f<W>(it: net::requests::Step<W>) -> impl RefUnwindSafe where W: RefUnwindSafe { it } }
    { fn f<W>(it: net::requests::Step<W>) -> impl Debug where W: Debug { it } }
    { fn f(it: net::requests::Token) { let _: u64 = it; } }
    { fn f(a: &str) -> bool { net::requests::is_unreachable_joiner(a) } }
}

fn net_routes() {
    { const _: std::time::Duration = net::routes::MAX_DEADLINE; }
    { fn f(it: net::routes::Route) { if let net::routes::Route { served, body_limit, deadline, forwardable, before_joining, repeatable, changes, .. } = it { let _: net::routes::Served = served; let _: usize = body_limit; let _: std::time::Duration = deadline; let _: bool = forwardable; let _: bool = before_joining; let _: bool = repeatable; let _: bool = changes; } } }
    { fn f(it: net::routes::Route) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: net::routes::Served) { match it { net::routes::Served::Here | net::routes::Served::Leader => {} } } }
    { const _: () = assert!(net::routes::Served::Here as i64 == 0 && net::routes::Served::Leader as i64 == 1); }
    { fn f(it: net::routes::Served) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: types::api::Call, b: &types::Caller) -> Result<(), types::Status> { net::routes::check(a, b) } }
    { fn f(a: types::api::Call, b: &types::Caller, c: &types::Caller) -> Result<(), types::Status> { net::routes::check_forwarded(a, b, c) } }
    { fn f(a: types::api::Call, b: &types::Caller, c: u32) -> std::time::Duration { net::routes::deadline(a, b, c) } }
    { const fn f(a: &types::Caller) -> bool { net::routes::is_stranger(a) } }
    { const fn f(a: types::api::Call) -> &'static str { net::routes::name(a) } }
    { const fn f(a: types::api::Call) -> net::routes::Route { net::routes::route(a) } }
}

fn net_run() {
    { fn f(it: net::run::Config) { let _: net::Config = it; } }
    { fn f(it: net::run::Credentials) { let _: net::Credentials = it; } }
    { fn f(it: net::run::Limits) { let _: net::Limits = it; } }
    { fn f<C>(it: net::run::NetHandle<C>) { let _: net::NetHandle<C> = it; } }
    { fn f<C>(it: net::run::NetInbox<C>) { let _: net::NetInbox<C> = it; } }
    { fn f<C>(a: usize, b: &sys::metrics::Metrics) -> std::io::Result<(net::NetHandle<C>, net::NetInbox<C>)> { net::run::channel::<C>(a, b) } }
    { fn f<H>(a: net::Config, b: H, c: net::NetInbox<H::Completion>) -> std::io::Result<sys::thread::Thread> where H: net::handler::Handler + 'static { net::run::spawn::<H>(a, b, c) } }
}

fn node() {
    { fn f(it: node::Config) { let _: Config = it; } }
    { fn f(it: node::Node) { let _: Node = it; } }
    { fn f(it: node::NodeFile) { if let node::NodeFile { format, min_reader, phase, node_id, cluster_id, raft_id, advertise, lineage, parent_lineage, boot, profile, request, join, repaired, fenced, replaced_log, replaced_certificate, left } = it { let _: u32 = format; let _: u32 = min_reader; let _: node::Phase = phase; let _: Option<types::NodeId> = node_id; let _: Option<types::ClusterId> = cluster_id; let _: Option<types::RaftId> = raft_id; let _: Option<String> = advertise; let _: Option<types::Lineage> = lineage; let _: Option<types::Lineage> = parent_lineage; let _: u64 = boot; let _: types::object::Profile = profile; let _: Option<(types::ChangeId, types::Revision)> = request; let _: Option<String> = join; let _: Option<String> = repaired; let _: Option<String> = fenced; let _: Option<String> = replaced_log; let _: Option<_> = replaced_certificate; let _: bool = left; } } }
    { fn f(a: node::Phase, b: types::object::Profile) -> node::NodeFile { <node::NodeFile>::new(a, b) } }
    { fn f(it: node::NodeFile) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::Phase) { match it { node::Phase::Founding | node::Phase::Joining | node::Phase::Restoring | node::Phase::Member | node::Phase::Worker => {} } } }
    { const _: () = assert!(node::Phase::Founding as i64 == 0 && node::Phase::Joining as i64 == 1 && node::Phase::Restoring as i64 == 2 && node::Phase::Member as i64 == 3 && node::Phase::Worker as i64 == 4); }
    { fn f(it: node::Phase) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::StartError) { let _: StartError = it; } }
    { fn f(it: node::StartFailure) { match it { node::StartFailure::Internal | node::StartFailure::Refused | node::StartFailure::Unavailable | node::StartFailure::Damaged => {} } } }
    { const _: () = assert!(node::StartFailure::Internal as i64 == 0 && node::StartFailure::Refused as i64 == 1 && node::StartFailure::Unavailable as i64 == 2 && node::StartFailure::Damaged as i64 == 3); }
    { fn f(it: node::StartFailure) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::Stopped) { if let node::Stopped::Outlived(f0) = it { let _: String = f0; } } }
    { fn f(it: node::Stopped) { if let node::Stopped::Fenced(f0) = it { let _: String = f0; } } }
    { fn f(it: node::Stopped) { if let node::Stopped::Twice(f0) = it { let _: String = f0; } } }
    { fn f(it: node::Stopped) { if let node::Stopped::Outvoted(f0) = it { let _: String = f0; } } }
    { fn f(it: node::Stopped) { if let node::Stopped::Rotten(f0) = it { let _: String = f0; } } }
    { fn f(it: node::Stopped) { match it { node::Stopped::Asked | node::Stopped::Removed | node::Stopped::Demoted | node::Stopped::Outlived { .. } | node::Stopped::Fenced { .. } | node::Stopped::Twice { .. } | node::Stopped::Outvoted { .. } | node::Stopped::Rotten { .. } => {} } } }
    { fn f(it: node::Stopped) -> impl Clone + Debug + Eq + From<raft::Stop> + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &std::path::Path) -> Option<String> { node::first_advertised(a) } }
    { use skep::node::fuzz; }
    { use skep::node::greeting; }
    { fn f(a: &std::path::Path) -> bool { node::is_locked(a) } }
    { fn f(a: &std::path::Path) -> bool { node::is_member(a) } }
    { fn f(a: &std::path::Path) -> bool { node::is_worker(a) } }
    { use skep::node::rebuild; }
    { use skep::node::recover; }
    { use skep::node::repair; }
    { use skep::node::restore; }
    { fn f(a: &std::path::Path) -> Vec<String> { node::retired_logs(a) } }
}

fn node_fuzz() {
    { fn f(it: node::fuzz::DataDir) { match it { node::fuzz::DataDir { .. } => {} } } }
    { fn f(a: &node::fuzz::DataDir, b: u64) -> std::io::Result<std::path::PathBuf> { <node::fuzz::DataDir>::retire(a, b) } }
    { fn f(a: &node::fuzz::DataDir) { <node::fuzz::DataDir>::forget_retired(a) } }
    { fn f(a: &node::fuzz::DataDir) -> Option<String> { <node::fuzz::DataDir>::retired(a) } }
    { fn f(a: &std::path::Path) -> Result<node::fuzz::DataDir, StartError> { <node::fuzz::DataDir>::open(a) } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path) -> Result<node::fuzz::DataDir, StartError> { <node::fuzz::DataDir>::open_on(a, b) } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path) -> Result<(node::fuzz::DataDir, Option<node::NodeFile>), StartError> { <node::fuzz::DataDir>::rescue(a, b) } }
    { fn f<'s>(a: &'s node::fuzz::DataDir) -> &'s std::path::Path { <node::fuzz::DataDir>::path(a) } }
    { fn f(a: &node::fuzz::DataDir) -> std::sync::Arc<dyn sys::files::Disk> { <node::fuzz::DataDir>::disk(a) } }
    { fn f(a: &node::fuzz::DataDir) -> std::path::PathBuf { <node::fuzz::DataDir>::raft(a) } }
    { fn f(a: &node::fuzz::DataDir) -> Result<Option<node::NodeFile>, StartError> { <node::fuzz::DataDir>::read(a) } }
    { fn f(a: &node::fuzz::DataDir, b: &node::NodeFile) -> Result<(), StartError> { <node::fuzz::DataDir>::write(a, b) } }
    { fn f(a: &node::fuzz::DataDir, b: &str, c: &[u8]) -> Result<(), StartError> { <node::fuzz::DataDir>::replace(a, b, c) } }
    { fn f(a: &node::fuzz::DataDir) -> Result<(), StartError> { <node::fuzz::DataDir>::wipe_unfinished(a) } }
    { fn f() { |a: &node::fuzz::DataDir, b: pki::KeyFile| { let _: Result<_, StartError> = <node::fuzz::DataDir>::create_keys(a, b); }; } }
    { fn f() { |a: &node::fuzz::DataDir, b: Option<&pki::UnlockKey>| { let _: Result<Option<_>, StartError> = <node::fuzz::DataDir>::open_keys(a, b); }; } }
    { fn f() { |a: &node::fuzz::DataDir, b: pki::KeyFile| { let _: _ = <node::fuzz::DataDir>::keys(a, b); }; } }
    { fn f(a: &node::fuzz::DataDir, b: &pki::NodeIdentity, c: &str) -> Result<(), StartError> { <node::fuzz::DataDir>::write_certificate(a, b, c) } }
    { fn f() { |a: &node::fuzz::DataDir, b: &pki::NodeIdentity, c: &_| { let _: Result<(), StartError> = <node::fuzz::DataDir>::renew_identity(a, b, c); }; } }
    { fn f(a: &node::fuzz::DataDir, b: Option<&pki::UnlockKey>) -> Result<(), StartError> { <node::fuzz::DataDir>::recover_identity(a, b) } }
    { fn f(a: &node::fuzz::DataDir, b: &str) -> Result<Option<String>, StartError> { <node::fuzz::DataDir>::read_text(a, b) } }
    { fn f(it: node::fuzz::DataDir) -> impl Debug + Send + Sync + Unpin { it } }
    { fn f<'a>(it: node::fuzz::Greeting<'a>) { if let node::fuzz::Greeting { hello, is_heard } = it { let _: &'a types::api::Hello = hello; let _: bool = is_heard; } } }
    { fn f<'a>(it: node::fuzz::Greeting<'a>) -> impl Clone + Copy + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::fuzz::Greetings) { match it { node::fuzz::Greetings { .. } => {} } } }
    { fn f(a: &std::path::Path) -> Result<node::fuzz::Greetings, StartError> { <node::fuzz::Greetings>::load(a) } }
    { fn f(a: &mut node::fuzz::Greetings, b: sys::time::Instant, c: &types::Caller, d: node::fuzz::Greeting<'_>, e: &store::State, f: types::Lineage) -> node::fuzz::Verdict { <node::fuzz::Greetings>::judge(a, b, c, d, e, f) } }
    { fn f(a: &types::Status) -> Option<node::Stopped> { <node::fuzz::Greetings>::meaning(a) } }
    { fn f(it: node::fuzz::Greetings) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::fuzz::NodeFile) { let _: node::NodeFile = it; } }
    { fn f(it: node::fuzz::Phase) { let _: node::Phase = it; } }
    { fn f(it: node::fuzz::Verdict) { if let node::fuzz::Verdict::WelcomeNew(f0) = it { let _: Vec<u8> = f0; } } }
    { fn f(it: node::fuzz::Verdict) { if let node::fuzz::Verdict::Refused(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: node::fuzz::Verdict) { match it { node::fuzz::Verdict::Welcome | node::fuzz::Verdict::WelcomeNew { .. } | node::fuzz::Verdict::Refused { .. } => {} } } }
    { fn f(it: node::fuzz::Verdict) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn node_greeting() {
    { fn f<'a>(it: node::greeting::Greeting<'a>) { let _: node::fuzz::Greeting<'a> = it; } }
    { fn f(it: node::greeting::Greetings) { let _: node::fuzz::Greetings = it; } }
    { fn f(it: node::greeting::Verdict) { let _: node::fuzz::Verdict = it; } }
    { fn f(a: &store::State, b: types::NodeId, c: net::handler::Shown) -> net::handler::Demotion { node::greeting::demotion(a, b, c) } }
    { fn f(a: &store::State, b: types::NodeId) -> bool { node::greeting::is_demoted(a, b) } }
    { fn f(a: &types::api::Hello, b: types::Lineage, c: types::Revision) -> Result<(), types::Status> { node::greeting::same_history(a, b, c) } }
    { fn f(a: &store::State, b: types::NodeId) -> types::Status { node::greeting::taken_out(a, b) } }
}

fn node_rebuild() {
    { fn f(it: node::rebuild::Heir) { if let node::rebuild::Heir { node_id, addr, node, lock, voted, known } = it { let _: types::NodeId = node_id; let _: String = addr; let _: Option<types::object::Node> = node; let _: Option<Option<types::object::Sensitive>> = lock; let _: types::Term = voted; let _: types::Revision = known; } } }
    { fn f(it: node::rebuild::Heir) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: &str = node::rebuild::NEXT_LOG; }
    { fn f(it: node::rebuild::ReplaceError) { if let node::rebuild::ReplaceError::Undecided(f0) = it { let _: std::io::Error = f0; } } }
    { fn f(it: node::rebuild::ReplaceError) { if let node::rebuild::ReplaceError::Decided(f0) = it { let _: std::io::Error = f0; } } }
    { fn f(it: node::rebuild::ReplaceError) { match it { node::rebuild::ReplaceError::Undecided { .. } | node::rebuild::ReplaceError::Decided { .. } => {} } } }
    { fn f(it: node::rebuild::ReplaceError) -> impl Debug + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f(it: node::rebuild::WriteError) { if let node::rebuild::WriteError::Io(f0) = it { let _: std::io::Error = f0; } } }
    { fn f(it: node::rebuild::WriteError) { if let node::rebuild::WriteError::Log(f0) = it { let _: raft::recover::RecoverError = f0; } } }
    { fn f(it: node::rebuild::WriteError) { match it { node::rebuild::WriteError::Io { .. } | node::rebuild::WriteError::Log { .. } => {} } } }
    { fn f(it: node::rebuild::WriteError) -> impl Debug + From<raft::recover::RecoverError> + From<std::io::Error> + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path, c: &node::NodeFile) -> std::io::Result<Option<node::NodeFile>> { node::rebuild::finish(a, b, c) } }
    { fn f(a: &wal::LogReader, b: &wal::Recovered, c: &raft::recover::Snapshots) -> Result<(store::State, types::Revision), raft::recover::RecoverError> { node::rebuild::read_all(a, b, c) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path, c: &node::NodeFile, d: &str) -> Result<(), node::rebuild::ReplaceError> { node::rebuild::replace_log(a, b, c, d) } }
    { fn f(a: store::State, b: types::Lineage, c: node::rebuild::Heir, d: u64, e: &mut dyn sys::entropy::Entropy) -> (store::State, types::RaftId) { node::rebuild::succeed(a, b, c, d, e) } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path, c: &pki::Keyring, d: store::State, e: u64, f: &dyn Fn() -> Box<dyn sys::entropy::Entropy>) -> Result<(), node::rebuild::WriteError> { node::rebuild::write_log(a, b, c, d, e, f) } }
    { fn f(a: &std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path, c: &pki::Keyring, d: &store::State, e: u64, f: &dyn Fn() -> Box<dyn sys::entropy::Entropy>) -> Result<(), node::rebuild::WriteError> { node::rebuild::write_next(a, b, c, d, e, f) } }
}

fn node_recover() {
    { fn f(it: node::recover::Basis) { match it { node::recover::Basis::Log | node::recover::Basis::Snapshot => {} } } }
    { const _: () = assert!(node::recover::Basis::Log as i64 == 0 && node::recover::Basis::Snapshot as i64 == 1); }
    { fn f(it: node::recover::Basis) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::recover::Found) { if let node::recover::Found { node_id, cluster_id, lineage, last, uncommitted, unfinished, from_snapshot, left_out, revision, members, objects, addr } = it { let _: types::NodeId = node_id; let _: types::ClusterId = cluster_id; let _: types::Lineage = lineage; let _: types::Position = last; let _: u64 = uncommitted; let _: bool = unfinished; let _: bool = from_snapshot; let _: Option<types::Index> = left_out; let _: types::Revision = revision; let _: Vec<(types::Member, String)> = members; let _: Vec<(types::Kind, u64)> = objects; let _: String = addr; } } }
    { fn f(it: node::recover::Found) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::recover::Recovered) { if let node::recover::Recovered { lineage, parent, raft_id, addr, revision, aside, relocked, rerooted } = it { let _: types::Lineage = lineage; let _: types::Lineage = parent; let _: types::RaftId = raft_id; let _: String = addr; let _: types::Revision = revision; let _: std::path::PathBuf = aside; let _: bool = relocked; let _: bool = rerooted; } } }
    { fn f(it: node::recover::Recovered) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::recover::Recovery) { match it { node::recover::Recovery { .. } => {} } } }
    { fn f(a: &std::path::Path, b: node::recover::Basis, c: Option<&pki::UnlockKey>) -> Result<node::recover::Recovery, StartError> { <node::recover::Recovery>::open(a, b, c) } }
    { const fn f<'s>(a: &'s node::recover::Recovery) -> &'s node::recover::Found { <node::recover::Recovery>::found(a) } }
    { fn f(a: node::recover::Recovery, b: Option<String>) -> Result<node::recover::Recovered, StartError> { <node::recover::Recovery>::carry_out(a, b) } }
    { fn f(it: node::recover::Recovery) -> impl Debug + Send + Sync + Unpin { it } }
}

fn node_repair() {
    { fn f(it: node::repair::Repair) { match it { node::repair::Repair { .. } => {} } } }
    { fn f(a: &std::path::Path, b: Option<&pki::UnlockKey>) -> Result<Option<node::repair::Repair>, StartError> { <node::repair::Repair>::plan(a, b) } }
    { const fn f<'s>(a: &'s node::repair::Repair) -> &'s wal::repair::Plan { <node::repair::Repair>::what(a) } }
    { fn f(a: node::repair::Repair) -> Result<(), StartError> { <node::repair::Repair>::carry_out(a) } }
    { fn f(it: node::repair::Repair) -> impl Debug + Send + Sync + Unpin { it } }
    { fn f(a: &std::path::Path, b: Option<&pki::UnlockKey>) -> Result<Option<pki::Keyring>, StartError> { node::repair::data_keys(a, b) } }
}

fn node_restore() {
    { const _: &str = node::restore::NOT_TOLD; }
    { fn f(it: node::restore::Restored) { if let node::restore::Restored { node_id, raft_id, cluster_id, lineage, revision, addr } = it { let _: types::NodeId = node_id; let _: types::RaftId = raft_id; let _: types::ClusterId = cluster_id; let _: types::Lineage = lineage; let _: types::Revision = revision; let _: String = addr; } } }
    { fn f(it: node::restore::Restored) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &std::path::Path, b: &store::State) -> Result<(), StartError> { node::restore::check(a, b) } }
    { fn f(a: &std::path::Path, b: store::State, c: Option<String>, d: &str) -> Result<node::restore::Restored, StartError> { node::restore::restore(a, b, c, d) } }
}

fn pki() {
    { const _: u64 = pki::BACKDATED_MS; }
    { const _: &str = pki::CLOCKS; }
    { fn f(it: pki::Class) { if let pki::Class::Valid(f0) = it { let _: pki::Identity = f0; } } }
    { fn f(it: pki::Class) { if let pki::Class::Expired(f0) = it { let _: pki::Identity = f0; } } }
    { fn f(it: pki::Class) { match it { pki::Class::None | pki::Class::Valid { .. } | pki::Class::Expired { .. } => {} } } }
    { const fn f<'s>(a: &'s pki::Class) -> Option<&'s pki::Identity> { <pki::Class>::valid(a) } }
    { fn f(it: pki::Class) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Caller) -> impl From<pki::Class> { it } }
    { fn f(it: pki::Identity) { if let pki::Identity { node_id, role, cluster_id, not_before_ms, not_after_ms } = it { let _: types::NodeId = node_id; let _: types::Role = role; let _: types::ClusterId = cluster_id; let _: u64 = not_before_ms; let _: u64 = not_after_ms; } } }
    { const fn f(a: &pki::Identity, b: u64) -> bool { <pki::Identity>::is_expired(a, b) } }
    { fn f(it: pki::Identity) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::JoinToken) { match it { pki::JoinToken { .. } => {} } } }
    { fn f(a: &str, b: &mut dyn sys::entropy::Entropy) -> pki::JoinToken { <pki::JoinToken>::generate(a, b) } }
    { fn f(a: &pki::JoinToken) -> String { <pki::JoinToken>::digest(a) } }
    { fn f(a: &pki::JoinToken) -> [u8; 32] { <pki::JoinToken>::secret_digest(a) } }
    { fn f(a: &pki::JoinToken) -> types::ObjectId { <pki::JoinToken>::object_id(a) } }
    { fn f(a: &pki::JoinToken, b: &str) -> Result<(), pki::PkiError> { <pki::JoinToken>::verify_root(a, b) } }
    { fn f(it: pki::JoinToken) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::fmt::Display + std::str::FromStr<Err = pki::TokenError> { it } }
    { fn f(it: pki::KeyFile) { if let pki::KeyFile { node_key, data_keys, rotate, renew, lock } = it { let _: pki::PrivateKey = node_key; let _: Vec<pki::seal::DataKey> = data_keys; let _: bool = rotate; let _: bool = renew; let _: pki::keyfile::Lock = lock; } } }
    { fn f(a: pki::PrivateKey, b: pki::seal::DataKey) -> pki::KeyFile { <pki::KeyFile>::new(a, b) } }
    { fn f(a: &mut pki::KeyFile, b: pki::keyfile::Lock) { <pki::KeyFile>::follow(a, b) } }
    { fn f(a: &pki::KeyFile, b: &mut dyn sys::entropy::Entropy) -> zeroize::Zeroizing<String> { <pki::KeyFile>::encode(a, b) } }
    { fn f(it: pki::KeyFile) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::Keyring) { match it { pki::Keyring { .. } => {} } } }
    { fn f(a: impl std::iter::IntoIterator<Item = pki::seal::DataKey>) -> pki::Keyring { <pki::Keyring>::new(a) } }
    { fn f(a: &pki::Keyring) -> std::sync::Arc<pki::seal::DataKey> { <pki::Keyring>::newest(a) } }
    { fn f(a: &pki::Keyring, b: u64) -> Option<std::sync::Arc<pki::seal::DataKey>> { <pki::Keyring>::of(a, b) } }
    { fn f(a: &pki::Keyring, b: pki::seal::DataKey) { <pki::Keyring>::add(a, b) } }
    { fn f(a: &pki::Keyring, b: impl Fn(u64) -> bool) { <pki::Keyring>::retain(a, b) } }
    { fn f(a: &pki::Keyring, b: u64) -> bool { <pki::Keyring>::is_held(a, b) } }
    { fn f(it: pki::Keyring) -> impl Clone + Debug + From<pki::seal::DataKey> + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + for<'r> From<&'r pki::Keyring> + for<'r> From<&'r pki::seal::DataKey> { it } }
    { fn f(it: pki::LinkSettings) { if let pki::LinkSettings { server, client, issuer, .. } = it { let _: std::sync::Arc<::rustls::ServerConfig> = server; let _: std::sync::Arc<::rustls::ClientConfig> = client; let _: String = issuer; } } }
    { fn f(a: &pki::NodeIdentity, b: &str) -> Result<pki::LinkSettings, pki::PkiError> { <pki::LinkSettings>::new(a, b) } }
    { fn f(a: &pki::LinkSettings, b: &pki::LinkSettings) -> bool { <pki::LinkSettings>::trust_all_of(a, b) } }
    { fn f(a: &pki::LinkSettings, b: &[::rustls::pki_types::CertificateDer<'_>]) -> Result<(), pki::PkiError> { <pki::LinkSettings>::check(a, b) } }
    { fn f(it: pki::LinkSettings) -> impl Clone + Debug + Send + Sync + Unpin { it } }
    { fn f(it: pki::NodeIdentity) { match it { pki::NodeIdentity { .. } => {} } } }
    { fn f(a: &str, b: pki::PrivateKey) -> Result<pki::NodeIdentity, pki::PkiError> { <pki::NodeIdentity>::new(a, b) } }
    { fn f(a: &pki::NodeIdentity, b: &str, c: u64) -> Result<(), pki::PkiError> { <pki::NodeIdentity>::verify(a, b, c) } }
    { fn f(a: &pki::NodeIdentity, b: &str, c: u64) -> Result<(), pki::PkiError> { <pki::NodeIdentity>::verify_signed_by(a, b, c) } }
    { fn f(a: &pki::NodeIdentity, b: &str, c: u64) -> Result<(), pki::PkiError> { <pki::NodeIdentity>::verify_at_its_time(a, b, c) } }
    { const fn f<'s>(a: &'s pki::NodeIdentity) -> &'s pki::Identity { <pki::NodeIdentity>::identity(a) } }
    { fn f<'s>(a: &'s pki::NodeIdentity) -> &'s str { <pki::NodeIdentity>::chain_pem(a) } }
    { const fn f<'s>(a: &'s pki::NodeIdentity) -> &'s pki::PrivateKey { <pki::NodeIdentity>::key(a) } }
    { fn f(it: pki::NodeIdentity) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::Token(f0) = it { let _: pki::TokenError = f0; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::RootMismatch { expected, found } = it { let _: String = expected; let _: String = found; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::Unreadable { what } = it { let _: &'static str = what; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::TooLarge { what, limit } = it { let _: &'static str = what; let _: usize = limit; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::UnsupportedKey { what, found } = it { let _: &'static str = what; let _: &'static str = found; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::KeyMismatch { what } = it { let _: &'static str = what; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::UnfitRoot(f0) = it { let _: String = f0; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::RootExpired(f0) = it { let _: types::Timestamp = f0; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::NoIdentity(f0) = it { let _: &'static str = f0; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::Tls(f0) = it { let _: ::rustls::Error = f0; } } }
    { fn f(it: pki::PkiError) { if let pki::PkiError::Signing(f0) = it { let _: String = f0; } } }
    { fn f(it: pki::PkiError) { match it { pki::PkiError::Token { .. } | pki::PkiError::RootMismatch { .. } | pki::PkiError::Unreadable { .. } | pki::PkiError::TooLarge { .. } | pki::PkiError::UnsupportedKey { .. } | pki::PkiError::RequestSignature | pki::PkiError::KeyMismatch { .. } | pki::PkiError::NotAnAuthority | pki::PkiError::NoSuccessor | pki::PkiError::UnfitRoot { .. } | pki::PkiError::UnknownIssuer | pki::PkiError::RootExpired { .. } | pki::PkiError::NoIdentity { .. } | pki::PkiError::OtherSwarm | pki::PkiError::OtherProtocol | pki::PkiError::Tls { .. } | pki::PkiError::Signing { .. } => {} } } }
    { fn f(a: &pki::PkiError) -> String { <pki::PkiError>::hint(a) } }
    { fn f(it: pki::PkiError) -> impl Clone + Debug + From<pki::TokenError> + PartialEq + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f(it: types::Status) -> impl From<pki::PkiError> { it } }
    { fn f(it: pki::PrivateKey) { match it { pki::PrivateKey { .. } => {} } } }
    { fn f(a: &str, b: &'static str) -> Result<pki::PrivateKey, pki::PkiError> { <pki::PrivateKey>::from_pem(a, b) } }
    { fn f(a: &pki::PrivateKey) -> zeroize::Zeroizing<String> { <pki::PrivateKey>::to_pem(a) } }
    { fn f(a: &pki::PrivateKey) -> pki::keys::PublicKey { <pki::PrivateKey>::public(a) } }
    { fn f(it: pki::PrivateKey) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::RootCa) { match it { pki::RootCa { .. } => {} } } }
    { fn f(a: &pki::RootCa, b: &pki::RootCa, c: &mut dyn sys::entropy::Entropy) -> Result<String, pki::PkiError> { <pki::RootCa>::cross_sign(a, b, c) } }
    { fn f(a: pki::RootCa, b: String) -> pki::RootCa { <pki::RootCa>::succeeding(a, b) } }
    { fn f(a: &pki::RootCa, b: &str, c: types::ClusterId, d: u64, e: &mut dyn sys::entropy::Entropy) -> Result<(), pki::PkiError> { <pki::RootCa>::rehearse(a, b, c, d, e) } }
    { fn f(a: u64, b: &mut dyn sys::entropy::Entropy) -> Result<pki::RootCa, pki::PkiError> { <pki::RootCa>::generate(a, b) } }
    { fn f(a: &str, b: &str) -> Result<pki::RootCa, pki::PkiError> { <pki::RootCa>::load(a, b) } }
    { fn f<'s>(a: &'s pki::RootCa) -> &'s str { <pki::RootCa>::certificate_pem(a) } }
    { fn f<'s>(a: &'s pki::RootCa) -> &'s pki::PrivateKey { <pki::RootCa>::key(a) } }
    { fn f<'s>(a: &'s pki::RootCa) -> &'s str { <pki::RootCa>::issuer(a) } }
    { fn f(a: &pki::RootCa, b: &str, c: types::NodeId, d: types::Role, e: types::ClusterId, f: u64, g: std::time::Duration, h: &mut dyn sys::entropy::Entropy) -> Result<String, pki::PkiError> { <pki::RootCa>::sign_request(a, b, c, d, e, f, g, h) } }
    { fn f(it: pki::RootCa) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::RootFacts) { if let pki::RootFacts { pem, subject, not_before_ms, not_after_ms, issuer, path_length } = it { let _: String = pem; let _: String = subject; let _: u64 = not_before_ms; let _: u64 = not_after_ms; let _: String = issuer; let _: Option<u32> = path_length; } } }
    { fn f(it: pki::RootFacts) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::TokenError) { match it { pki::TokenError::Prefix | pki::TokenError::Version | pki::TokenError::Parts | pki::TokenError::Digest | pki::TokenError::Secret => {} } } }
    { const _: () = assert!(pki::TokenError::Prefix as i64 == 0 && pki::TokenError::Version as i64 == 1 && pki::TokenError::Parts as i64 == 2 && pki::TokenError::Digest as i64 == 3 && pki::TokenError::Secret as i64 == 4); }
    { const fn f(a: pki::TokenError) -> &'static str { <pki::TokenError>::hint(a) } }
    { fn f(it: pki::TokenError) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: pki::PkiError) -> impl From<pki::TokenError> { it } }
    { fn f(it: pki::Trust) { if let pki::Trust::Roots(f0) = it { let _: String = f0; } } }
    { fn f(it: pki::Trust) { match it { pki::Trust::Roots { .. } | pki::Trust::Anything => {} } } }
    { fn f(it: pki::Trust) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: &str = pki::UNKNOWN_ROOT; }
    { const _: &str = pki::UNLOCK_KEY_PREFIX; }
    { fn f(it: pki::UnlockKey) { match it { pki::UnlockKey { .. } => {} } } }
    { fn f(a: &mut dyn sys::entropy::Entropy) -> pki::UnlockKey { <pki::UnlockKey>::generate(a) } }
    { fn f(a: &[u8]) -> Option<pki::UnlockKey> { <pki::UnlockKey>::from_bytes(a) } }
    { const fn f<'s>(a: &'s pki::UnlockKey) -> &'s [u8; 32] { <pki::UnlockKey>::expose(a) } }
    { fn f(a: &pki::UnlockKey) -> zeroize::Zeroizing<String> { <pki::UnlockKey>::to_text(a) } }
    { fn f(a: &pki::UnlockKey) -> u64 { <pki::UnlockKey>::id(a) } }
    { fn f(it: pki::UnlockKey) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::str::FromStr<Err = pki::UnlockKeyError> + zeroize::Zeroize + zeroize::ZeroizeOnDrop { it } }
    { fn f(it: pki::UnlockKeyError) { match it { pki::UnlockKeyError::Prefix | pki::UnlockKeyError::Digits => {} } } }
    { const _: () = assert!(pki::UnlockKeyError::Prefix as i64 == 0 && pki::UnlockKeyError::Digits as i64 == 1); }
    { fn f(it: pki::UnlockKeyError) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { use skep::pki::ca; }
    { fn f(a: Option<&[u8]>) -> Result<(), pki::PkiError> { pki::check_protocol(a) } }
    { fn f(a: &str) -> Result<(), pki::PkiError> { pki::check_request(a) } }
    { fn f(a: Option<&[::rustls::pki_types::CertificateDer<'_>]>, b: u64) -> pki::Class { pki::classify(a, b) } }
    { fn f(a: Option<&pki::NodeIdentity>, b: pki::Trust) -> Result<std::sync::Arc<::rustls::ClientConfig>, pki::PkiError> { pki::client_config(a, b) } }
    { fn f(a: &str, b: i64) -> String { pki::clock_words(a, b) } }
    { const fn f(a: &::rustls::Error) -> bool { pki::concerns_time(a) } }
    { fn f(a: &::rustls::Error) -> (String, String) { pki::explain(a) } }
    { fn f(a: &mut dyn sys::entropy::Entropy) -> pki::PrivateKey { pki::generate_key(a) } }
    { use skep::pki::identity; }
    { fn f(a: &[u8]) -> Result<pki::Identity, pki::PkiError> { pki::identity_of(a) } }
    { fn f(a: &str) -> Result<pki::Identity, pki::PkiError> { pki::identity_of_pem(a) } }
    { fn f(a: &str, b: &str) -> Result<String, pki::PkiError> { pki::issuer_of(a, b) } }
    { use skep::pki::keyfile; }
    { use skep::pki::keys; }
    { fn f() -> ::rustls::pki_types::ServerName<'static> { pki::manager_name() } }
    { fn f(a: &str) -> String { pki::root_digest(a) } }
    { fn f(a: &str) -> Result<Vec<pki::RootFacts>, pki::PkiError> { pki::root_facts(a) } }
    { fn f(a: impl AsRef<[u8]>, b: impl AsRef<[u8]>) -> bool { pki::same_secret(a, b) } }
    { use skep::pki::seal; }
    { fn f(a: &pki::NodeIdentity, b: &str) -> Result<std::sync::Arc<::rustls::ServerConfig>, pki::PkiError> { pki::server_config(a, b) } }
    { fn f(a: types::NodeId) -> ::rustls::pki_types::ServerName<'static> { pki::server_name(a) } }
    { fn f(a: &pki::PrivateKey) -> Result<String, pki::PkiError> { pki::signing_request(a) } }
    { use skep::pki::tls; }
    { use skep::pki::token; }
}

fn pki_ca() {
    { const _: u64 = pki::ca::BACKDATED_MS; }
    { const _: &str = pki::ca::ROOT_NAME; }
    { fn f(it: pki::ca::RootCa) { let _: pki::RootCa = it; } }
    { fn f(it: pki::ca::RootFacts) { let _: pki::RootFacts = it; } }
    { fn f(a: &str) -> Result<(), pki::PkiError> { pki::ca::check_request(a) } }
    { fn f(a: &str) -> Result<Vec<pki::RootFacts>, pki::PkiError> { pki::ca::root_facts(a) } }
}

fn pki_identity() {
    { fn f(it: pki::identity::Class) { let _: pki::Class = it; } }
    { fn f(it: pki::identity::Identity) { let _: pki::Identity = it; } }
    { fn f(it: pki::identity::NodeIdentity) { let _: pki::NodeIdentity = it; } }
    { fn f(a: Option<&[::rustls::pki_types::CertificateDer<'_>]>, b: u64) -> pki::Class { pki::identity::classify(a, b) } }
    { fn f(a: &[u8]) -> Result<pki::Identity, pki::PkiError> { pki::identity::identity_of(a) } }
    { fn f(a: &str) -> Result<pki::Identity, pki::PkiError> { pki::identity::identity_of_pem(a) } }
    { fn f(a: &str, b: &str) -> Result<String, pki::PkiError> { pki::identity::issuer_of(a, b) } }
}

fn pki_keyfile() {
    { fn f(it: pki::keyfile::KeyFile) { let _: pki::KeyFile = it; } }
    { fn f(it: pki::keyfile::KeyFileError) { if let pki::keyfile::KeyFileError::Damaged(f0) = it { let _: &'static str = f0; } } }
    { fn f(it: pki::keyfile::KeyFileError) { if let pki::keyfile::KeyFileError::Newer { min_reader } = it { let _: u32 = min_reader; } } }
    { fn f(it: pki::keyfile::KeyFileError) { match it { pki::keyfile::KeyFileError::Damaged { .. } | pki::keyfile::KeyFileError::Newer { .. } | pki::keyfile::KeyFileError::WrongKey => {} } } }
    { fn f(it: pki::keyfile::KeyFileError) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: pki::keyfile::Lock) { if let pki::keyfile::Lock { key, version } = it { let _: Option<pki::UnlockKey> = key; let _: types::Revision = version; } } }
    { fn f(a: &pki::keyfile::Lock, b: &pki::keyfile::Lock) -> pki::keyfile::Word { <pki::keyfile::Lock>::judge(a, b) } }
    { fn f(it: pki::keyfile::Lock) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::keyfile::Locked) { match it { pki::keyfile::Locked { .. } => {} } } }
    { fn f(a: &pki::keyfile::Locked, b: &pki::UnlockKey) -> Result<pki::KeyFile, pki::keyfile::KeyFileError> { <pki::keyfile::Locked>::unlock(a, b) } }
    { fn f(it: pki::keyfile::Locked) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::keyfile::Read) { if let pki::keyfile::Read::Open(f0) = it { let _: pki::KeyFile = f0; } } }
    { fn f(it: pki::keyfile::Read) { if let pki::keyfile::Read::Locked(f0) = it { let _: pki::keyfile::Locked = f0; } } }
    { fn f(it: pki::keyfile::Read) { match it { pki::keyfile::Read::Open { .. } | pki::keyfile::Read::Locked { .. } => {} } } }
    { fn f(it: pki::keyfile::Read) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: pki::keyfile::Word) { match it { pki::keyfile::Word::Old | pki::keyfile::Word::New | pki::keyfile::Word::Contradiction => {} } } }
    { const _: () = assert!(pki::keyfile::Word::Old as i64 == 0 && pki::keyfile::Word::New as i64 == 1 && pki::keyfile::Word::Contradiction as i64 == 2); }
    { fn f(it: pki::keyfile::Word) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &str) -> Result<pki::keyfile::Read, pki::keyfile::KeyFileError> { pki::keyfile::read(a) } }
}

fn pki_keys() {
    { fn f(it: pki::keys::PrivateKey) { let _: pki::PrivateKey = it; } }
    { fn f(it: pki::keys::PublicKey) { match it { pki::keys::PublicKey { .. } => {} } } }
    { fn f(it: pki::keys::PublicKey) -> impl ::rcgen::PublicKeyData + Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &mut dyn sys::entropy::Entropy) -> pki::PrivateKey { pki::keys::generate_key(a) } }
    { fn f(a: &pki::PrivateKey) -> Result<String, pki::PkiError> { pki::keys::signing_request(a) } }
}

fn pki_seal() {
    { fn f(it: pki::seal::DataKey) { match it { pki::seal::DataKey { .. } => {} } } }
    { fn f(a: &mut dyn sys::entropy::Entropy) -> pki::seal::DataKey { <pki::seal::DataKey>::generate(a) } }
    { const fn f(a: [u8; 32]) -> pki::seal::DataKey { <pki::seal::DataKey>::from_bytes(a) } }
    { fn f(a: &[u8], b: &[u8; 32], c: u32) -> pki::seal::DataKey { <pki::seal::DataKey>::from_passphrase(a, b, c) } }
    { const fn f<'s>(a: &'s pki::seal::DataKey) -> &'s [u8; 32] { <pki::seal::DataKey>::expose(a) } }
    { fn f(a: &pki::seal::DataKey) -> u64 { <pki::seal::DataKey>::id(a) } }
    { fn f(it: pki::seal::DataKey) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + zeroize::Zeroize + zeroize::ZeroizeOnDrop { it } }
    { fn f(it: pki::Keyring) -> impl From<pki::seal::DataKey> + for<'r> From<&'r pki::seal::DataKey> { it } }
    { const _: usize = pki::seal::SALT_BYTES; }
    { fn f(it: pki::seal::SealBroken) { match it { pki::seal::SealBroken => {} } } }
    { fn f(it: pki::seal::SealBroken) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: pki::seal::SegmentKey) { match it { pki::seal::SegmentKey { .. } => {} } } }
    { fn f(a: &pki::seal::DataKey, b: &[u8; 32]) -> pki::seal::SegmentKey { <pki::seal::SegmentKey>::derive(a, b) } }
    { fn f(a: &pki::seal::SegmentKey, b: u64, c: &[u8], d: &mut Vec<u8>) { <pki::seal::SegmentKey>::seal_in_place(a, b, c, d) } }
    { fn f(a: &pki::seal::SegmentKey, b: u64, c: &[u8], d: &mut [u8]) -> [u8; 16] { <pki::seal::SegmentKey>::seal_slice(a, b, c, d) } }
    { fn f(a: &pki::seal::SegmentKey, b: u64, c: &[u8], d: &mut Vec<u8>) -> Result<(), pki::seal::SealBroken> { <pki::seal::SegmentKey>::open_in_place(a, b, c, d) } }
    { fn f(it: pki::seal::SegmentKey) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: usize = pki::seal::TAG_BYTES; }
}

fn pki_tls() {
    { fn f(it: pki::tls::LinkSettings) { let _: pki::LinkSettings = it; } }
    { const _: &[u8] = pki::tls::PROTOCOL; }
    { fn f(it: pki::tls::Trust) { let _: pki::Trust = it; } }
    { fn f(a: Option<&[u8]>) -> Result<(), pki::PkiError> { pki::tls::check_protocol(a) } }
    { fn f(a: Option<&pki::NodeIdentity>, b: pki::Trust) -> Result<std::sync::Arc<::rustls::ClientConfig>, pki::PkiError> { pki::tls::client_config(a, b) } }
    { fn f() -> ::rustls::pki_types::ServerName<'static> { pki::tls::manager_name() } }
    { fn f(a: &pki::NodeIdentity, b: &str) -> Result<std::sync::Arc<::rustls::ServerConfig>, pki::PkiError> { pki::tls::server_config(a, b) } }
    { fn f(a: types::NodeId) -> ::rustls::pki_types::ServerName<'static> { pki::tls::server_name(a) } }
}

fn pki_token() {
    { fn f(it: pki::token::JoinToken) { let _: pki::JoinToken = it; } }
    { fn f(it: pki::token::TokenError) { let _: pki::TokenError = it; } }
    { fn f(a: &str) -> String { pki::token::root_digest(a) } }
    { fn f(a: impl AsRef<[u8]>, b: impl AsRef<[u8]>) -> bool { pki::token::same_secret(a, b) } }
}

fn raft() {
    { fn f(it: raft::Applied) { if let raft::Applied { position, members, mark, replicated, state_bytes } = it { let _: types::Position = position; let _: Vec<(types::Index, bool)> = members; let _: Option<types::log::StateHash> = mark; let _: Option<raft::Replicated> = replicated; let _: u64 = state_bytes; } } }
    { fn f(it: raft::Applied) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Effects) { if let raft::Effects { messages, persist, install, apply, replies, fetch, create_snapshot, fetch_snapshot, compact, leadership, peers, stop, happened } = it { let _: Vec<raft::Outgoing> = messages; let _: Vec<(wal::Persist, Vec<raft::Outgoing>)> = persist; let _: Option<types::Position> = install; let _: Vec<(::raft::eraftpb::Entry, Option<raft::Token>)> = apply; let _: Vec<raft::Reply> = replies; let _: Vec<raft::Fetch> = fetch; let _: bool = create_snapshot; let _: Option<raft::FetchSnapshot> = fetch_snapshot; let _: Option<types::Index> = compact; let _: Option<raft::Leadership> = leadership; let _: Option<Vec<types::Member>> = peers; let _: Option<raft::Stop> = stop; let _: Vec<raft::journal::Happened> = happened; } } }
    { fn f(it: raft::Effects) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Event) { if let raft::Event::Peer { from, message } = it { let _: types::NodeId = from; let _: ::raft::eraftpb::Message = message; } } }
    { fn f(it: raft::Event) { if let raft::Event::Propose { token, command } = it { let _: raft::Token = token; let _: ::bytes::Bytes = command; } } }
    { fn f(it: raft::Event) { if let raft::Event::Read { token } = it { let _: raft::Token = token; } } }
    { fn f(it: raft::Event) { if let raft::Event::Order { token, order } = it { let _: raft::Token = token; let _: raft::Order = order; } } }
    { fn f(it: raft::Event) { if let raft::Event::Persisted { number } = it { let _: u64 = number; } } }
    { fn f(it: raft::Event) { if let raft::Event::Applied(f0) = it { let _: raft::Applied = f0; } } }
    { fn f(it: raft::Event) { if let raft::Event::Fetched { fetch, entries } = it { let _: raft::Fetch = fetch; let _: Vec<::raft::eraftpb::Entry> = entries; } } }
    { fn f(it: raft::Event) { if let raft::Event::SnapshotCreated { mark } = it { let _: raft::SnapshotMark = mark; } } }
    { fn f(it: raft::Event) { if let raft::Event::SnapshotFetched { position, bytes } = it { let _: types::Position = position; let _: u64 = bytes; } } }
    { fn f(it: raft::Event) { if let raft::Event::SnapshotNotFetched { position } = it { let _: types::Position = position; } } }
    { fn f(it: raft::Event) { if let raft::Event::SnapshotServing { node } = it { let _: types::NodeId = node; } } }
    { fn f(it: raft::Event) { if let raft::Event::Link { node, up, refused } = it { let _: types::NodeId = node; let _: bool = up; let _: bool = refused; } } }
    { fn f(it: raft::Event) { if let raft::Event::Unreachable { node } = it { let _: types::NodeId = node; } } }
    { fn f(it: raft::Event) { if let raft::Event::Measured { node, rtt_us, sync_us, mark } = it { let _: types::NodeId = node; let _: u64 = rtt_us; let _: u64 = sync_us; let _: (types::Index, u128) = mark; } } }
    { fn f(it: raft::Event) { if let raft::Event::PeerDisk { node, level } = it { let _: types::NodeId = node; let _: types::api::DiskLevel = level; } } }
    { fn f(it: raft::Event) { if let raft::Event::Retire { upto } = it { let _: types::Index = upto; } } }
    { fn f(it: raft::Event) { if let raft::Event::SnapshotUnreadable { position } = it { let _: types::Position = position; } } }
    { fn f(it: raft::Event) { if let raft::Event::Unreadable { upto } = it { let _: types::Index = upto; } } }
    { fn f(it: raft::Event) { if let raft::Event::DiskSpace(f0) = it { let _: types::api::DiskSpace = f0; } } }
    { fn f(it: raft::Event) { if let raft::Event::OwnSync { sync_us } = it { let _: u64 = sync_us; } } }
    { fn f(it: raft::Event) { if let raft::Event::Rotten { what } = it { let _: String = what; } } }
    { fn f(it: raft::Event) { match it { raft::Event::Tick | raft::Event::Peer { .. } | raft::Event::Propose { .. } | raft::Event::Read { .. } | raft::Event::Order { .. } | raft::Event::Persisted { .. } | raft::Event::Applied { .. } | raft::Event::Fetched { .. } | raft::Event::SnapshotCreated { .. } | raft::Event::SnapshotFailed | raft::Event::SnapshotFetched { .. } | raft::Event::SnapshotNotFetched { .. } | raft::Event::SnapshotServing { .. } | raft::Event::Link { .. } | raft::Event::Unreachable { .. } | raft::Event::Measured { .. } | raft::Event::PeerDisk { .. } | raft::Event::Retire { .. } | raft::Event::SnapshotUnreadable { .. } | raft::Event::Unreadable { .. } | raft::Event::DiskSpace { .. } | raft::Event::OwnSync { .. } | raft::Event::Rotten { .. } | raft::Event::Stopping => {} } } }
    { fn f(it: raft::Event) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Fetch) { if let raft::Fetch { low, high, max_bytes, .. } = it { let _: types::Index = low; let _: types::Index = high; let _: u64 = max_bytes; } } }
    { fn f(it: raft::Fetch) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::FetchSnapshot) { if let raft::FetchSnapshot { from, mark } = it { let _: types::NodeId = from; let _: raft::SnapshotMark = mark; } } }
    { fn f(it: raft::FetchSnapshot) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Leadership) { if let raft::Leadership { leader, serving, term } = it { let _: Option<types::NodeId> = leader; let _: bool = serving; let _: types::Term = term; } } }
    { fn f(it: raft::Leadership) -> impl Clone + Copy + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Order) { if let raft::Order::Transfer { to } = it { let _: Option<types::NodeId> = to; } } }
    { fn f(it: raft::Order) { if let raft::Order::Join { node_id, addr, feature_level } = it { let _: types::NodeId = node_id; let _: String = addr; let _: u32 = feature_level; } } }
    { fn f(it: raft::Order) { if let raft::Order::Leave { node_id, force, for_good } = it { let _: types::NodeId = node_id; let _: bool = force; let _: bool = for_good; } } }
    { fn f(it: raft::Order) { if let raft::Order::SetAddress { node_id, addr } = it { let _: types::NodeId = node_id; let _: String = addr; } } }
    { fn f(it: raft::Order) { match it { raft::Order::Transfer { .. } | raft::Order::Snapshot | raft::Order::Join { .. } | raft::Order::Leave { .. } | raft::Order::SetAddress { .. } => {} } } }
    { fn f(it: raft::Order) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::OrderResult) { if let raft::OrderResult::Done(f0) = it { let _: types::api::Answer = f0; } } }
    { fn f(it: raft::OrderResult) { if let raft::OrderResult::Refused(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: raft::OrderResult) { match it { raft::OrderResult::Done { .. } | raft::OrderResult::Refused { .. } | raft::OrderResult::Uncertain | raft::OrderResult::Again => {} } } }
    { fn f(it: raft::OrderResult) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Outgoing) { if let raft::Outgoing { to, message } = it { let _: types::NodeId = to; let _: ::raft::eraftpb::Message = message; } } }
    { fn f(it: raft::Outgoing) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Replicated) { if let raft::Replicated { members, next_raft_id, settings } = it { let _: Vec<types::Member> = members; let _: types::RaftId = next_raft_id; let _: types::object::RaftSettings = settings; } } }
    { fn f(it: raft::Replicated) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Reply) { if let raft::Reply::NotLeader(f0) = it { let _: raft::Token = f0; } } }
    { fn f(it: raft::Reply) { if let raft::Reply::Overloaded(f0) = it { let _: raft::Token = f0; } } }
    { fn f(it: raft::Reply) { if let raft::Reply::Refused(f0, f1) = it { let _: raft::Token = f0; let _: types::Status = f1; } } }
    { fn f(it: raft::Reply) { if let raft::Reply::Lost(f0) = it { let _: raft::Token = f0; } } }
    { fn f(it: raft::Reply) { if let raft::Reply::Uncertain(f0) = it { let _: raft::Token = f0; } } }
    { fn f(it: raft::Reply) { if let raft::Reply::ReadReady(f0) = it { let _: Vec<raft::Token> = f0; } } }
    { fn f(it: raft::Reply) { if let raft::Reply::ReadFailed(f0) = it { let _: Vec<raft::Token> = f0; } } }
    { fn f(it: raft::Reply) { if let raft::Reply::Order(f0, f1) = it { let _: raft::Token = f0; let _: raft::OrderResult = f1; } } }
    { fn f(it: raft::Reply) { match it { raft::Reply::NotLeader { .. } | raft::Reply::Overloaded { .. } | raft::Reply::Refused { .. } | raft::Reply::Lost { .. } | raft::Reply::Uncertain { .. } | raft::Reply::ReadReady { .. } | raft::Reply::ReadFailed { .. } | raft::Reply::Order { .. } => {} } } }
    { fn f(it: raft::Reply) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Report) { let _: types::api::RaftReport = it; } }
    { fn f(it: raft::SnapshotMark) { if let raft::SnapshotMark { position, configuration, bytes } = it { let _: types::Position = position; let _: types::log::Configuration = configuration; let _: u64 = bytes; } } }
    { fn f(it: raft::SnapshotMark) -> impl Clone + Debug + Default + Eq + From<wal::SnapshotMeta> + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Stop) { if let raft::Stop::Fenced(f0) = it { let _: String = f0; } } }
    { fn f(it: raft::Stop) { if let raft::Stop::Outvoted(f0) = it { let _: String = f0; } } }
    { fn f(it: raft::Stop) { if let raft::Stop::Rotten(f0) = it { let _: String = f0; } } }
    { fn f(it: raft::Stop) { match it { raft::Stop::Removed | raft::Stop::Fenced { .. } | raft::Stop::Outvoted { .. } | raft::Stop::Rotten { .. } => {} } } }
    { fn f(it: raft::Stop) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: node::Stopped) -> impl From<raft::Stop> { it } }
    { fn f(it: raft::Timing) { if let raft::Timing { tick_ms, election_ticks } = it { let _: u64 = tick_ms; let _: usize = election_ticks; } } }
    { const fn f(a: types::object::Profile) -> raft::Timing { <raft::Timing>::of(a) } }
    { fn f(it: raft::Timing) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::Token) { let _: u64 = it; } }
    { use skep::raft::failover; }
    { use skep::raft::journal; }
    { use skep::raft::logger; }
    { use skep::raft::machine; }
    { use skep::raft::orders; }
    { use skep::raft::reads; }
    { use skep::raft::recover; }
    { use skep::raft::run; }
    { use skep::raft::storage; }
    { use skep::raft::validate; }
}

fn raft_failover() {
    { fn f(it: raft::failover::Failover) { match it { raft::failover::Failover { .. } => {} } } }
    { fn f(a: &mut raft::failover::Failover, b: sys::time::Instant, c: u64, d: u64, e: u32, f: std::time::Duration) -> bool { <raft::failover::Failover>::leader_died(a, b, c, d, e, f) } }
    { fn f(a: &mut raft::failover::Failover, b: sys::time::Instant, c: u32, d: std::time::Duration) { <raft::failover::Failover>::majority_returned(a, b, c, d) } }
    { fn f(a: &raft::failover::Failover, b: u64, c: u64) -> bool { <raft::failover::Failover>::has_forgotten(a, b, c) } }
    { const fn f(a: &mut raft::failover::Failover) { <raft::failover::Failover>::timed_out(a) } }
    { fn f(a: &raft::failover::Failover) -> raft::journal::Cause { <raft::failover::Failover>::cause(a) } }
    { fn f(a: &mut raft::failover::Failover, b: sys::time::Instant, c: std::time::Duration, d: u64) { <raft::failover::Failover>::duel_lost(a, b, c, d) } }
    { fn f(a: &mut raft::failover::Failover) { <raft::failover::Failover>::cancel(a) } }
    { fn f(a: &mut raft::failover::Failover, b: sys::time::Instant, c: impl FnOnce() -> u64) -> bool { <raft::failover::Failover>::due(a, b, c) } }
    { const fn f(a: &raft::failover::Failover) -> Option<sys::time::Instant> { <raft::failover::Failover>::deadline(a) } }
    { fn f(it: raft::failover::Failover) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::failover::Timeout) { match it { raft::failover::Timeout { .. } => {} } } }
    { fn f(a: &mut raft::failover::Timeout, b: u64, c: u64, d: u64, e: u8, f: usize) -> usize { <raft::failover::Timeout>::get(a, b, c, d, e, f) } }
    { fn f(it: raft::failover::Timeout) -> impl Clone + Copy + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: u64, b: u64, c: u64, d: u8, e: usize) -> usize { raft::failover::election_timeout(a, b, c, d, e) } }
    { fn f(a: u64, b: u64, c: u64, d: u8) -> u64 { raft::failover::spread(a, b, c, d) } }
    { fn f(a: u64, b: u64) -> std::time::Duration { raft::failover::turn(a, b) } }
}

fn raft_journal() {
    { fn f(it: raft::journal::Cause) { match it { raft::journal::Cause::Timeout | raft::journal::Cause::LeaderGone | raft::journal::Cause::Refused | raft::journal::Cause::MajorityBack | raft::journal::Cause::Alone => {} } } }
    { const _: () = assert!(raft::journal::Cause::Timeout as i64 == 0 && raft::journal::Cause::LeaderGone as i64 == 1 && raft::journal::Cause::Refused as i64 == 2 && raft::journal::Cause::MajorityBack as i64 == 3 && raft::journal::Cause::Alone as i64 == 4); }
    { fn f(it: raft::journal::Cause) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::Campaigned { term, cause } = it { let _: types::Term = term; let _: raft::journal::Cause = cause; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::BecameLeader { term } = it { let _: types::Term = term; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::Follows { leader, term } = it { let _: types::RaftId = leader; let _: types::Term = term; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::LostLeader { term } = it { let _: types::Term = term; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::HandsOver { to } = it { let _: types::RaftId = to; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::LinkUp { node } = it { let _: types::NodeId = node; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::LinkDown { node, refused } = it { let _: types::NodeId = node; let _: bool = refused; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::Member { index, accepted, voters } = it { let _: types::Index = index; let _: bool = accepted; let _: u32 = voters; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::SnapshotWritten { index, bytes } = it { let _: types::Index = index; let _: u64 = bytes; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::SnapshotOffered { index } = it { let _: types::Index = index; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::SnapshotNotFetched { index } = it { let _: types::Index = index; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::SnapshotInstalled { index } = it { let _: types::Index = index; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::SlowSync { times, ms } = it { let _: u32 = times; let _: u64 = ms; } } }
    { fn f(it: raft::journal::Happened) { if let raft::journal::Happened::HashesDiffer { index } = it { let _: types::Index = index; } } }
    { fn f(it: raft::journal::Happened) { match it { raft::journal::Happened::Campaigned { .. } | raft::journal::Happened::BecameLeader { .. } | raft::journal::Happened::Follows { .. } | raft::journal::Happened::LostLeader { .. } | raft::journal::Happened::HandsOver { .. } | raft::journal::Happened::LinkUp { .. } | raft::journal::Happened::LinkDown { .. } | raft::journal::Happened::Member { .. } | raft::journal::Happened::SnapshotWritten { .. } | raft::journal::Happened::SnapshotFailed | raft::journal::Happened::SnapshotOffered { .. } | raft::journal::Happened::SnapshotNotFetched { .. } | raft::journal::Happened::SnapshotInstalled { .. } | raft::journal::Happened::SlowSync { .. } | raft::journal::Happened::DiskStalled | raft::journal::Happened::HashesDiffer { .. } | raft::journal::Happened::Fenced => {} } } }
    { const fn f(a: &raft::journal::Happened) -> &'static str { <raft::journal::Happened>::kind(a) } }
    { fn f(it: raft::journal::Happened) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::fmt::Display { it } }
    { fn f(it: raft::journal::Journal) { match it { raft::journal::Journal { .. } => {} } } }
    { fn f(a: &mut raft::journal::Journal, b: sys::time::Instant, c: impl std::iter::IntoIterator<Item = raft::journal::Happened>) { <raft::journal::Journal>::extend(a, b, c) } }
    { fn f(a: &raft::journal::Journal, b: sys::time::Instant) -> Vec<types::api::RaftEvent> { <raft::journal::Journal>::show(a, b) } }
    { fn f(it: raft::journal::Journal) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: usize = raft::journal::KEPT; }
}

fn raft_logger() {
    { fn f() -> slog::Logger { raft::logger::logger() } }
}

fn raft_machine() {
    { fn f(it: raft::machine::Durable) { if let raft::machine::Durable { hard_state, last } = it { let _: wal::HardState = hard_state; let _: types::Position = last; } } }
    { fn f(it: raft::machine::Durable) -> impl Clone + Copy + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::machine::Machine) { match it { raft::machine::Machine { .. } => {} } } }
    { fn f(a: sys::time::Instant, b: raft::machine::Options) -> Result<raft::machine::Machine, ::raft::Error> { <raft::machine::Machine>::new(a, b) } }
    { fn f(a: &mut raft::machine::Machine, b: sys::time::Instant, c: raft::Event) { <raft::machine::Machine>::step(a, b, c) } }
    { fn f(a: &mut raft::machine::Machine, b: sys::time::Instant) -> raft::Effects { <raft::machine::Machine>::finish(a, b) } }
    { fn f(a: &raft::machine::Machine) -> Option<sys::time::Instant> { <raft::machine::Machine>::deadline(a) } }
    { fn f(a: &raft::machine::Machine) -> std::time::Duration { <raft::machine::Machine>::tick_interval(a) } }
    { const fn f(a: &raft::machine::Machine) -> raft::Leadership { <raft::machine::Machine>::leadership(a) } }
    { const fn f(a: &raft::machine::Machine) -> raft::machine::Durable { <raft::machine::Machine>::durable(a) } }
    { fn f(a: &raft::machine::Machine) -> Option<types::log::StateHash> { <raft::machine::Machine>::last_mark(a) } }
    { fn f<'s>(a: &'s raft::machine::Machine) -> &'s [types::Member] { <raft::machine::Machine>::members(a) } }
    { fn f(a: &raft::machine::Machine, b: sys::time::Instant) -> raft::Report { <raft::machine::Machine>::report(a, b) } }
    { fn f(a: &raft::machine::Machine, b: &mut raft::Report) { <raft::machine::Machine>::update_indexes(a, b) } }
    { fn f(it: raft::machine::Machine) -> impl Debug + Send + Unpin + UnwindSafe { it } }
    { fn f(it: raft::machine::Options) { if let raft::machine::Options { raft_id, node_id, lineage, profile, pace, seed, nonce, log, applied, replicated, log_bytes, log_ends, hard_state, persist_number } = it { let _: types::RaftId = raft_id; let _: types::NodeId = node_id; let _: types::Lineage = lineage; let _: types::object::Profile = profile; let _: raft::machine::Pace = pace; let _: u64 = seed; let _: u64 = nonce; let _: raft::storage::LogView = log; let _: types::Index = applied; let _: raft::Replicated = replicated; let _: u64 = log_bytes; let _: Vec<(types::Index, u64)> = log_ends; let _: wal::HardState = hard_state; let _: u64 = persist_number; } } }
    { fn f(it: raft::machine::Options) -> impl Debug + Send + Unpin + UnwindSafe { it } }
    { fn f(it: raft::machine::Pace) { if let raft::machine::Pace { busy_entries, window, batch, linger, lag } = it { let _: u64 = busy_entries; let _: std::time::Duration = window; let _: usize = batch; let _: std::time::Duration = linger; let _: std::time::Duration = lag; } } }
    { fn f(it: raft::machine::Pace) -> impl Clone + Copy + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn raft_orders() {
    { fn f(it: raft::orders::Orders) { if let raft::orders::Orders { waiting, proposed, transfer, snapshots, addresses } = it { let _: std::collections::VecDeque<raft::orders::Wanted> = waiting; let _: Option<raft::orders::Proposed> = proposed; let _: Option<raft::orders::Transfer> = transfer; let _: Vec<raft::Token> = snapshots; let _: Vec<(types::Index, types::Term, raft::Token)> = addresses; } } }
    { fn f(a: &mut raft::orders::Orders, b: raft::orders::Wanted) -> bool { <raft::orders::Orders>::want(a, b) } }
    { fn f(a: &raft::orders::Orders, b: types::NodeId) -> bool { <raft::orders::Orders>::concerns(a, b) } }
    { fn f(a: &mut raft::orders::Orders) -> Vec<raft::Reply> { <raft::orders::Orders>::leadership_ended(a) } }
    { fn f(it: raft::orders::Orders) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::orders::Proposed) { if let raft::orders::Proposed { token, index, term, change, node_id } = it { let _: Option<raft::Token> = token; let _: types::Index = index; let _: types::Term = term; let _: types::MemberChange = change; let _: types::NodeId = node_id; } } }
    { fn f(it: raft::orders::Proposed) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::orders::Transfer) { if let raft::orders::Transfer { token, to, term, ended } = it { let _: Option<raft::Token> = token; let _: types::RaftId = to; let _: types::Term = term; let _: Option<sys::time::Instant> = ended; } } }
    { fn f(it: raft::orders::Transfer) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::orders::Wanted) { if let raft::orders::Wanted { token, node_id, kind, force } = it { let _: Option<raft::Token> = token; let _: types::NodeId = node_id; let _: raft::orders::WantedKind = kind; let _: bool = force; } } }
    { fn f(it: raft::orders::Wanted) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::orders::WantedKind) { if let raft::orders::WantedKind::Join(f0) = it { let _: String = f0; } } }
    { fn f(it: raft::orders::WantedKind) { if let raft::orders::WantedKind::Promote(f0) = it { let _: types::RaftId = f0; } } }
    { fn f(it: raft::orders::WantedKind) { match it { raft::orders::WantedKind::Join { .. } | raft::orders::WantedKind::Promote { .. } | raft::orders::WantedKind::Remove | raft::orders::WantedKind::Leave => {} } } }
    { fn f(it: raft::orders::WantedKind) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn raft_reads() {
    { fn f(it: raft::reads::Reads) { match it { raft::reads::Reads { .. } => {} } } }
    { fn f(a: u64) -> raft::reads::Reads { <raft::reads::Reads>::new(a) } }
    { fn f(a: &mut raft::reads::Reads, b: sys::time::Instant, c: raft::Token) { <raft::reads::Reads>::add(a, b, c) } }
    { fn f(a: &raft::reads::Reads) -> bool { <raft::reads::Reads>::is_empty(a) } }
    { fn f(a: &raft::reads::Reads) -> usize { <raft::reads::Reads>::len(a) } }
    { fn f(a: &raft::reads::Reads) -> bool { <raft::reads::Reads>::can_begin(a) } }
    { fn f(a: &mut raft::reads::Reads, b: sys::time::Instant, c: std::time::Duration) -> Vec<Vec<u8>> { <raft::reads::Reads>::begin(a, b, c) } }
    { fn f(a: &mut raft::reads::Reads, b: &[u8], c: types::Index) { <raft::reads::Reads>::confirm(a, b, c) } }
    { fn f(a: &mut raft::reads::Reads, b: types::Index) -> Vec<raft::Token> { <raft::reads::Reads>::ready(a, b) } }
    { fn f(a: &mut raft::reads::Reads, b: sys::time::Instant, c: std::time::Duration) -> Vec<raft::Token> { <raft::reads::Reads>::expire(a, b, c) } }
    { fn f(a: &raft::reads::Reads, b: std::time::Duration) -> Option<sys::time::Instant> { <raft::reads::Reads>::next_retry(a, b) } }
    { fn f(it: raft::reads::Reads) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::reads::Token) { let _: u64 = it; } }
}

fn raft_recover() {
    { fn f(it: raft::recover::RecoverError) { if let raft::recover::RecoverError::Wal(f0) = it { let _: wal::WalError = f0; } } }
    { fn f(it: raft::recover::RecoverError) { if let raft::recover::RecoverError::Read(f0) = it { let _: wal::ReadError = f0; } } }
    { fn f(it: raft::recover::RecoverError) { if let raft::recover::RecoverError::Snapshot { index, source } = it { let _: types::Index = index; let _: store::SnapshotError = source; } } }
    { fn f(it: raft::recover::RecoverError) { if let raft::recover::RecoverError::Mismatch { index } = it { let _: types::Index = index; } } }
    { fn f(it: raft::recover::RecoverError) { if let raft::recover::RecoverError::Apply(f0) = it { let _: apply::ApplyError = f0; } } }
    { fn f(it: raft::recover::RecoverError) { match it { raft::recover::RecoverError::Wal { .. } | raft::recover::RecoverError::Read { .. } | raft::recover::RecoverError::Snapshot { .. } | raft::recover::RecoverError::Mismatch { .. } | raft::recover::RecoverError::Apply { .. } => {} } } }
    { const fn f(a: &raft::recover::RecoverError) -> bool { <raft::recover::RecoverError>::is_rot(a) } }
    { fn f(it: raft::recover::RecoverError) -> impl Debug + From<apply::ApplyError> + From<wal::ReadError> + From<wal::WalError> + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f(it: node::rebuild::WriteError) -> impl From<raft::recover::RecoverError> { it } }
    { fn f(it: raft::recover::Recovery) { if let raft::recover::Recovery { applier, applied, log, hard_state, log_bytes, log_ends } = it { let _: apply::Applier = applier; let _: types::Index = applied; let _: raft::storage::LogView = log; let _: wal::HardState = hard_state; let _: u64 = log_bytes; let _: Vec<(types::Index, u64)> = log_ends; } } }
    { fn f(it: raft::recover::Recovery) -> impl Debug + Send + Unpin + UnwindSafe { it } }
    { fn f(it: raft::recover::Snapshots) { if let raft::recover::Snapshots { disk, dir, keys, lineage } = it { let _: std::sync::Arc<dyn sys::files::Disk> = disk; let _: std::path::PathBuf = dir; let _: pki::Keyring = keys; let _: types::Lineage = lineage; } } }
    { fn f(a: &raft::recover::Snapshots, b: types::Index) -> Result<store::State, raft::recover::RecoverError> { <raft::recover::Snapshots>::load(a, b) } }
    { fn f(a: &raft::recover::Snapshots, b: types::Index) -> bool { <raft::recover::Snapshots>::is_whole(a, b) } }
    { fn f(a: &raft::recover::Snapshots, b: store::State, c: &mut dyn sys::entropy::Entropy) -> Result<raft::SnapshotMark, raft::recover::RecoverError> { <raft::recover::Snapshots>::save(a, b, c) } }
    { fn f(a: &raft::recover::Snapshots, b: store::State, c: &mut dyn sys::entropy::Entropy, d: impl FnMut(usize) -> std::io::Result<()>) -> Result<raft::SnapshotMark, raft::recover::RecoverError> { <raft::recover::Snapshots>::save_slowly(a, b, c, d) } }
    { fn f(it: raft::recover::Snapshots) -> impl Clone + Debug + Send + Sync + Unpin { it } }
    { fn f(a: &mut wal::Wal, b: &raft::recover::Snapshots, c: store::State, d: &mut dyn sys::entropy::Entropy) -> Result<wal::Recovered, raft::recover::RecoverError> { raft::recover::bootstrap(a, b, c, d) } }
    { fn f(a: &raft::recover::Snapshots, b: u64, c: usize) -> Result<(wal::Wal, raft::recover::Recovery), raft::recover::RecoverError> { raft::recover::open(a, b, c) } }
    { fn f(a: &wal::LogReader, b: &wal::Recovered, c: &raft::recover::Snapshots, d: usize) -> Result<raft::recover::Recovery, raft::recover::RecoverError> { raft::recover::recover(a, b, c, d) } }
    { fn f(a: &mut apply::Applier, b: &wal::LogReader, c: types::Index, d: types::Index) -> Result<(), raft::recover::RecoverError> { raft::recover::replay(a, b, c, d) } }
}

fn raft_run() {
    { fn f(it: raft::run::Handle) { match it { raft::run::Handle { .. } => {} } } }
    { fn f(a: &raft::run::Handle, b: types::NodeId, c: ::raft::eraftpb::Message) -> bool { <raft::run::Handle>::peer(a, b, c) } }
    { fn f(a: &raft::run::Handle, b: raft::Event) -> bool { <raft::run::Handle>::request(a, b) } }
    { fn f(a: &raft::run::Handle) { <raft::run::Handle>::turn(a) } }
    { fn f(a: &raft::run::Handle) -> bool { <raft::run::Handle>::turn_before_log(a) } }
    { fn f(a: &raft::run::Handle) { <raft::run::Handle>::wake_log(a) } }
    { fn f(a: &raft::run::Handle, b: raft::run::Input) { <raft::run::Handle>::internal(a, b) } }
    { fn f(a: &raft::run::Handle, b: raft::Event) { <raft::run::Handle>::link(a, b) } }
    { fn f(a: &raft::run::Handle) -> raft::Report { <raft::run::Handle>::report(a) } }
    { fn f(a: &raft::run::Handle) -> raft::machine::Durable { <raft::run::Handle>::durable(a) } }
    { fn f(a: &raft::run::Handle) -> Option<types::log::StateHash> { <raft::run::Handle>::mark(a) } }
    { fn f(a: &raft::run::Handle, b: sys::time::Instant) -> Vec<types::api::RaftEvent> { <raft::run::Handle>::events(a, b) } }
    { fn f(a: &raft::run::Handle) -> u64 { <raft::run::Handle>::turns(a) } }
    { fn f(a: &raft::run::Handle) { <raft::run::Handle>::stop(a) } }
    { fn f(it: raft::run::Handle) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::run::Inbox) { match it { raft::run::Inbox { .. } => {} } } }
    { fn f(it: raft::run::Inbox) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::run::Input) { if let raft::run::Input::Event(f0) = it { let _: raft::Event = f0; } } }
    { fn f(it: raft::run::Input) { if let raft::run::Input::Fetched { position, bytes, state } = it { let _: types::Position = position; let _: u64 = bytes; let _: Box<store::State> = state; } } }
    { fn f(it: raft::run::Input) { match it { raft::run::Input::Event { .. } | raft::run::Input::Fetched { .. } => {} } } }
    { fn f(it: raft::run::Input) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { struct Own(Box<dyn Debug + Send + Sync>, fn()); impl raft::run::Outlet for Own { fn send(self: &Self, b: types::NodeId, c: Vec<u8>, d: bool) -> bool { loop {} } fn replies(self: &Self, b: Vec<raft::Reply>) { loop {} } fn outcomes(self: &Self, b: Vec<(u64, types::Outcome)>) { loop {} } fn moved(self: &Self) { loop {} } fn departed(self: &Self, b: Option<Vec<types::NodeId>>) { loop {} } fn leadership(self: &Self, b: raft::Leadership) { loop {} } fn peers(self: &Self, b: Vec<types::Member>) { loop {} } fn fetch_snapshot(self: &Self, b: raft::FetchSnapshot) { loop {} } fn create_snapshot(self: &Self) -> bool { loop {} } fn stop(self: &Self, b: raft::Stop) { loop {} } } }
    { fn f(it: impl raft::run::Outlet) -> impl Sized + Send + Sync + 'static { it } }
    { fn f(it: &dyn raft::run::Outlet) {} }
    { const _: std::time::Duration = raft::run::STOP_LIMIT; }
    { fn f(it: raft::run::Workers) { if let raft::run::Workers { wal, apply, reader } = it { let _: sys::queue::Sender<wal::run::Request<Vec<raft::Outgoing>>> = wal; let _: apply::Handle = apply; let _: wal::LogReader = reader; } } }
    { fn f(it: raft::run::Workers) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: raft::run::Handle, b: std::sync::Arc<dyn raft::run::Outlet>, c: std::sync::Arc<store::Store>) -> impl FnMut(apply::Progress, Vec<(u64, types::Outcome)>) + Send + 'static { raft::run::on_applied(a, b, c) } }
    { fn f(a: raft::run::Handle, b: std::sync::Arc<dyn raft::run::Outlet>) -> impl FnMut(wal::run::Durable, Vec<Vec<raft::Outgoing>>) + Send + 'static { raft::run::on_durable(a, b) } }
    { fn f(a: raft::Report, b: &sys::metrics::Metrics) -> (raft::run::Handle, raft::run::Inbox) { raft::run::queues(a, b) } }
    { fn f(a: &store::State) -> raft::Replicated { raft::run::replicated(a) } }
    { fn f(a: raft::machine::Machine, b: raft::run::Inbox, c: &raft::run::Handle, d: raft::run::Workers, e: std::sync::Arc<dyn raft::run::Outlet>, f: &sys::metrics::Metrics) -> std::io::Result<sys::thread::Thread> { raft::run::spawn(a, b, c, d, e, f) } }
}

fn raft_storage() {
    { fn f(it: raft::storage::Fetch) { let _: raft::Fetch = it; } }
    { fn f(it: raft::storage::LogView) { match it { raft::storage::LogView { .. } => {} } } }
    { fn f(a: types::Position, b: Vec<types::Position>, c: types::Position, d: Vec<::raft::eraftpb::Entry>, e: raft::SnapshotMark, f: &types::log::Configuration, g: ::raft::eraftpb::HardState) -> raft::storage::LogView { <raft::storage::LogView>::new(a, b, c, d, e, f, g) } }
    { fn f(a: &raft::storage::LogView) -> types::Index { <raft::storage::LogView>::first_in_memory(a) } }
    { fn f(a: &raft::storage::LogView, b: types::Index) -> bool { <raft::storage::LogView>::reaches(a, b) } }
    { const fn f(a: &raft::storage::LogView) -> types::Position { <raft::storage::LogView>::last(a) } }
    { const fn f(a: &raft::storage::LogView) -> types::Index { <raft::storage::LogView>::first(a) } }
    { const fn f<'s>(a: &'s raft::storage::LogView) -> &'s raft::SnapshotMark { <raft::storage::LogView>::snapshot_mark(a) } }
    { fn f(a: &mut raft::storage::LogView, b: &[::raft::eraftpb::Entry]) { <raft::storage::LogView>::append(a, b) } }
    { fn f(a: &mut raft::storage::LogView, b: raft::SnapshotMark) { <raft::storage::LogView>::install(a, b) } }
    { fn f(a: &mut raft::storage::LogView, b: raft::SnapshotMark) { <raft::storage::LogView>::snapshot_created(a, b) } }
    { fn f(a: &mut raft::storage::LogView, b: &types::log::Configuration) { <raft::storage::LogView>::set_configuration(a, b) } }
    { fn f(a: &mut raft::storage::LogView, b: types::Index) { <raft::storage::LogView>::compact(a, b) } }
    { fn f(a: &mut raft::storage::LogView, b: types::Index, c: types::Index) { <raft::storage::LogView>::evict(a, b, c) } }
    { fn f(a: &raft::storage::LogView, b: u64) -> Option<types::Term> { <raft::storage::LogView>::term_at(a, b) } }
    { fn f(a: &mut raft::storage::LogView) -> Vec<raft::Fetch> { <raft::storage::LogView>::take_fetches(a) } }
    { fn f(a: &mut raft::storage::LogView, b: raft::Fetch, c: Vec<::raft::eraftpb::Entry>) -> ::raft::GetEntriesContext { <raft::storage::LogView>::fetched(a, b, c) } }
    { fn f(a: &mut raft::storage::LogView) { <raft::storage::LogView>::drop_fetched(a) } }
    { fn f(a: &mut raft::storage::LogView) -> Option<(u64, u64)> { <raft::storage::LogView>::take_snapshot_wanted(a) } }
    { fn f(it: raft::storage::LogView) -> impl ::raft::Storage + Debug + Send + Unpin + UnwindSafe { it } }
    { fn f(it: raft::storage::SnapshotMark) { let _: raft::SnapshotMark = it; } }
    { fn f(a: &::raft::eraftpb::Entry) -> u64 { raft::storage::entry_bytes(a) } }
}

fn raft_validate() {
    { fn f(it: raft::validate::Invalid) { match it { raft::validate::Invalid::Addressee | raft::validate::Invalid::LocalKind | raft::validate::Invalid::NoTerm | raft::validate::Invalid::Term | raft::validate::Invalid::Entries | raft::validate::Invalid::ContradictsCommitted | raft::validate::Invalid::AcknowledgesTooMuch | raft::validate::Invalid::Snapshot | raft::validate::Invalid::ReadContext | raft::validate::Invalid::LogLost => {} } } }
    { const _: () = assert!(raft::validate::Invalid::Addressee as i64 == 0 && raft::validate::Invalid::LocalKind as i64 == 1 && raft::validate::Invalid::NoTerm as i64 == 2 && raft::validate::Invalid::Term as i64 == 3 && raft::validate::Invalid::Entries as i64 == 4 && raft::validate::Invalid::ContradictsCommitted as i64 == 5 && raft::validate::Invalid::AcknowledgesTooMuch as i64 == 6 && raft::validate::Invalid::Snapshot as i64 == 7 && raft::validate::Invalid::ReadContext as i64 == 8 && raft::validate::Invalid::LogLost as i64 == 9); }
    { fn f(it: raft::validate::Invalid) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { struct Own(Box<dyn Debug>, fn()); impl raft::validate::Log for Own { fn last(self: &Self) -> u64 { loop {} } fn committed(self: &Self) -> u64 { loop {} } fn term_at(self: &Self, b: u64) -> Option<u64> { loop {} } } }
    { fn f(it: &dyn raft::validate::Log) {} }
    { fn f<T>(it: ::raft::RaftLog<T>) -> impl raft::validate::Log where T: ::raft::Storage { it } }
    { fn f(a: &::raft::eraftpb::Message, b: u64, c: &impl raft::validate::Log) -> Result<(), raft::validate::Invalid> { raft::validate::check(a, b, c) } }
}

fn roles() {
    { const _: u64 = roles::RETRY_MS; }
    { fn f(it: roles::Roles) { match it { roles::Roles { .. } => {} } } }
    { const fn f(a: types::Term) -> roles::Roles { <roles::Roles>::new(a) } }
    { fn f(it: roles::Roles) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + term::Service { it } }
    { fn f(a: &types::object::Node, b: Option<(types::MemberRole, bool)>) -> &'static str { roles::phase(a, b) } }
}

fn store() {
    { fn f(it: store::Cursor) { match it { store::Cursor { .. } => {} } } }
    { const fn f(a: &store::Cursor) -> types::Lineage { <store::Cursor>::lineage(a) } }
    { const fn f(a: &store::Cursor) -> types::Revision { <store::Cursor>::seen(a) } }
    { fn f(it: store::Cursor) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: u64 = store::ERA; }
    { fn f(it: store::Event) { if let store::Event { action, object, old } = it { let _: types::api::Action = action; let _: std::sync::Arc<store::Stored> = object; let _: Option<std::sync::Arc<store::Stored>> = old; } } }
    { fn f(a: &store::Event) -> types::api::WatchEvent { <store::Event>::to_watch_event(a) } }
    { fn f(it: store::Event) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::EventBatch) { if let store::EventBatch { revision, events, encoded, bytes } = it { let _: types::Revision = revision; let _: store::watch::Events = events; let _: std::sync::OnceLock<Box<::bytes::Bytes>> = encoded; let _: u64 = bytes; } } }
    { fn f(a: types::Revision, b: store::watch::Events) -> store::EventBatch { <store::EventBatch>::new(a, b) } }
    { fn f(it: store::EventBatch) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: usize = store::MAX_CANDIDATES; }
    { fn f(it: store::News) { match it { store::News { .. } => {} } } }
    { fn f(a: &store::News) -> types::Revision { <store::News>::revision(a) } }
    { fn f(a: &store::News, b: types::Revision) -> Option<u64> { <store::News>::bytes_after(a, b) } }
    { fn f<'s>(a: &'s store::News, b: &mut store::Cursor) -> Option<store::watch::Unseen<'s>> { <store::News>::pass(a, b) } }
    { fn f(it: store::News) -> impl Debug + Send + Unpin + UnwindSafe { it } }
    { fn f(it: store::Prepared) { match it { store::Prepared { .. } => {} } } }
    { fn f(a: types::Operation, b: types::Revision, c: types::Timestamp) -> store::Prepared { <store::Prepared>::new(a, b, c) } }
    { fn f(it: store::Prepared) -> impl Debug + From<types::Operation> + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::ResolveError) { if let store::ResolveError::Ambiguous(f0) = it { let _: Vec<types::ObjectId> = f0; } } }
    { fn f(it: store::ResolveError) { match it { store::ResolveError::NotFound | store::ResolveError::Ambiguous { .. } => {} } } }
    { fn f(it: store::ResolveError) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { const _: usize = store::SNAPSHOT_CHUNK_BYTES; }
    { fn f(it: store::Search) { if let store::Search::Few(f0) = it { let _: Vec<types::ObjectId> = f0; } } }
    { fn f(it: store::Search) { if let store::Search::Range(f0, f1) = it { let _: types::ObjectId = f0; let _: types::ObjectId = f1; } } }
    { fn f(it: store::Search) { match it { store::Search::Few { .. } | store::Search::Range { .. } => {} } } }
    { fn f(it: store::Search) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::SnapshotDecoder) { match it { store::SnapshotDecoder { .. } => {} } } }
    { fn f() -> store::SnapshotDecoder { <store::SnapshotDecoder>::new() } }
    { fn f(a: &mut store::SnapshotDecoder, b: &[u8]) -> Result<(), store::SnapshotError> { <store::SnapshotDecoder>::push(a, b) } }
    { fn f(a: store::SnapshotDecoder) -> Result<store::State, store::SnapshotError> { <store::SnapshotDecoder>::finish(a) } }
    { fn f(it: store::SnapshotDecoder) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::SnapshotEncoder) { match it { store::SnapshotEncoder { .. } => {} } } }
    { fn f(a: store::State) -> store::SnapshotEncoder { <store::SnapshotEncoder>::new(a) } }
    { fn f(it: store::SnapshotEncoder) -> impl Debug + Iterator<Item = Result<Vec<u8>, store::SnapshotError>> + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::SnapshotError) { if let store::SnapshotError::Decode(f0) = it { let _: codec::DecodeError = f0; } } }
    { fn f(it: store::SnapshotError) { if let store::SnapshotError::Malformed(f0) = it { let _: &'static str = f0; } } }
    { fn f(it: store::SnapshotError) { if let store::SnapshotError::Count { expected, found } = it { let _: u64 = expected; let _: u64 = found; } } }
    { fn f(it: store::SnapshotError) { if let store::SnapshotError::ObjectChanged { kind, id } = it { let _: types::Kind = kind; let _: types::ObjectId = id; } } }
    { fn f(it: store::SnapshotError) { if let store::SnapshotError::Hash { expected, found } = it { let _: u128 = expected; let _: u128 = found; } } }
    { fn f(it: store::SnapshotError) { match it { store::SnapshotError::Decode { .. } | store::SnapshotError::Malformed { .. } | store::SnapshotError::Truncated | store::SnapshotError::Count { .. } | store::SnapshotError::ObjectChanged { .. } | store::SnapshotError::Hash { .. } => {} } } }
    { fn f(it: store::SnapshotError) -> impl Clone + Copy + Debug + Eq + From<codec::DecodeError> + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: backup::BackupError) -> impl From<store::SnapshotError> { it } }
    { fn f(it: store::State) { match it { store::State { .. } => {} } } }
    { fn f(a: store::State, b: types::Lineage, c: types::NodeId, d: impl Into<String>, e: types::Term, f: types::Revision) -> store::State { <store::State>::begin_anew(a, b, c, d, e, f) } }
    { fn f(a: types::Lineage) -> store::State { <store::State>::new(a) } }
    { fn f(a: types::Lineage, b: types::NodeId, c: impl Into<String>) -> store::State { <store::State>::bootstrap(a, b, c) } }
    { fn f<'s>(a: &'s store::State, b: types::Kind, c: types::ObjectId) -> Option<&'s std::sync::Arc<store::Stored>> { <store::State>::get(a, b, c) } }
    { fn f<'s>(a: &'s store::State, b: types::Kind, c: &str) -> Option<&'s std::sync::Arc<store::Stored>> { <store::State>::by_name(a, b, c) } }
    { fn f(a: &store::State, b: types::Kind, c: &str) -> Result<std::sync::Arc<store::Stored>, store::ResolveError> { <store::State>::resolve(a, b, c) } }
    { fn f<'s>(a: &'s store::State, b: types::Kind, c: &[types::Selector]) -> Vec<&'s std::sync::Arc<store::Stored>> { <store::State>::find(a, b, c) } }
    { fn f<'s>(a: &'s store::State, b: types::Kind, c: &[types::Selector], d: usize) -> Vec<&'s std::sync::Arc<store::Stored>> { <store::State>::find_some(a, b, c, d) } }
    { fn f(a: &store::State, b: types::Kind, c: &[types::Selector], d: types::ObjectId) -> store::Search { <store::State>::search(a, b, c, d) } }
    { fn f<'a, 's>(a: &'a store::State, b: types::Kind, c: &'s store::Search, d: types::ObjectId) -> impl Iterator<Item = &'a std::sync::Arc<store::Stored>> + use<'a, 's> { <store::State>::candidates(a, b, c, d) } }
    { fn f<'s>(a: &'s store::State, b: types::Kind) -> impl Iterator<Item = &'s std::sync::Arc<store::Stored>> { <store::State>::iter(a, b) } }
    { fn f(a: &store::State, b: types::Kind) -> usize { <store::State>::count(a, b) } }
    { fn f(a: &store::State) -> bool { <store::State>::is_large(a) } }
    { fn f(a: &store::State, b: types::Kind) -> u64 { <store::State>::bytes(a, b) } }
    { fn f(a: &store::State) -> u64 { <store::State>::all_bytes(a) } }
    { fn f<'s>(a: &'s store::State) -> Option<&'s types::object::Cluster> { <store::State>::cluster(a) } }
    { fn f(a: &store::State) -> types::Revision { <store::State>::revision(a) } }
    { fn f(a: &store::State) -> types::Position { <store::State>::applied(a) } }
    { fn f(a: &store::State) -> types::Lineage { <store::State>::lineage(a) } }
    { fn f<'s>(a: &'s store::State) -> &'s std::collections::BTreeMap<types::RaftId, types::Member> { <store::State>::members(a) } }
    { fn f<'s>(a: &'s store::State, b: types::NodeId) -> Option<&'s types::Member> { <store::State>::member_of(a, b) } }
    { fn f(a: &store::State) -> types::log::Configuration { <store::State>::configuration(a) } }
    { fn f(a: &store::State) -> types::RaftId { <store::State>::next_raft_id(a) } }
    { fn f(a: &store::State, b: types::NodeId) -> types::Standing { <store::State>::standing(a, b) } }
    { fn f(a: &store::State, b: types::NodeId) -> bool { <store::State>::is_revoked(a, b) } }
    { fn f(a: &store::State) -> usize { <store::State>::revocations(a) } }
    { fn f(a: &store::State, b: types::RaftId) -> bool { <store::State>::is_removed_raft_id(a, b) } }
    { fn f<'s>(a: &'s store::State) -> &'s std::collections::BTreeMap<types::RaftId, types::Index> { <store::State>::floors(a) } }
    { fn f(a: &store::State, b: types::ChangeId) -> Option<types::Outcome> { <store::State>::remembered(a, b) } }
    { fn f(a: &store::State) -> Option<types::Revision> { <store::State>::horizon(a) } }
    { fn f(a: &store::State, b: types::Revision) -> bool { <store::State>::covers(a, b) } }
    { fn f(a: &store::State) -> u128 { <store::State>::hash(a) } }
    { fn f(a: &store::State, b: u128) -> bool { <store::State>::has_hash(a, b) } }
    { fn f(a: &store::State) -> u128 { <store::State>::recompute_hash(a) } }
    { fn f(a: &mut store::State, b: types::Position) { <store::State>::advance(a, b) } }
    { fn f(a: &store::State) -> bool { <store::State>::is_out_of_cache(a) } }
    { fn f<'a>(a: &store::State, b: impl Iterator<Item = types::ChangeId>, c: impl std::iter::ExactSizeIterator<Item = &'a store::Prepared>) { <store::State>::fetch(a, b, c) } }
    { fn f(a: &mut store::State, b: types::Change, c: types::Term) -> (types::Outcome, Option<store::EventBatch>) { <store::State>::apply_change(a, b, c) } }
    { fn f(a: &mut store::State, b: &types::Change, c: impl std::iter::ExactSizeIterator<Item = store::Prepared>, d: types::Term) -> (types::Outcome, Option<store::EventBatch>) { <store::State>::apply_operations(a, b, c, d) } }
    { fn f(a: &mut store::State) { <store::State>::defer(a) } }
    { fn f(a: &mut store::State) { <store::State>::settle(a) } }
    { fn f(a: &mut store::State, b: types::Kind, c: types::ObjectId, d: impl FnOnce(&mut types::Object)) -> bool { <store::State>::rot(a, b, c, d) } }
    { fn f(a: &mut store::State, b: &types::MemberChange) -> bool { <store::State>::apply_member_change(a, b) } }
    { fn f(a: &mut store::State, b: types::NodeId, c: types::Position) -> Option<store::EventBatch> { <store::State>::mark_leaving(a, b, c) } }
    { fn f(a: &mut store::State, b: types::RaftId, c: types::NodeId, d: &str) -> bool { <store::State>::set_address(a, b, c, d) } }
    { fn f(a: &mut store::State, b: &[(types::RaftId, types::Index)]) -> Option<types::log::StateHash> { <store::State>::mark(a, b) } }
    { fn f(it: store::State) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::Store) { match it { store::Store { .. } => {} } } }
    { fn f(a: store::State, b: usize) -> store::Store { <store::Store>::new(a, b) } }
    { fn f<T>(a: &store::Store, b: impl FnOnce(&store::State) -> T) -> T { <store::Store>::view::<T>(a, b) } }
    { fn f(a: &store::Store) -> store::State { <store::Store>::snapshot(a) } }
    { fn f(a: &store::Store) -> types::Revision { <store::Store>::revision(a) } }
    { fn f<T>(a: &store::Store, b: impl FnOnce(&mut store::State) -> (T, Option<store::EventBatch>)) -> T { <store::Store>::write::<T>(a, b) } }
    { fn f<T>(a: &store::Store, b: impl FnOnce(&mut store::State) -> (T, Option<store::EventBatch>)) -> T { <store::Store>::write_unwatched::<T>(a, b) } }
    { fn f(a: &store::Store) -> u64 { <store::Store>::ring_bytes(a) } }
    { fn f(a: &store::Store) -> u64 { <store::Store>::most_watched(a) } }
    { fn f(a: &store::Store, b: store::State) { <store::Store>::install(a, b) } }
    { fn f(a: &store::Store) -> (store::State, store::Cursor) { <store::Store>::view_and_watch(a) } }
    { fn f(a: &store::Store, b: types::Lineage, c: types::Revision) -> Result<store::Cursor, store::WatchError> { <store::Store>::watch_from(a, b, c) } }
    { fn f(a: &store::Store, b: &mut store::Cursor, c: usize) -> Result<Vec<std::sync::Arc<store::EventBatch>>, store::WatchError> { <store::Store>::poll(a, b, c) } }
    { fn f(a: &store::Store, b: types::Revision, c: u64) -> store::News { <store::Store>::news(a, b, c) } }
    { fn f(it: store::Store) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::Stored) { if let store::Stored { object, hash, bytes } = it { let _: types::Object = object; let _: u128 = hash; let _: u32 = bytes; } } }
    { fn f(a: types::Object) -> store::Stored { <store::Stored>::new(a) } }
    { fn f(it: store::Stored) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::WatchError) { if let store::WatchError::TooOld { oldest } = it { let _: types::Revision = oldest; } } }
    { fn f(it: store::WatchError) { match it { store::WatchError::TooOld { .. } | store::WatchError::OtherLineage => {} } } }
    { fn f(it: store::WatchError) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { use skep::store::scrub; }
    { use skep::store::watch; }
}

fn store_scrub() {
    { fn f(it: store::scrub::Pace) { if let store::scrub::Pace { slice_bytes, pause, rest, every } = it { let _: u64 = slice_bytes; let _: std::time::Duration = pause; let _: u32 = rest; let _: std::time::Duration = every; } } }
    { const _: store::scrub::Pace = <store::scrub::Pace>::PRODUCT; }
    { fn f(it: store::scrub::Pace) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::scrub::Pass) { match it { store::scrub::Pass => {} } } }
    { fn f(it: store::scrub::Pass) -> impl Clone + Copy + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::scrub::Progress) { match it { store::scrub::Progress::More | store::scrub::Progress::Passed => {} } } }
    { const _: () = assert!(store::scrub::Progress::More as i64 == 0 && store::scrub::Progress::Passed as i64 == 1); }
    { fn f(it: store::scrub::Progress) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::scrub::Rot) { if let store::scrub::Rot::Object { kind, id } = it { let _: types::Kind = kind; let _: types::ObjectId = id; } } }
    { fn f(it: store::scrub::Rot) { if let store::scrub::Rot::Place { kind, key, found } = it { let _: types::Kind = kind; let _: types::ObjectId = key; let _: types::ObjectId = found; } } }
    { fn f(it: store::scrub::Rot) { if let store::scrub::Rot::Changes { expected, found } = it { let _: u128 = expected; let _: u128 = found; } } }
    { fn f(it: store::scrub::Rot) { if let store::scrub::Rot::Sum { expected, found } = it { let _: u128 = expected; let _: u128 = found; } } }
    { fn f(it: store::scrub::Rot) { match it { store::scrub::Rot::Object { .. } | store::scrub::Rot::Place { .. } | store::scrub::Rot::Changes { .. } | store::scrub::Rot::Sum { .. } => {} } } }
    { fn f(it: store::scrub::Rot) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: store::scrub::Scrub) { let _: sys::queue::Sender<store::scrub::Pass> = it; } }
    { fn f(it: store::scrub::Scrubber) { match it { store::scrub::Scrubber { .. } => {} } } }
    { fn f(a: &mut store::scrub::Scrubber, b: &store::State, c: u64) -> Result<store::scrub::Progress, store::scrub::Rot> { <store::scrub::Scrubber>::step(a, b, c) } }
    { const fn f(a: &store::scrub::Scrubber) -> u64 { <store::scrub::Scrubber>::checked(a) } }
    { fn f(it: store::scrub::Scrubber) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: std::sync::Arc<store::Store>, b: store::scrub::Pace, c: &sys::metrics::Metrics, d: impl FnOnce(store::scrub::Rot) + Send + 'static) -> std::io::Result<(store::scrub::Scrub, sys::thread::Thread)> { store::scrub::spawn(a, b, c, d) } }
}

fn store_watch() {
    { fn f(it: store::watch::Cursor) { let _: store::Cursor = it; } }
    { fn f(it: store::watch::Event) { let _: store::Event = it; } }
    { fn f(it: store::watch::EventBatch) { let _: store::EventBatch = it; } }
    { fn f(it: store::watch::Events) { if let store::watch::Events::One(f0) = it { let _: [store::Event; 1] = f0; } } }
    { fn f(it: store::watch::Events) { if let store::watch::Events::Others(f0) = it { let _: Box<[store::Event]> = f0; } } }
    { fn f(it: store::watch::Events) { match it { store::watch::Events::One { .. } | store::watch::Events::Others { .. } => {} } } }
    { fn f(it: store::watch::Events) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::ops::Deref<Target = [store::Event]> { it } }
    { fn f(it: store::watch::News) { let _: store::News = it; } }
    { fn f<'a>(it: store::watch::Unseen<'a>) { match it { store::watch::Unseen { .. } => {} } } }
    { fn f<'a>(a: store::watch::Unseen<'a>) -> impl Iterator<Item = &'a std::sync::Arc<store::EventBatch>> { <store::watch::Unseen<'a>>::all(a) } }
    { fn f<'a>(a: store::watch::Unseen<'a>, b: &[String], c: &[String]) -> impl Iterator<Item = &'a std::sync::Arc<store::EventBatch>> { <store::watch::Unseen<'a>>::named(a, b, c) } }
    { fn f<'a>(it: store::watch::Unseen<'a>) -> impl Clone + Copy + Debug + Unpin { it } }
    { fn f(it: store::watch::WatchError) { let _: store::WatchError = it; } }
    { use skep::store::watch::check; }
}

fn store_watch_check() {
    { const _: [(&str, fn(&store::watch::check::History, &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation>); 8] = store::watch::check::CHECKS; }
    { fn f(it: store::watch::check::History) { match it { store::watch::check::History { .. } => {} } } }
    { fn f(a: &store::State) -> store::watch::check::History { <store::watch::check::History>::new(a) } }
    { fn f(a: &mut store::watch::check::History, b: &store::EventBatch) { <store::watch::check::History>::record(a, b) } }
    { fn f(a: &store::watch::check::History) -> types::Revision { <store::watch::check::History>::revision(a) } }
    { fn f(it: store::watch::check::History) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::watch::check::Violation) { if let store::watch::check::Violation { promise, revision, detail } = it { let _: &'static str = promise; let _: types::Revision = revision; let _: String = detail; } } }
    { fn f(it: store::watch::check::Violation) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f<'a>(it: store::watch::check::Watched<'a>) { if let store::watch::check::Watched { from, wants, shows, include_old, items } = it { let _: Option<types::Revision> = from; let _: &'a dyn Fn(&types::Object) -> bool = wants; let _: &'a dyn Fn(&types::Object) -> types::Object = shows; let _: bool = include_old; let _: &'a [types::api::WatchItem] = items; } } }
    { fn f<'a>(it: store::watch::check::Watched<'a>) -> impl Clone + Copy + Unpin { it } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::all(a, b) } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::atomic(a, b) } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::bookmarked(a, b) } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::filtered(a, b) } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::old_value(a, b) } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::ordered(a, b) } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::reliable(a, b) } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>, c: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::resumable(a, b, c) } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::told_apart(a, b) } }
    { fn f(a: &store::watch::check::History, b: &store::watch::check::Watched<'_>) -> Result<(), store::watch::check::Violation> { store::watch::check::unique(a, b) } }
}

fn sys() {
    { use skep::sys::entropy; }
    { use skep::sys::faults; }
    { use skep::sys::files; }
    { use skep::sys::heavy; }
    { use skep::sys::limits; }
    { use skep::sys::memory; }
    { use skep::sys::metrics; }
    { use skep::sys::queue; }
    { use skep::sys::stage; }
    { use skep::sys::thread; }
    { use skep::sys::time; }
}

fn sys_entropy() {
    { struct Own(Box<dyn Debug + Send>, fn()); impl sys::entropy::Entropy for Own { fn fill(self: &mut Self, b: &mut [u8]) { loop {} } } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl sys::entropy::Entropy for Own { fn fill(self: &mut Self, b: &mut [u8]) { loop {} } fn next_u64(self: &mut Self) -> u64 { loop {} } fn next_u128(self: &mut Self) -> u128 { loop {} } } }
    { fn f(it: impl sys::entropy::Entropy) -> impl Sized + Send { it } }
    { fn f(it: &dyn sys::entropy::Entropy) {} }
    { fn f(it: sys::entropy::OsEntropy) -> impl sys::entropy::Entropy { it } }
    { fn f(it: sys::entropy::SeededEntropy) -> impl sys::entropy::Entropy { it } }
    { fn f(it: sys::entropy::OsEntropy) { match it { sys::entropy::OsEntropy => {} } } }
    { fn f(it: sys::entropy::OsEntropy) -> impl Clone + Copy + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + sys::entropy::Entropy { it } }
    { fn f(it: sys::entropy::SeededEntropy) { match it { sys::entropy::SeededEntropy { .. } => {} } } }
    { const fn f(a: u64) -> sys::entropy::SeededEntropy { <sys::entropy::SeededEntropy>::new(a) } }
    { fn f(a: &mut sys::entropy::SeededEntropy, b: u64) -> u64 { <sys::entropy::SeededEntropy>::below(a, b) } }
    { fn f(it: sys::entropy::SeededEntropy) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + sys::entropy::Entropy { it } }
}

fn sys_faults() {
    { fn f(it: sys::faults::Fault) { match it { sys::faults::Fault::WriteNotSynced | sys::faults::Fault::VoteNotWritten | sys::faults::Fault::SegmentNameNotSynced | sys::faults::Fault::SnapshotNameNotSynced | sys::faults::Fault::CommitBeyondEntries | sys::faults::Fault::TornTailLeft | sys::faults::Fault::DamageCutOff | sys::faults::Fault::TruncationForgotten | sys::faults::Fault::SnapshotUnrecorded | sys::faults::Fault::LeaderCountsUnsynced | sys::faults::Fault::LeaderOfUnsyncedTerm | sys::faults::Fault::AppendAnsweredBeforeSync | sys::faults::Fault::VoteAnsweredBeforeSync | sys::faults::Fault::HeartbeatOfUnsyncedTerm | sys::faults::Fault::SnapshotWithoutHardState | sys::faults::Fault::MembershipBeforeCommitSynced | sys::faults::Fault::MembershipAtProposal | sys::faults::Fault::NoPreVote | sys::faults::Fault::NoCheckQuorum | sys::faults::Fault::StaleRead | sys::faults::Fault::LeaderReadsAlone | sys::faults::Fault::ReadBeforeApplied | sys::faults::Fault::LateReadInRound | sys::faults::Fault::ServesBeforeOwnTerm | sys::faults::Fault::StrangersNotHeard | sys::faults::Fault::EmptyLogVotes | sys::faults::Fault::EarlyVotesTaken | sys::faults::Fault::LostLogUnnoticed | sys::faults::Fault::RolledBackWelcome | sys::faults::Fault::SnapshotWithoutReceiver | sys::faults::Fault::SnapshotFailureUntold | sys::faults::Fault::SameElectionTimeouts | sys::faults::Fault::LostDuelWaits | sys::faults::Fault::LeaderDeathUnnoticed | sys::faults::Fault::StalledLeaderStays | sys::faults::Fault::DivergenceUnnoticed | sys::faults::Fault::QuorumUnguarded | sys::faults::Fault::WorkerWhileMember | sys::faults::Fault::LineageKept | sys::faults::Fault::RevisionNotRaised | sys::faults::Fault::TailNotRaised | sys::faults::Fault::RecoveredToCommit | sys::faults::Fault::RecoveryForgetsChanges | sys::faults::Fault::ClockInApply | sys::faults::Fault::AppliedTwice | sys::faults::Fault::RepeatedChangeApplied | sys::faults::Fault::ChangeForgottenEarly | sys::faults::Fault::SnapshotForgetsChanges | sys::faults::Fault::RefusalTakesRevision | sys::faults::Fault::RefusedChangeHalfDone | sys::faults::Fault::VersionUnchecked | sys::faults::Fault::RequireUnchecked | sys::faults::Fault::NameUnchecked | sys::faults::Fault::NameIndexStale | sys::faults::Fault::TermUnchecked | sys::faults::Fault::RaftIdReused | sys::faults::Fault::EventsOutOfOrder | sys::faults::Fault::EventsMissing | sys::faults::Fault::WatchGapAtInstall => {} } } }
    { const _: () = assert!(sys::faults::Fault::WriteNotSynced as i64 == 0 && sys::faults::Fault::VoteNotWritten as i64 == 1 && sys::faults::Fault::SegmentNameNotSynced as i64 == 2 && sys::faults::Fault::SnapshotNameNotSynced as i64 == 3 && sys::faults::Fault::CommitBeyondEntries as i64 == 4 && sys::faults::Fault::TornTailLeft as i64 == 5 && sys::faults::Fault::DamageCutOff as i64 == 6 && sys::faults::Fault::TruncationForgotten as i64 == 7 && sys::faults::Fault::SnapshotUnrecorded as i64 == 8 && sys::faults::Fault::LeaderCountsUnsynced as i64 == 9 && sys::faults::Fault::LeaderOfUnsyncedTerm as i64 == 10 && sys::faults::Fault::AppendAnsweredBeforeSync as i64 == 11 && sys::faults::Fault::VoteAnsweredBeforeSync as i64 == 12 && sys::faults::Fault::HeartbeatOfUnsyncedTerm as i64 == 13 && sys::faults::Fault::SnapshotWithoutHardState as i64 == 14 && sys::faults::Fault::MembershipBeforeCommitSynced as i64 == 15 && sys::faults::Fault::MembershipAtProposal as i64 == 16 && sys::faults::Fault::NoPreVote as i64 == 17 && sys::faults::Fault::NoCheckQuorum as i64 == 18 && sys::faults::Fault::StaleRead as i64 == 19 && sys::faults::Fault::LeaderReadsAlone as i64 == 20 && sys::faults::Fault::ReadBeforeApplied as i64 == 21 && sys::faults::Fault::LateReadInRound as i64 == 22 && sys::faults::Fault::ServesBeforeOwnTerm as i64 == 23 && sys::faults::Fault::StrangersNotHeard as i64 == 24 && sys::faults::Fault::EmptyLogVotes as i64 == 25 && sys::faults::Fault::EarlyVotesTaken as i64 == 26 && sys::faults::Fault::LostLogUnnoticed as i64 == 27 && sys::faults::Fault::RolledBackWelcome as i64 == 28 && sys::faults::Fault::SnapshotWithoutReceiver as i64 == 29 && sys::faults::Fault::SnapshotFailureUntold as i64 == 30 && sys::faults::Fault::SameElectionTimeouts as i64 == 31 && sys::faults::Fault::LostDuelWaits as i64 == 32 && sys::faults::Fault::LeaderDeathUnnoticed as i64 == 33 && sys::faults::Fault::StalledLeaderStays as i64 == 34 && sys::faults::Fault::DivergenceUnnoticed as i64 == 35 && sys::faults::Fault::QuorumUnguarded as i64 == 36 && sys::faults::Fault::WorkerWhileMember as i64 == 37 && sys::faults::Fault::LineageKept as i64 == 38 && sys::faults::Fault::RevisionNotRaised as i64 == 39 && sys::faults::Fault::TailNotRaised as i64 == 40 && sys::faults::Fault::RecoveredToCommit as i64 == 41 && sys::faults::Fault::RecoveryForgetsChanges as i64 == 42 && sys::faults::Fault::ClockInApply as i64 == 43 && sys::faults::Fault::AppliedTwice as i64 == 44 && sys::faults::Fault::RepeatedChangeApplied as i64 == 45 && sys::faults::Fault::ChangeForgottenEarly as i64 == 46 && sys::faults::Fault::SnapshotForgetsChanges as i64 == 47 && sys::faults::Fault::RefusalTakesRevision as i64 == 48 && sys::faults::Fault::RefusedChangeHalfDone as i64 == 49 && sys::faults::Fault::VersionUnchecked as i64 == 50 && sys::faults::Fault::RequireUnchecked as i64 == 51 && sys::faults::Fault::NameUnchecked as i64 == 52 && sys::faults::Fault::NameIndexStale as i64 == 53 && sys::faults::Fault::TermUnchecked as i64 == 54 && sys::faults::Fault::RaftIdReused as i64 == 55 && sys::faults::Fault::EventsOutOfOrder as i64 == 56 && sys::faults::Fault::EventsMissing as i64 == 57 && sys::faults::Fault::WatchGapAtInstall as i64 == 58); }
    { const _: &'static [sys::faults::Fault] = <sys::faults::Fault>::ALL; }
    { fn f(it: sys::faults::Fault) -> impl Clone + Copy + Debug + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: sys::faults::Planted) { match it { sys::faults::Planted { .. } => {} } } }
    { fn f(it: sys::faults::Planted) -> impl Debug + RefUnwindSafe + Unpin + UnwindSafe { it } }
    { fn f(a: Option<sys::faults::Fault>) -> sys::faults::Planted { sys::faults::plant(a) } }
    { fn f(a: sys::faults::Fault) -> bool { sys::faults::planted(a) } }
}

fn sys_files() {
    { const _: usize = sys::files::DIRECT_ALIGN; }
    { #[derive(Debug)] struct Own(Box<dyn Debug + Send + Sync>, fn()); impl sys::files::Disk for Own { fn create(self: &Self, b: &std::path::Path) -> std::io::Result<std::sync::Arc<dyn sys::files::File>> { loop {} } fn open(self: &Self, b: &std::path::Path) -> std::io::Result<std::sync::Arc<dyn sys::files::File>> { loop {} } fn rename(self: &Self, b: &std::path::Path, c: &std::path::Path) -> std::io::Result<()> { loop {} } fn remove(self: &Self, b: &std::path::Path) -> std::io::Result<()> { loop {} } fn list(self: &Self, b: &std::path::Path) -> std::io::Result<Vec<String>> { loop {} } fn create_dir(self: &Self, b: &std::path::Path) -> std::io::Result<()> { loop {} } fn sync_dir(self: &Self, b: &std::path::Path) -> std::io::Result<()> { loop {} } } }
    { #[derive(Debug)] struct Own(Box<dyn Debug + Send + Sync>, fn()); impl sys::files::Disk for Own { fn create(self: &Self, b: &std::path::Path) -> std::io::Result<std::sync::Arc<dyn sys::files::File>> { loop {} } fn open(self: &Self, b: &std::path::Path) -> std::io::Result<std::sync::Arc<dyn sys::files::File>> { loop {} } fn open_direct(self: &Self, b: &std::path::Path) -> Option<std::sync::Arc<dyn sys::files::File>> { loop {} } fn rename(self: &Self, b: &std::path::Path, c: &std::path::Path) -> std::io::Result<()> { loop {} } fn remove(self: &Self, b: &std::path::Path) -> std::io::Result<()> { loop {} } fn list(self: &Self, b: &std::path::Path) -> std::io::Result<Vec<String>> { loop {} } fn create_dir(self: &Self, b: &std::path::Path) -> std::io::Result<()> { loop {} } fn sync_dir(self: &Self, b: &std::path::Path) -> std::io::Result<()> { loop {} } fn free_bytes(self: &Self, b: &std::path::Path) -> std::io::Result<u64> { loop {} } } }
    { fn f(it: impl sys::files::Disk) -> impl Sized + Send + Sync + Debug { it } }
    { fn f(it: &dyn sys::files::Disk) {} }
    { fn f(it: sys::files::RealDisk) -> impl sys::files::Disk { it } }
    { #[derive(Debug)] struct Own(Box<dyn Debug + Send + Sync>, fn()); impl sys::files::File for Own { fn write_at(self: &Self, b: u64, c: &[u8]) -> std::io::Result<()> { loop {} } fn read_at(self: &Self, b: u64, c: &mut [u8]) -> std::io::Result<()> { loop {} } fn sync_data(self: &Self) -> std::io::Result<()> { loop {} } fn len(self: &Self) -> std::io::Result<u64> { loop {} } fn allocate(self: &Self, b: u64) -> std::io::Result<()> { loop {} } fn set_len(self: &Self, b: u64) -> std::io::Result<()> { loop {} } } }
    { #[derive(Debug)] struct Own(Box<dyn Debug + Send + Sync>, fn()); impl sys::files::File for Own { fn write_at(self: &Self, b: u64, c: &[u8]) -> std::io::Result<()> { loop {} } fn read_at(self: &Self, b: u64, c: &mut [u8]) -> std::io::Result<()> { loop {} } fn sync_data(self: &Self) -> std::io::Result<()> { loop {} } fn write_back(self: &Self, b: u64, c: u64) { loop {} } fn len(self: &Self) -> std::io::Result<u64> { loop {} } fn is_empty(self: &Self) -> std::io::Result<bool> { loop {} } fn allocate(self: &Self, b: u64) -> std::io::Result<()> { loop {} } fn set_len(self: &Self, b: u64) -> std::io::Result<()> { loop {} } fn os_file(self: &Self) -> Option<&std::fs::File> { loop {} } } }
    { fn f(it: impl sys::files::File) -> impl Sized + Send + Sync + Debug { it } }
    { fn f(it: &dyn sys::files::File) {} }
    { fn f(it: sys::files::RealDisk) { match it { sys::files::RealDisk => {} } } }
    { fn f(it: sys::files::RealDisk) -> impl Clone + Copy + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + sys::files::Disk { it } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path) -> std::io::Result<Vec<u8>> { sys::files::read(a, b) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path, c: &[u8]) -> std::io::Result<()> { sys::files::replace(a, b, c) } }
}

fn sys_heavy() {
    { fn f<T>(it: sys::heavy::Heavy<T>) where T: Send + 'static { match it { sys::heavy::Heavy { .. } => {} } } }
    { const fn f<T>(a: T, b: bool) -> sys::heavy::Heavy<T> where T: Send + 'static { <sys::heavy::Heavy<T>>::new(a, b) } }
    { fn f<T>(it: sys::heavy::Heavy<T>) -> impl Send + std::ops::Deref<Target = T> + std::ops::DerefMut where T: Send + 'static { it } }
    { fn f<T>(it: sys::heavy::Heavy<T>) -> impl Sync where T: Sync, T: Send + 'static { it } }
    { fn f<T>(it: sys::heavy::Heavy<T>) -> impl Unpin where T: Unpin, T: Send + 'static { it } }
    { fn f<T>(it: sys::heavy::Heavy<T>) -> impl UnwindSafe where T: UnwindSafe, T: Send + 'static { it } }
    { fn f<T>(it: sys::heavy::Heavy<T>) -> impl RefUnwindSafe where T: RefUnwindSafe, T: Send + 'static { it } }
    { fn f<T>(it: sys::heavy::Heavy<T>) -> impl Debug where T: Send + Debug + 'static { it } }
}

fn sys_limits() {
    { fn f(a: u64) -> u64 { sys::limits::allow_open_files(a) } }
    { fn f() { sys::limits::forbid_core_dumps() } }
}

fn sys_memory() {
    { fn f(a: usize) { sys::memory::grown(a) } }
}

fn sys_metrics() {
    { fn f(it: sys::metrics::Counter) { match it { sys::metrics::Counter { .. } => {} } } }
    { fn f(a: &sys::metrics::Counter, b: u64) { <sys::metrics::Counter>::add(a, b) } }
    { fn f(a: &sys::metrics::Counter) -> u64 { <sys::metrics::Counter>::get(a) } }
    { fn f(it: sys::metrics::Counter) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: sys::metrics::Gauge) { match it { sys::metrics::Gauge { .. } => {} } } }
    { fn f(a: &sys::metrics::Gauge, b: u64) { <sys::metrics::Gauge>::set_limit(a, b) } }
    { fn f(a: &sys::metrics::Gauge) -> u64 { <sys::metrics::Gauge>::limit(a) } }
    { fn f(a: &sys::metrics::Gauge, b: u64) { <sys::metrics::Gauge>::set(a, b) } }
    { fn f(a: &sys::metrics::Gauge, b: u64) { <sys::metrics::Gauge>::add(a, b) } }
    { fn f(a: &sys::metrics::Gauge, b: u64) { <sys::metrics::Gauge>::sub(a, b) } }
    { fn f(a: &sys::metrics::Gauge) -> u64 { <sys::metrics::Gauge>::get(a) } }
    { fn f(it: sys::metrics::Gauge) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: sys::metrics::Histogram) { match it { sys::metrics::Histogram { .. } => {} } } }
    { fn f(a: &sys::metrics::Histogram, b: std::time::Duration) { <sys::metrics::Histogram>::record(a, b) } }
    { fn f(a: &sys::metrics::Histogram) -> u64 { <sys::metrics::Histogram>::recent_median_us(a) } }
    { fn f(a: &sys::metrics::Histogram) -> u64 { <sys::metrics::Histogram>::count(a) } }
    { fn f(a: &sys::metrics::Histogram, b: f64) -> u64 { <sys::metrics::Histogram>::quantile_us(a, b) } }
    { fn f(it: sys::metrics::Histogram) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: sys::metrics::Metrics) { match it { sys::metrics::Metrics { .. } => {} } } }
    { fn f(a: &sys::metrics::Metrics, b: &str) -> sys::metrics::Counter { <sys::metrics::Metrics>::counter(a, b) } }
    { fn f(a: &sys::metrics::Metrics, b: &str) -> sys::metrics::Gauge { <sys::metrics::Metrics>::gauge(a, b) } }
    { fn f(a: &sys::metrics::Metrics, b: &str) -> sys::metrics::Gauge { <sys::metrics::Metrics>::queue(a, b) } }
    { fn f(a: &sys::metrics::Metrics) -> Vec<(String, u64, u64)> { <sys::metrics::Metrics>::queues(a) } }
    { fn f(a: &sys::metrics::Metrics, b: &str) -> sys::metrics::Histogram { <sys::metrics::Metrics>::histogram(a, b) } }
    { fn f(a: &sys::metrics::Metrics, b: &str) { <sys::metrics::Metrics>::remove(a, b) } }
    { fn f(a: &sys::metrics::Metrics) -> String { <sys::metrics::Metrics>::render(a) } }
    { fn f(it: sys::metrics::Metrics) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn sys_queue() {
    { fn f(it: sys::queue::Bell) { match it { sys::queue::Bell { .. } => {} } } }
    { fn f(a: &sys::queue::Bell) { <sys::queue::Bell>::ring(a) } }
    { fn f(it: sys::queue::Bell) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f<T>(it: sys::queue::Full<T>) { if let sys::queue::Full(f0) = it { let _: T = f0; } } }
    { fn f<T>(it: sys::queue::Full<T>) -> impl Send where T: Send { it } }
    { fn f<T>(it: sys::queue::Full<T>) -> impl Sync where T: Sync { it } }
    { fn f<T>(it: sys::queue::Full<T>) -> impl Unpin where T: Unpin { it } }
    { fn f<T>(it: sys::queue::Full<T>) -> impl UnwindSafe where T: UnwindSafe { it } }
    { fn f<T>(it: sys::queue::Full<T>) -> impl RefUnwindSafe where T: RefUnwindSafe { it } }
    { fn f<T>(it: sys::queue::Full<T>) -> impl Debug where T: Debug { it } }
    { fn f<T>(it: sys::queue::Latest<T>) { match it { sys::queue::Latest { .. } => {} } } }
    { fn f<T>(a: &sys::queue::Latest<T>, b: T) -> bool { <sys::queue::Latest<T>>::put(a, b) } }
    { fn f<T>(a: &sys::queue::Latest<T>) -> Option<T> { <sys::queue::Latest<T>>::take(a) } }
    { fn f<T>(it: sys::queue::Latest<T>) -> impl Send + Sync where T: Send { it } }
    { fn f<T>(it: sys::queue::Latest<T>) -> impl Clone + Default + RefUnwindSafe + Unpin + UnwindSafe { it } }
    { fn f<T>(it: sys::queue::Latest<T>) -> impl Debug where T: Debug { it } }
    { fn f<T>(it: sys::queue::Received<T>) { if let sys::queue::Received::Item(f0) = it { let _: T = f0; } } }
    { fn f<T>(it: sys::queue::Received<T>) { match it { sys::queue::Received::Item { .. } | sys::queue::Received::TimedOut | sys::queue::Received::Closed => {} } } }
    { fn f<T>(it: sys::queue::Received<T>) -> impl Send where T: Send { it } }
    { fn f<T>(it: sys::queue::Received<T>) -> impl Sync where T: Sync { it } }
    { fn f<T>(it: sys::queue::Received<T>) -> impl Unpin where T: Unpin { it } }
    { fn f<T>(it: sys::queue::Received<T>) -> impl UnwindSafe where T: UnwindSafe { it } }
    { fn f<T>(it: sys::queue::Received<T>) -> impl RefUnwindSafe where T: RefUnwindSafe { it } }
    { fn f<T>(it: sys::queue::Received<T>) -> impl Debug where T: Debug { it } }
    { fn f<T>(it: sys::queue::Receiver<T>) { match it { sys::queue::Receiver { .. } => {} } } }
    { fn f<T>(a: &sys::queue::Receiver<T>) -> Option<T> { <sys::queue::Receiver<T>>::try_recv(a) } }
    { fn f<T>(a: &sys::queue::Receiver<T>) -> usize { <sys::queue::Receiver<T>>::len(a) } }
    { fn f<T>(a: &sys::queue::Receiver<T>) -> bool { <sys::queue::Receiver<T>>::is_empty(a) } }
    { fn f<T>(a: &sys::queue::Receiver<T>) -> bool { <sys::queue::Receiver<T>>::is_closed(a) } }
    { fn f<T>(a: &sys::queue::Receiver<T>) -> bool { <sys::queue::Receiver<T>>::wait(a) } }
    { fn f<T>(a: &sys::queue::Receiver<T>) -> Option<T> { <sys::queue::Receiver<T>>::recv(a) } }
    { fn f<T>(a: &sys::queue::Receiver<T>, b: sys::time::Instant) -> sys::queue::Received<T> { <sys::queue::Receiver<T>>::recv_until(a, b) } }
    { fn f<T>(it: sys::queue::Receiver<T>) -> impl Send + Sync where T: Send { it } }
    { fn f<T>(it: sys::queue::Receiver<T>) -> impl Unpin where T: Unpin { it } }
    { fn f<T>(it: sys::queue::Receiver<T>) -> impl RefUnwindSafe + UnwindSafe { it } }
    { fn f<T>(it: sys::queue::Receiver<T>) -> impl Debug where T: Debug { it } }
    { fn f<T>(it: sys::queue::Sender<T>) { match it { sys::queue::Sender { .. } => {} } } }
    { fn f<T>(a: &sys::queue::Sender<T>, b: T) -> Result<(), sys::queue::Full<T>> { <sys::queue::Sender<T>>::try_send(a, b) } }
    { fn f<T>(a: &sys::queue::Sender<T>, b: T) -> Result<(), sys::queue::Full<T>> { <sys::queue::Sender<T>>::put(a, b) } }
    { fn f<T>(a: &sys::queue::Sender<T>) { <sys::queue::Sender<T>>::wake(a) } }
    { fn f<T>(a: &sys::queue::Sender<T>) -> sys::queue::Waker { <sys::queue::Sender<T>>::waker(a) } }
    { fn f<T>(a: &sys::queue::Sender<T>) -> usize { <sys::queue::Sender<T>>::len(a) } }
    { fn f<T>(a: &sys::queue::Sender<T>) -> bool { <sys::queue::Sender<T>>::is_empty(a) } }
    { const fn f<T>(a: &sys::queue::Sender<T>) -> usize { <sys::queue::Sender<T>>::capacity(a) } }
    { fn f<T>(it: sys::queue::Sender<T>) -> impl Send + Sync where T: Send { it } }
    { fn f<T>(it: sys::queue::Sender<T>) -> impl Clone + RefUnwindSafe + Unpin + UnwindSafe { it } }
    { fn f<T>(it: sys::queue::Sender<T>) -> impl Debug where T: Debug { it } }
    { fn f(it: sys::queue::Waiter) { match it { sys::queue::Waiter { .. } => {} } } }
    { fn f(a: &sys::queue::Waiter, b: sys::time::Instant) -> bool { <sys::queue::Waiter>::wait_until(a, b) } }
    { fn f(it: sys::queue::Waiter) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: sys::queue::Waker) { match it { sys::queue::Waker { .. } => {} } } }
    { fn f(a: &sys::queue::Waker) { <sys::queue::Waker>::wake(a) } }
    { fn f(it: sys::queue::Waker) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f() -> (sys::queue::Bell, sys::queue::Waiter) { sys::queue::bell() } }
    { fn f<T>(a: usize, b: sys::metrics::Gauge) -> (sys::queue::Sender<T>, sys::queue::Receiver<T>) { sys::queue::bounded::<T>(a, b) } }
}

fn sys_stage() {
    { fn f<T>(it: sys::stage::Stage<T>) { match it { sys::stage::Stage { .. } => {} } } }
    { fn f<T>(a: &sys::stage::Stage<T>, b: T) { <sys::stage::Stage<T>>::begin(a, b) } }
    { fn f<T>(a: &sys::stage::Stage<T>) -> Option<T> { <sys::stage::Stage<T>>::end(a) } }
    { fn f<T>(a: &sys::stage::Stage<T>, b: impl FnMut(&mut T)) -> bool { <sys::stage::Stage<T>>::try_run(a, b) } }
    { fn f<T, R>(a: &sys::stage::Stage<T>, b: impl FnMut(&mut T) -> R) -> Option<R> { <sys::stage::Stage<T>>::run::<R>(a, b) } }
    { fn f<T>(it: sys::stage::Stage<T>) -> impl Send + Sync where T: Send { it } }
    { fn f<T>(it: sys::stage::Stage<T>) -> impl Unpin where T: Unpin { it } }
    { fn f<T>(it: sys::stage::Stage<T>) -> impl Debug + Default + RefUnwindSafe + UnwindSafe { it } }
}

fn sys_thread() {
    { fn f(it: sys::thread::Thread) { match it { sys::thread::Thread { .. } => {} } } }
    { fn f(a: sys::thread::Thread, b: std::time::Duration) -> bool { <sys::thread::Thread>::join(a, b) } }
    { fn f<'s>(a: &'s sys::thread::Thread) -> &'s str { <sys::thread::Thread>::name(a) } }
    { fn f(a: &sys::thread::Thread) -> bool { <sys::thread::Thread>::is_finished(a) } }
    { fn f(it: sys::thread::Thread) -> impl Debug + Send + Sync + Unpin { it } }
    { fn f(a: &str) -> ! { sys::thread::abort(a) } }
    { fn f(a: &str) { sys::thread::last_words(a) } }
    { fn f<T, R>(a: &str, b: impl FnMut(&mut dyn FnMut(&mut T) -> bool) -> R + Send, c: impl FnMut(&mut T) -> bool) -> (R, bool) where T: Send + Default, R: Send { sys::thread::pipe::<T, R>(a, b, c) } }
    { fn f(a: &str, b: impl FnOnce() + Send + 'static) -> std::io::Result<sys::thread::Thread> { sys::thread::spawn(a, b) } }
    { fn f(a: &str, b: impl FnOnce() + Send + 'static) -> std::io::Result<sys::thread::Thread> { sys::thread::spawn_background(a, b) } }
}

fn sys_time() {
    { fn f(it: sys::time::Instant) { match it { sys::time::Instant { .. } => {} } } }
    { const fn f(a: u64) -> sys::time::Instant { <sys::time::Instant>::from_nanos(a) } }
    { const fn f(a: sys::time::Instant) -> u64 { <sys::time::Instant>::as_nanos(a) } }
    { const fn f(a: sys::time::Instant, b: sys::time::Instant) -> std::time::Duration { <sys::time::Instant>::since(a, b) } }
    { fn f(it: sys::time::Instant) -> impl Clone + Copy + Debug + Default + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::hash::Hash + std::ops::Add<std::time::Duration, Output = sys::time::Instant> { it } }
    { fn f(a: u64) { sys::time::distrust_before(a) } }
    { fn f() -> sys::time::Instant { sys::time::monotonic() } }
    { fn f(a: u64) { sys::time::set_floor(a) } }
    { fn f() { sys::time::unset() } }
    { fn f() -> u64 { sys::time::wall_ms() } }
    { fn f(a: std::time::Duration) { sys::time::wind(a) } }
}

fn term() {
    { fn f(it: term::Effect) { if let term::Effect::Propose { token, change } = it { let _: u64 = token; let _: types::Change = change; } } }
    { fn f(it: term::Effect) { if let term::Effect::RemoveMember { token, node_id } = it { let _: u64 = token; let _: types::NodeId = node_id; } } }
    { fn f(it: term::Effect) { if let term::Effect::Transfer { token, to } = it { let _: u64 = token; let _: types::NodeId = to; } } }
    { fn f(it: term::Effect) { match it { term::Effect::Propose { .. } | term::Effect::RemoveMember { .. } | term::Effect::Transfer { .. } => {} } } }
    { const fn f(a: &term::Effect) -> u64 { <term::Effect>::token(a) } }
    { fn f(it: term::Effect) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: term::Ended) { if let term::Ended::Committed(f0) = it { let _: types::Revision = f0; } } }
    { fn f(it: term::Ended) { if let term::Ended::Refused(f0) = it { let _: types::Refusal = f0; } } }
    { fn f(it: term::Ended) { if let term::Ended::Declined(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: term::Ended) { match it { term::Ended::Committed { .. } | term::Ended::Refused { .. } | term::Ended::Done | term::Ended::Declined { .. } | term::Ended::Uncertain => {} } } }
    { fn f(it: term::Ended) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f<'a>(it: term::Event<'a>) { if let term::Event::Look { state, here, reachable } = it { let _: &'a store::State = state; let _: types::NodeId = here; let _: &'a [types::NodeId] = reachable; } } }
    { fn f<'a>(it: term::Event<'a>) { if let term::Event::Outcome { token, result } = it { let _: u64 = token; let _: term::Ended = result; } } }
    { fn f<'a>(it: term::Event<'a>) { match it { term::Event::Look { .. } | term::Event::Outcome { .. } => {} } } }
    { fn f<'a>(it: term::Event<'a>) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { const _: usize = term::MAX_UNDER_WAY; }
    { fn f(it: term::Machine) { match it { term::Machine { .. } => {} } } }
    { fn f(a: types::Term, b: u64, c: u128, d: Vec<Box<dyn term::Service>>) -> term::Machine { <term::Machine>::new(a, b, c, d) } }
    { const fn f(a: &term::Machine) -> u64 { <term::Machine>::next_token(a) } }
    { fn f(a: &term::Machine, b: types::Kind) -> bool { <term::Machine>::concerns(a, b) } }
    { fn f(a: &term::Machine) -> Option<u64> { <term::Machine>::next_deadline(a) } }
    { fn f(a: &term::Machine, b: &store::State) -> Vec<String> { <term::Machine>::notices(a, b) } }
    { fn f(a: &mut term::Machine, b: term::View<'_>, c: &term::News) -> Vec<term::Request> { <term::Machine>::look(a, b, c) } }
    { fn f(a: &mut term::Machine, b: u64, c: u64, d: term::Ended) -> Vec<term::Request> { <term::Machine>::ended(a, b, c, d) } }
    { fn f(it: term::Machine) -> impl Debug + Send + Unpin { it } }
    { fn f(it: term::News) { if let term::News { everything, kinds } = it { let _: bool = everything; let _: std::collections::BTreeSet<types::Kind> = kinds; } } }
    { fn f(it: term::News) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: term::Request) { if let term::Request { token, work } = it { let _: u64 = token; let _: term::Work = work; } } }
    { fn f(it: term::Request) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl term::Service for Own { fn name(self: &Self) -> &'static str { loop {} } fn step(self: &mut Self, b: u64, c: term::Event<'_>) -> Vec<term::Effect> { loop {} } fn next_deadline(self: &Self) -> Option<u64> { loop {} } } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl term::Service for Own { fn name(self: &Self) -> &'static str { loop {} } fn concerns(self: &Self, b: types::Kind) -> bool { loop {} } fn step(self: &mut Self, b: u64, c: term::Event<'_>) -> Vec<term::Effect> { loop {} } fn notices(self: &Self, b: &store::State) -> Vec<String> { loop {} } fn next_deadline(self: &Self) -> Option<u64> { loop {} } } }
    { fn f(it: impl term::Service) -> impl Sized + Send { it } }
    { fn f(it: &dyn term::Service) {} }
    { fn f(it: ca::Janitor) -> impl term::Service { it } }
    { fn f(it: ca::rotation::Rotation) -> impl term::Service { it } }
    { fn f(it: dispatcher::presence::Presence) -> impl term::Service { it } }
    { fn f(it: roles::Roles) -> impl term::Service { it } }
    { fn f<'a>(it: term::View<'a>) { if let term::View { now_ms, state, here, reachable } = it { let _: u64 = now_ms; let _: &'a store::State = state; let _: types::NodeId = here; let _: &'a [types::NodeId] = reachable; } } }
    { fn f<'a>(it: term::View<'a>) -> impl Clone + Copy + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: term::Work) { if let term::Work::Propose(f0) = it { let _: types::Change = f0; } } }
    { fn f(it: term::Work) { if let term::Work::RemoveMember(f0) = it { let _: types::NodeId = f0; } } }
    { fn f(it: term::Work) { if let term::Work::Transfer(f0) = it { let _: types::NodeId = f0; } } }
    { fn f(it: term::Work) { match it { term::Work::Propose { .. } | term::Work::RemoveMember { .. } | term::Work::Transfer { .. } => {} } } }
    { fn f(it: term::Work) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn types() {
    { fn f(it: types::Caller) { if let types::Caller::Node { node_id, role, cluster_id, expired } = it { let _: types::NodeId = node_id; let _: types::Role = role; let _: types::ClusterId = cluster_id; let _: bool = expired; } } }
    { fn f(it: types::Caller) { match it { types::Caller::Local | types::Caller::Anonymous | types::Caller::Node { .. } => {} } } }
    { const fn f(a: &types::Caller) -> Option<types::NodeId> { <types::Caller>::node_id(a) } }
    { fn f(a: types::Caller, b: types::Standing) -> types::Caller { <types::Caller>::acting(a, b) } }
    { const fn f(a: &types::Caller) -> bool { <types::Caller>::is_manager(a) } }
    { fn f(it: types::Caller) -> impl Clone + Debug + DeserializeOwned + Eq + From<pki::Class> + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Change) { if let types::Change { id, after, time, term, operations } = it { let _: types::ChangeId = id; let _: types::Revision = after; let _: types::Timestamp = time; let _: Option<types::Term> = term; let _: Vec<types::Operation> = operations; } } }
    { fn f(a: &types::Change) -> Option<types::ObjectId> { <types::Change>::written(a) } }
    { fn f(it: types::Change) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::ChangeId) { if let types::ChangeId(f0) = it { let _: u128 = f0; } } }
    { const fn f(a: u64, b: u128) -> types::ChangeId { <types::ChangeId>::ordered(a, b) } }
    { fn f(it: types::ChangeId) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash + std::str::FromStr<Err = types::ids::ParseIdError> { it } }
    { fn f(it: types::ClusterId) { if let types::ClusterId(f0) = it { let _: u128 = f0; } } }
    { fn f(it: types::ClusterId) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash + std::str::FromStr<Err = types::ids::ParseIdError> { it } }
    { fn f(it: types::ObjectId) -> impl From<types::ClusterId> { it } }
    { fn f(it: types::Code) { match it { types::Code::InvalidArgument | types::Code::NotFound | types::Code::AlreadyExists | types::Code::Aborted | types::Code::FailedPrecondition | types::Code::PermissionDenied | types::Code::Unauthenticated | types::Code::ResourceExhausted | types::Code::Unavailable | types::Code::DeadlineExceeded | types::Code::Unknown | types::Code::OutOfRange | types::Code::Unimplemented | types::Code::Internal => {} } } }
    { const _: () = assert!(types::Code::InvalidArgument as i64 == 0 && types::Code::NotFound as i64 == 1 && types::Code::AlreadyExists as i64 == 2 && types::Code::Aborted as i64 == 3 && types::Code::FailedPrecondition as i64 == 4 && types::Code::PermissionDenied as i64 == 5 && types::Code::Unauthenticated as i64 == 6 && types::Code::ResourceExhausted as i64 == 7 && types::Code::Unavailable as i64 == 8 && types::Code::DeadlineExceeded as i64 == 9 && types::Code::Unknown as i64 == 10 && types::Code::OutOfRange as i64 == 11 && types::Code::Unimplemented as i64 == 12 && types::Code::Internal as i64 == 13); }
    { const fn f(a: types::Code) -> &'static str { <types::Code>::name(a) } }
    { const fn f(a: types::Code) -> bool { <types::Code>::is_transient(a) } }
    { fn f(it: types::Code) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::Expect) { if let types::Expect::Version(f0) = it { let _: types::Revision = f0; } } }
    { fn f(it: types::Expect) { match it { types::Expect::Present | types::Expect::Version { .. } | types::Expect::Absent => {} } } }
    { fn f(it: types::Expect) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Index) { if let types::Index(f0) = it { let _: u64 = f0; } } }
    { const fn f(a: types::Index) -> types::Index { <types::Index>::next(a) } }
    { fn f(it: types::Index) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash { it } }
    { fn f(it: types::Kind) { match it { types::Kind::Node | types::Kind::Service | types::Kind::Task | types::Kind::Network | types::Kind::Cluster | types::Kind::Secret | types::Kind::Config | types::Kind::Extension | types::Kind::Resource | types::Kind::Volume | types::Kind::Token => {} } } }
    { const _: () = assert!(types::Kind::Node as i64 == 0 && types::Kind::Service as i64 == 1 && types::Kind::Task as i64 == 2 && types::Kind::Network as i64 == 3 && types::Kind::Cluster as i64 == 4 && types::Kind::Secret as i64 == 5 && types::Kind::Config as i64 == 6 && types::Kind::Extension as i64 == 7 && types::Kind::Resource as i64 == 8 && types::Kind::Volume as i64 == 9 && types::Kind::Token as i64 == 10); }
    { const _: [types::Kind; 11] = <types::Kind>::ALL; }
    { const fn f(a: types::Kind) -> &'static str { <types::Kind>::name(a) } }
    { fn f(a: &str) -> Option<types::Kind> { <types::Kind>::parse(a) } }
    { const fn f(a: types::Kind) -> bool { <types::Kind>::has_unique_names(a) } }
    { fn f(it: types::Kind) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash { it } }
    { fn f(it: types::Lineage) { if let types::Lineage(f0) = it { let _: u128 = f0; } } }
    { fn f(it: types::Lineage) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash + std::str::FromStr<Err = types::ids::ParseIdError> { it } }
    { fn f(it: types::Member) { if let types::Member { raft_id, node_id, addr, role } = it { let _: types::RaftId = raft_id; let _: types::NodeId = node_id; let _: String = addr; let _: types::MemberRole = role; } } }
    { fn f(it: types::Member) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::MemberChange) { if let types::MemberChange::AddLearner { raft_id, node_id, addr } = it { let _: types::RaftId = raft_id; let _: types::NodeId = node_id; let _: String = addr; } } }
    { fn f(it: types::MemberChange) { if let types::MemberChange::Promote { raft_id } = it { let _: types::RaftId = raft_id; } } }
    { fn f(it: types::MemberChange) { if let types::MemberChange::Remove { raft_id } = it { let _: types::RaftId = raft_id; } } }
    { fn f(it: types::MemberChange) { if let types::MemberChange::Leave { raft_id } = it { let _: types::RaftId = raft_id; } } }
    { fn f(it: types::MemberChange) { match it { types::MemberChange::AddLearner { .. } | types::MemberChange::Promote { .. } | types::MemberChange::Remove { .. } | types::MemberChange::Leave { .. } => {} } } }
    { fn f(it: types::MemberChange) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::MemberRole) { match it { types::MemberRole::Voter | types::MemberRole::Learner => {} } } }
    { const _: () = assert!(types::MemberRole::Voter as i64 == 0 && types::MemberRole::Learner as i64 == 1); }
    { fn f(it: types::MemberRole) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::NodeId) { if let types::NodeId(f0) = it { let _: u128 = f0; } } }
    { fn f(it: types::NodeId) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + From<types::ObjectId> + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash + std::str::FromStr<Err = types::ids::ParseIdError> { it } }
    { fn f(it: types::ObjectId) -> impl From<types::NodeId> { it } }
    { fn f(it: types::Object) { if let types::Object::Node(f0) = it { let _: Box<types::object::Node> = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Service(f0) = it { let _: Box<types::object::Service> = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Task(f0) = it { let _: Box<types::object::Task> = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Network(f0) = it { let _: Box<types::object::Network> = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Cluster(f0) = it { let _: Box<types::object::Cluster> = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Secret(f0) = it { let _: Box<types::object::Secret> = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Config(f0) = it { let _: Box<types::object::Config> = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Extension(f0) = it { let _: Box<types::object::Extension> = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Resource(f0) = it { let _: types::object::PackedResource = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Volume(f0) = it { let _: Box<types::object::Volume> = f0; } } }
    { fn f(it: types::Object) { if let types::Object::Token(f0) = it { let _: Box<types::object::Token> = f0; } } }
    { fn f(it: types::Object) { match it { types::Object::Node { .. } | types::Object::Service { .. } | types::Object::Task { .. } | types::Object::Network { .. } | types::Object::Cluster { .. } | types::Object::Secret { .. } | types::Object::Config { .. } | types::Object::Extension { .. } | types::Object::Resource { .. } | types::Object::Volume { .. } | types::Object::Token { .. } => {} } } }
    { const fn f(a: &types::Object) -> types::Kind { <types::Object>::kind(a) } }
    { fn f(a: &types::Object) -> types::ObjectId { <types::Object>::id(a) } }
    { fn f<'s>(a: &'s types::Object) -> &'s types::object::Meta { <types::Object>::meta(a) } }
    { fn f<'s>(a: &'s mut types::Object) -> &'s mut types::object::Meta { <types::Object>::meta_mut(a) } }
    { fn f<'s>(a: &'s types::Object) -> Option<&'s str> { <types::Object>::name(a) } }
    { fn f<'s>(a: &'s types::Object) -> Option<&'s [u8]> { <types::Object>::name_bytes(a) } }
    { fn f(a: &types::Object, b: &str) -> bool { <types::Object>::has_name(a, b) } }
    { fn f(a: &types::Object, b: &str) -> bool { <types::Object>::has_name_prefix(a, b) } }
    { fn f(a: &types::Object, b: &str) -> bool { <types::Object>::has_id_prefix(a, b) } }
    { fn f(a: &types::Object, b: &str) -> bool { <types::Object>::is_resource_of(a, b) } }
    { fn f<'s>(a: &'s types::Object) -> &'s std::collections::BTreeMap<String, String> { <types::Object>::labels(a) } }
    { fn f<'s>(a: &'s types::Object) -> &'s std::collections::BTreeMap<String, String> { <types::Object>::indices(a) } }
    { fn f<'s>(a: &'s types::Object) -> Option<&'s types::object::TaskSpec> { <types::Object>::task_spec(a) } }
    { fn f(a: &types::Object) -> impl Iterator<Item = types::ObjectId> { <types::Object>::referenced_networks(a) } }
    { fn f(a: &types::Object) -> impl Iterator<Item = types::ObjectId> { <types::Object>::referenced_secrets(a) } }
    { fn f(a: &types::Object) -> impl Iterator<Item = types::ObjectId> { <types::Object>::referenced_configs(a) } }
    { fn f(it: types::Object) -> impl Clone + Debug + DeserializeOwned + From<types::object::Cluster> + From<types::object::Config> + From<types::object::Extension> + From<types::object::Network> + From<types::object::Node> + From<types::object::Resource> + From<types::object::Secret> + From<types::object::Service> + From<types::object::Task> + From<types::object::Token> + From<types::object::Volume> + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::ObjectId) { if let types::ObjectId(f0) = it { let _: u128 = f0; } } }
    { fn f(it: types::ObjectId) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + From<types::ClusterId> + From<types::NodeId> + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash + std::str::FromStr<Err = types::ids::ParseIdError> { it } }
    { fn f(it: types::NodeId) -> impl From<types::ObjectId> { it } }
    { fn f(it: types::Operation) { if let types::Operation::Create(f0) = it { let _: types::Object = f0; } } }
    { fn f(it: types::Operation) { if let types::Operation::Update(f0) = it { let _: types::Object = f0; } } }
    { fn f(it: types::Operation) { if let types::Operation::Remove { kind, id, version } = it { let _: types::Kind = kind; let _: types::ObjectId = id; let _: Option<types::Revision> = version; } } }
    { fn f(it: types::Operation) { if let types::Operation::Require { kind, id, expect } = it { let _: types::Kind = kind; let _: types::ObjectId = id; let _: types::Expect = expect; } } }
    { fn f(it: types::Operation) { if let types::Operation::RequireNone { kind, any_of } = it { let _: types::Kind = kind; let _: Vec<types::Selector> = any_of; } } }
    { fn f(it: types::Operation) { if let types::Operation::UseToken(f0) = it { let _: types::ObjectId = f0; } } }
    { fn f(it: types::Operation) { if let types::Operation::Revoke { node, until } = it { let _: types::NodeId = node; let _: types::Timestamp = until; } } }
    { fn f(it: types::Operation) { match it { types::Operation::Create { .. } | types::Operation::Update { .. } | types::Operation::Remove { .. } | types::Operation::Require { .. } | types::Operation::RequireNone { .. } | types::Operation::UseToken { .. } | types::Operation::Revoke { .. } => {} } } }
    { fn f(it: types::Operation) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: store::Prepared) -> impl From<types::Operation> { it } }
    { fn f(it: types::Outcome) { if let types::Outcome::Committed(f0) = it { let _: types::Revision = f0; } } }
    { fn f(it: types::Outcome) { if let types::Outcome::Refused(f0) = it { let _: types::Refusal = f0; } } }
    { fn f(it: types::Outcome) { match it { types::Outcome::Committed { .. } | types::Outcome::Refused { .. } | types::Outcome::Forgotten => {} } } }
    { fn f(it: types::Outcome) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Position) { if let types::Position { term, index } = it { let _: types::Term = term; let _: types::Index = index; } } }
    { fn f(it: types::Position) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::RaftId) { if let types::RaftId(f0) = it { let _: u64 = f0; } } }
    { const fn f(a: types::RaftId) -> types::RaftId { <types::RaftId>::next(a) } }
    { fn f(it: types::RaftId) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash { it } }
    { fn f(it: types::Refusal) { if let types::Refusal::OutOfSequence { kind, id, found } = it { let _: types::Kind = kind; let _: types::ObjectId = id; let _: Option<types::Revision> = found; } } }
    { fn f(it: types::Refusal) { if let types::Refusal::Exists { kind, id } = it { let _: types::Kind = kind; let _: types::ObjectId = id; } } }
    { fn f(it: types::Refusal) { if let types::Refusal::NameConflict { kind, holder } = it { let _: types::Kind = kind; let _: types::ObjectId = holder; } } }
    { fn f(it: types::Refusal) { if let types::Refusal::NotFound { kind, id } = it { let _: types::Kind = kind; let _: types::ObjectId = id; } } }
    { fn f(it: types::Refusal) { if let types::Refusal::Referenced { kind, by } = it { let _: types::Kind = kind; let _: types::ObjectId = by; } } }
    { fn f(it: types::Refusal) { if let types::Refusal::Invalid(f0) = it { let _: types::change::InvalidChange = f0; } } }
    { fn f(it: types::Refusal) { if let types::Refusal::TokenSpent { id } = it { let _: types::ObjectId = id; } } }
    { fn f(it: types::Refusal) { match it { types::Refusal::OutOfSequence { .. } | types::Refusal::Exists { .. } | types::Refusal::NameConflict { .. } | types::Refusal::NotFound { .. } | types::Refusal::Referenced { .. } | types::Refusal::TermChanged | types::Refusal::Invalid { .. } | types::Refusal::TokenSpent { .. } => {} } } }
    { fn f(it: types::Refusal) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Revision) { if let types::Revision(f0) = it { let _: u64 = f0; } } }
    { const fn f(a: types::Revision) -> types::Revision { <types::Revision>::next(a) } }
    { fn f(it: types::Revision) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash { it } }
    { fn f(it: types::Role) { match it { types::Role::Worker | types::Role::Manager => {} } } }
    { const _: () = assert!(types::Role::Worker as i64 == 0 && types::Role::Manager as i64 == 1); }
    { const fn f(a: types::Role) -> &'static str { <types::Role>::organizational_unit(a) } }
    { const fn f(a: types::Role) -> &'static str { <types::Role>::name(a) } }
    { fn f(it: types::Role) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::Selector) { if let types::Selector::IdPrefix(f0) = it { let _: String = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::Name(f0) = it { let _: String = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::NamePrefix(f0) = it { let _: String = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::Service(f0) = it { let _: types::ObjectId = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::Node(f0) = it { let _: types::ObjectId = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::Slot(f0, f1) = it { let _: types::ObjectId = f0; let _: u64 = f1; } } }
    { fn f(it: types::Selector) { if let types::Selector::DesiredState(f0) = it { let _: types::object::TaskState = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::TaskState(f0) = it { let _: types::object::TaskState = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::Role(f0) = it { let _: types::Role = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::Membership(f0) = it { let _: types::object::MembershipState = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::Kind(f0) = it { let _: String = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::ReferencedNetwork(f0) = it { let _: types::ObjectId = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::ReferencedSecret(f0) = it { let _: types::ObjectId = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::ReferencedConfig(f0) = it { let _: types::ObjectId = f0; } } }
    { fn f(it: types::Selector) { if let types::Selector::Custom { index, value } = it { let _: String = index; let _: String = value; } } }
    { fn f(it: types::Selector) { if let types::Selector::CustomPrefix { index, prefix } = it { let _: String = index; let _: String = prefix; } } }
    { fn f(it: types::Selector) { match it { types::Selector::All | types::Selector::IdPrefix { .. } | types::Selector::Name { .. } | types::Selector::NamePrefix { .. } | types::Selector::Service { .. } | types::Selector::Node { .. } | types::Selector::Slot { .. } | types::Selector::DesiredState { .. } | types::Selector::TaskState { .. } | types::Selector::Role { .. } | types::Selector::Membership { .. } | types::Selector::Kind { .. } | types::Selector::ReferencedNetwork { .. } | types::Selector::ReferencedSecret { .. } | types::Selector::ReferencedConfig { .. } | types::Selector::Custom { .. } | types::Selector::CustomPrefix { .. } => {} } } }
    { fn f(a: &types::Selector, b: &types::Object) -> bool { <types::Selector>::matches(a, b) } }
    { fn f(it: types::Selector) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Standing) { match it { types::Standing::Unknown | types::Standing::Worker | types::Standing::Manager | types::Standing::Removed => {} } } }
    { const _: () = assert!(types::Standing::Unknown as i64 == 0 && types::Standing::Worker as i64 == 1 && types::Standing::Manager as i64 == 2 && types::Standing::Removed as i64 == 3); }
    { fn f(it: types::Standing) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Status) { if let types::Status { code, message, hint, hopeless } = it { let _: types::Code = code; let _: String = message; let _: String = hint; let _: bool = hopeless; } } }
    { fn f(a: types::Code, b: impl Into<String>) -> types::Status { <types::Status>::new(a, b) } }
    { fn f(a: types::Status, b: impl Into<String>) -> types::Status { <types::Status>::with_hint(a, b) } }
    { fn f(a: types::NodeId) -> types::Status { <types::Status>::removed(a) } }
    { fn f(a: &types::Status) -> bool { <types::Status>::is_removal(a) } }
    { fn f(a: types::NodeId) -> types::Status { <types::Status>::demoted(a) } }
    { fn f(a: &types::Status) -> bool { <types::Status>::is_demotion(a) } }
    { fn f(it: types::Status) -> impl Clone + Debug + DeserializeOwned + Eq + From<pki::PkiError> + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: cli::Failure) -> impl From<types::Status> { it } }
    { fn f(it: types::Term) { if let types::Term(f0) = it { let _: u64 = f0; } } }
    { const fn f(a: types::Term) -> types::Term { <types::Term>::next(a) } }
    { fn f(it: types::Term) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash { it } }
    { fn f(it: types::Timestamp) { if let types::Timestamp(f0) = it { let _: u64 = f0; } } }
    { fn f(it: types::Timestamp) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::fmt::Display + std::hash::Hash { it } }
    { use skep::types::api; }
    { use skep::types::base64; }
    { use skep::types::change; }
    { use skep::types::error; }
    { use skep::types::ids; }
    { use skep::types::limits; }
    { use skep::types::log; }
    { use skep::types::member; }
    { use skep::types::object; }
    { use skep::types::selector; }
}

fn types_api() {
    { fn f(it: types::api::Action) { match it { types::api::Action::Create | types::api::Action::Update | types::api::Action::Remove => {} } } }
    { const _: () = assert!(types::api::Action::Create as i64 == 0 && types::api::Action::Update as i64 == 1 && types::api::Action::Remove as i64 == 2); }
    { fn f(it: types::api::Action) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::api::Admin) { if let types::api::Admin::Transfer { to } = it { let _: Option<String> = to; } } }
    { fn f(it: types::api::Admin) { if let types::api::Admin::Leave { force } = it { let _: bool = force; } } }
    { fn f(it: types::api::Admin) { match it { types::api::Admin::Transfer { .. } | types::api::Admin::Snapshot | types::api::Admin::Leave { .. } | types::api::Admin::RotateDataKey => {} } } }
    { fn f(it: types::api::Admin) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Written { id, revision } = it { let _: types::ObjectId = id; let _: types::Revision = revision; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Status(f0) = it { let _: Box<types::api::StatusReport> = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Members(f0) = it { let _: Vec<types::api::MemberReport> = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Raft(f0) = it { let _: Box<types::api::RaftReport> = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Objects { objects, more } = it { let _: Vec<types::Object> = objects; let _: bool = more; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Object(f0) = it { let _: Box<types::Object> = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Token(f0) = it { let _: types::object::Sensitive = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Change(f0) = it { let _: types::api::ChangeReport = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Address(f0) = it { let _: String = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Leader(f0) = it { let _: types::NodeId = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::SnapshotWritten { position, bytes } = it { let _: types::Position = position; let _: u64 = bytes; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Root { root } = it { let _: String = root; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Certificate { node_id, chain, role } = it { let _: types::NodeId = node_id; let _: String = chain; let _: types::Role = role; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Joined(f0) = it { let _: Box<types::api::JoinAnswer> = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Diagnosis(f0) = it { let _: Box<types::api::Diagnosis> = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::RootCa(f0) = it { let _: Box<types::api::RootCaReport> = f0; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::UnlockKey { key, version } = it { let _: Option<types::object::Sensitive> = key; let _: types::Revision = version; } } }
    { fn f(it: types::api::Answer) { if let types::api::Answer::Searched { objects, after } = it { let _: Vec<types::Object> = objects; let _: types::ObjectId = after; } } }
    { fn f(it: types::api::Answer) { match it { types::api::Answer::Done | types::api::Answer::Written { .. } | types::api::Answer::Status { .. } | types::api::Answer::Members { .. } | types::api::Answer::Raft { .. } | types::api::Answer::Objects { .. } | types::api::Answer::Object { .. } | types::api::Answer::Token { .. } | types::api::Answer::Change { .. } | types::api::Answer::Address { .. } | types::api::Answer::Leader { .. } | types::api::Answer::SnapshotWritten { .. } | types::api::Answer::Root { .. } | types::api::Answer::Certificate { .. } | types::api::Answer::Joined { .. } | types::api::Answer::Diagnosis { .. } | types::api::Answer::RootCa { .. } | types::api::Answer::UnlockKey { .. } | types::api::Answer::Searched { .. } => {} } } }
    { fn f(it: types::api::Answer) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::Autolock) { if let types::api::Autolock::On { key } = it { let _: types::object::Sensitive = key; } } }
    { fn f(it: types::api::Autolock) { match it { types::api::Autolock::Off | types::api::Autolock::On { .. } => {} } } }
    { fn f(it: types::api::Autolock) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::BackupInfo) { if let types::api::BackupInfo { created_at, version, node_id, cluster_id, lineage, position, revision, members, feature_level, hash } = it { let _: types::Timestamp = created_at; let _: String = version; let _: types::NodeId = node_id; let _: types::ClusterId = cluster_id; let _: types::Lineage = lineage; let _: types::Position = position; let _: types::Revision = revision; let _: Vec<types::Member> = members; let _: u32 = feature_level; let _: u128 = hash; } } }
    { fn f(it: types::api::BackupInfo) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::BackupRequest) { if let types::api::BackupRequest { stale } = it { let _: bool = stale; } } }
    { fn f(it: types::api::BackupRequest) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::Call) { match it { types::api::Call::Query | types::api::Call::Write | types::api::Call::Watch | types::api::Call::Admin | types::api::Call::Backup | types::api::Call::Diagnose | types::api::Call::Unlock | types::api::Call::Snapshot | types::api::Call::ResolveAddress | types::api::Call::Health | types::api::Call::Join | types::api::Call::Leave | types::api::Call::SetAddress | types::api::Call::GetRoot | types::api::Call::Issue | types::api::Call::CertificateStatus | types::api::Call::Report | types::api::Call::Session | types::api::Call::Vouch | types::api::Call::GetUnlockKey => {} } } }
    { const _: () = assert!(types::api::Call::Query as i64 == 1 && types::api::Call::Write as i64 == 2 && types::api::Call::Watch as i64 == 3 && types::api::Call::Admin as i64 == 4 && types::api::Call::Backup as i64 == 5 && types::api::Call::Diagnose as i64 == 6 && types::api::Call::Unlock as i64 == 7 && types::api::Call::Snapshot as i64 == 16 && types::api::Call::ResolveAddress as i64 == 17 && types::api::Call::Health as i64 == 18 && types::api::Call::Join as i64 == 32 && types::api::Call::Leave as i64 == 33 && types::api::Call::SetAddress as i64 == 34 && types::api::Call::GetRoot as i64 == 48 && types::api::Call::Issue as i64 == 49 && types::api::Call::CertificateStatus as i64 == 50 && types::api::Call::Report as i64 == 51 && types::api::Call::Session as i64 == 64 && types::api::Call::Vouch as i64 == 65 && types::api::Call::GetUnlockKey as i64 == 52); }
    { const _: [types::api::Call; 20] = <types::api::Call>::ALL; }
    { fn f(a: u16) -> Option<types::api::Call> { <types::api::Call>::from_number(a) } }
    { const fn f(a: types::api::Call) -> bool { <types::api::Call>::is_stream(a) } }
    { fn f(it: types::api::Call) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::api::CertificateReport) { if let types::api::CertificateReport { role, expires_at, renews_at, trouble } = it { let _: types::Role = role; let _: types::Timestamp = expires_at; let _: types::Timestamp = renews_at; let _: String = trouble; } } }
    { fn f(it: types::api::CertificateReport) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::ChangeReport) { if let types::api::ChangeReport::Committed(f0) = it { let _: types::Revision = f0; } } }
    { fn f(it: types::api::ChangeReport) { if let types::api::ChangeReport::Refused(f0) = it { let _: String = f0; } } }
    { fn f(it: types::api::ChangeReport) { match it { types::api::ChangeReport::Committed { .. } | types::api::ChangeReport::Refused { .. } | types::api::ChangeReport::NotApplied | types::api::ChangeReport::Forgotten => {} } } }
    { fn f(it: types::api::ChangeReport) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::Diagnosis) { if let types::api::Diagnosis { pid, version, node_id, boot, uptime_ms, joined, raft, sync_count, sync_p50_us, sync_p99_us, queues, events, metrics } = it { let _: u32 = pid; let _: String = version; let _: types::NodeId = node_id; let _: u64 = boot; let _: u64 = uptime_ms; let _: bool = joined; let _: types::api::RaftReport = raft; let _: u64 = sync_count; let _: u64 = sync_p50_us; let _: u64 = sync_p99_us; let _: Vec<types::api::QueueReport> = queues; let _: Vec<types::api::RaftEvent> = events; let _: String = metrics; } } }
    { fn f(it: types::api::Diagnosis) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::DiskLevel) { match it { types::api::DiskLevel::Ok | types::api::DiskLevel::Low | types::api::DiskLevel::Full => {} } } }
    { const _: () = assert!(types::api::DiskLevel::Ok as i64 == 0 && types::api::DiskLevel::Low as i64 == 1 && types::api::DiskLevel::Full as i64 == 2); }
    { fn f(it: types::api::DiskLevel) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::DiskSpace) { if let types::api::DiskSpace { level, free_bytes, reserve_bytes, segments, needed_bytes, dir } = it { let _: types::api::DiskLevel = level; let _: u64 = free_bytes; let _: u64 = reserve_bytes; let _: u64 = segments; let _: u64 = needed_bytes; let _: String = dir; } } }
    { fn f(it: types::api::DiskSpace) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const _: u32 = types::api::FEATURE_LEVEL; }
    { const _: &str = types::api::FORGOTTEN; }
    { fn f(it: types::api::Filter) { if let types::api::Filter { names, name_prefixes, id_prefixes, labels, kinds } = it { let _: Vec<String> = names; let _: Vec<String> = name_prefixes; let _: Vec<String> = id_prefixes; let _: std::collections::BTreeMap<String, Option<String>> = labels; let _: Vec<String> = kinds; } } }
    { fn f(it: types::api::Filter) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::Forwarded) { if let types::api::Forwarded { caller, addr } = it { let _: types::Caller = caller; let _: String = addr; } } }
    { fn f(it: types::api::Forwarded) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::Hello) { if let types::api::Hello { protocol, cluster_id, node_id, raft_id, lineage, boot, nonce, last, advertise, feature_level, revision } = it { let _: u16 = protocol; let _: types::ClusterId = cluster_id; let _: types::NodeId = node_id; let _: Option<types::RaftId> = raft_id; let _: types::Lineage = lineage; let _: u64 = boot; let _: u64 = nonce; let _: types::Position = last; let _: String = advertise; let _: u32 = feature_level; let _: types::Revision = revision; } } }
    { fn f(it: types::api::Hello) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::IssueRequest) { if let types::api::IssueRequest { change, after, csr, token, role, description, availability } = it { let _: types::ChangeId = change; let _: types::Revision = after; let _: String = csr; let _: types::object::Sensitive = token; let _: Option<types::Role> = role; let _: types::object::NodeDescription = description; let _: types::object::Availability = availability; } } }
    { fn f(it: types::api::IssueRequest) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::JoinAnswer) { if let types::api::JoinAnswer { raft_id, advertise, lineage, profile, members } = it { let _: types::RaftId = raft_id; let _: String = advertise; let _: types::Lineage = lineage; let _: types::object::Profile = profile; let _: Vec<types::Member> = members; } } }
    { fn f(it: types::api::JoinAnswer) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::JoinRequest) { if let types::api::JoinRequest { advertise, feature_level } = it { let _: String = advertise; let _: u32 = feature_level; } } }
    { fn f(it: types::api::JoinRequest) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::LeaveRequest) { if let types::api::LeaveRequest { node_id, force } = it { let _: types::NodeId = node_id; let _: bool = force; } } }
    { fn f(it: types::api::LeaveRequest) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::LinkReport) { if let types::api::LinkReport { node_id, addr, alive, rtt_us, clock_offset_ms, sync_us, disk_low } = it { let _: types::NodeId = node_id; let _: String = addr; let _: bool = alive; let _: u64 = rtt_us; let _: i64 = clock_offset_ms; let _: u64 = sync_us; let _: bool = disk_low; } } }
    { fn f(it: types::api::LinkReport) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const _: usize = types::api::MAX_ROTATION_NODES; }
    { fn f(it: types::api::MemberReport) { if let types::api::MemberReport { node_id, raft_id, name, addr, role, leader, reachable, matched, rtt_us } = it { let _: types::NodeId = node_id; let _: types::RaftId = raft_id; let _: String = name; let _: String = addr; let _: types::MemberRole = role; let _: bool = leader; let _: bool = reachable; let _: Option<types::Index> = matched; let _: Option<u64> = rtt_us; } } }
    { fn f(it: types::api::MemberReport) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::NewRoot) { if let types::api::NewRoot { certificate, key, join_tokens } = it { let _: String = certificate; let _: types::object::Sensitive = key; let _: types::object::JoinTokens = join_tokens; } } }
    { fn f(it: types::api::NewRoot) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const _: usize = types::api::PAGE_BYTES; }
    { const _: usize = types::api::PAGE_OBJECTS; }
    { const _: u16 = types::api::PROTOCOL; }
    { fn f(it: types::api::Progress) { if let types::api::Progress { raft_id, matched, state, heard_ms } = it { let _: types::RaftId = raft_id; let _: types::Index = matched; let _: String = state; let _: Option<u64> = heard_ms; } } }
    { fn f(it: types::api::Progress) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::Query) { if let types::api::Query { stale, what } = it { let _: bool = stale; let _: types::api::QueryKind = what; } } }
    { fn f(a: &[u8]) -> Option<bool> { <types::api::Query>::list_is_stale(a) } }
    { fn f(a: &[u8]) -> bool { <types::api::Query>::is_for_report(a) } }
    { fn f(it: types::api::Query) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::QueryKind) { if let types::api::QueryKind::List(f0, f1, f2) = it { let _: types::Kind = f0; let _: types::api::Filter = f1; let _: Option<types::ObjectId> = f2; } } }
    { fn f(it: types::api::QueryKind) { if let types::api::QueryKind::Inspect(f0, f1) = it { let _: types::Kind = f0; let _: String = f1; } } }
    { fn f(it: types::api::QueryKind) { if let types::api::QueryKind::Token(f0) = it { let _: types::Role = f0; } } }
    { fn f(it: types::api::QueryKind) { if let types::api::QueryKind::Change(f0, f1) = it { let _: types::ChangeId = f0; let _: types::Revision = f1; } } }
    { fn f(it: types::api::QueryKind) { match it { types::api::QueryKind::Status | types::api::QueryKind::Members | types::api::QueryKind::Raft | types::api::QueryKind::List { .. } | types::api::QueryKind::Inspect { .. } | types::api::QueryKind::Token { .. } | types::api::QueryKind::Change { .. } | types::api::QueryKind::RootCa | types::api::QueryKind::UnlockKey => {} } } }
    { fn f(it: types::api::QueryKind) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::QueueReport) { if let types::api::QueueReport { name, depth, capacity } = it { let _: String = name; let _: u64 = depth; let _: u64 = capacity; } } }
    { fn f(it: types::api::QueueReport) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::RaftEvent) { if let types::api::RaftEvent { age_ms, kind, text } = it { let _: u64 = age_ms; let _: String = kind; let _: String = text; } } }
    { fn f(it: types::api::RaftEvent) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::RaftReport) { if let types::api::RaftReport { raft_id, state, leader, last_leader, leaderless_ms, serving, term, commit, applied, first, last, snapshot, log_bytes, elections, members, progress, reachable, alarms, unsynced_ms, disk } = it { let _: types::RaftId = raft_id; let _: types::api::RaftState = state; let _: Option<types::RaftId> = leader; let _: Option<types::RaftId> = last_leader; let _: u64 = leaderless_ms; let _: bool = serving; let _: types::Term = term; let _: types::Index = commit; let _: types::Index = applied; let _: types::Index = first; let _: types::Index = last; let _: types::Index = snapshot; let _: u64 = log_bytes; let _: u64 = elections; let _: Vec<types::Member> = members; let _: Vec<types::api::Progress> = progress; let _: Vec<types::NodeId> = reachable; let _: Vec<String> = alarms; let _: u64 = unsynced_ms; let _: types::api::DiskSpace = disk; } } }
    { fn f(it: types::api::RaftReport) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::RaftState) { match it { types::api::RaftState::Leader | types::api::RaftState::Follower | types::api::RaftState::Candidate | types::api::RaftState::Learner | types::api::RaftState::Joining | types::api::RaftState::Worker => {} } } }
    { const _: () = assert!(types::api::RaftState::Leader as i64 == 0 && types::api::RaftState::Follower as i64 == 1 && types::api::RaftState::Candidate as i64 == 2 && types::api::RaftState::Learner as i64 == 3 && types::api::RaftState::Joining as i64 == 4 && types::api::RaftState::Worker as i64 == 5); }
    { fn f(it: types::api::RaftState) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::ReportRequest) { if let types::api::ReportRequest { change, after, description, issuer, addr } = it { let _: types::ChangeId = change; let _: types::Revision = after; let _: types::object::NodeDescription = description; let _: String = issuer; let _: String = addr; } } }
    { fn f(it: types::api::ReportRequest) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::ResolveAddress) { if let types::api::ResolveAddress { raft_id } = it { let _: types::RaftId = raft_id; } } }
    { fn f(it: types::api::ResolveAddress) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::RootCaReport) { if let types::api::RootCaReport { digest, roots, has_key, rotation } = it { let _: String = digest; let _: Vec<types::api::RootCertificate> = roots; let _: bool = has_key; let _: Option<types::api::RotationReport> = rotation; } } }
    { fn f(it: types::api::RootCaReport) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::RootCertificate) { if let types::api::RootCertificate { digest, issuer, subject, not_before, not_after, certificate } = it { let _: String = digest; let _: String = issuer; let _: String = subject; let _: types::Timestamp = not_before; let _: types::Timestamp = not_after; let _: String = certificate; } } }
    { fn f(it: types::api::RootCertificate) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::RotationNode) { if let types::api::RotationNode { node_id, name, role, standing, since, connected, error, in_skip_list } = it { let _: types::NodeId = node_id; let _: String = name; let _: types::Role = role; let _: types::object::Standing = standing; let _: types::Timestamp = since; let _: Option<bool> = connected; let _: String = error; let _: bool = in_skip_list; } } }
    { fn f(it: types::api::RotationNode) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::RotationReport) { if let types::api::RotationReport { root, started_at, total, converged, waiting, waiting_for, skipped } = it { let _: types::api::RootCertificate = root; let _: types::Timestamp = started_at; let _: u64 = total; let _: u64 = converged; let _: u64 = waiting; let _: Vec<types::api::RotationNode> = waiting_for; let _: Vec<types::api::RotationNode> = skipped; } } }
    { fn f(it: types::api::RotationReport) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::SessionItem) { if let types::api::SessionItem { role, desired_role, member, renew, roots, managers } = it { let _: types::Role = role; let _: types::Role = desired_role; let _: bool = member; let _: bool = renew; let _: String = roots; let _: Vec<(types::NodeId, String)> = managers; } } }
    { fn f(it: types::api::SessionItem) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::SessionRequest) { if let types::api::SessionRequest { description, issuer } = it { let _: types::object::NodeDescription = description; let _: String = issuer; } } }
    { fn f(it: types::api::SessionRequest) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::SetAddressRequest) { if let types::api::SetAddressRequest { addr } = it { let _: String = addr; } } }
    { fn f(it: types::api::SetAddressRequest) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::SnapshotRequest) { if let types::api::SnapshotRequest { position, offset } = it { let _: types::Position = position; let _: u64 = offset; } } }
    { fn f(it: types::api::SnapshotRequest) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::StatusReport) { if let types::api::StatusReport { node_id, name, cluster_id, state, role, leader, leader_name, term, commit, applied, revision, voters, reachable, tolerates, leaderless_ms, version, warnings, links, manager, certificate } = it { let _: types::NodeId = node_id; let _: String = name; let _: types::ClusterId = cluster_id; let _: String = state; let _: types::api::RaftState = role; let _: Option<types::NodeId> = leader; let _: String = leader_name; let _: types::Term = term; let _: types::Index = commit; let _: types::Index = applied; let _: types::Revision = revision; let _: u32 = voters; let _: u32 = reachable; let _: u32 = tolerates; let _: u64 = leaderless_ms; let _: String = version; let _: Vec<String> = warnings; let _: Vec<types::api::LinkReport> = links; let _: Option<(types::NodeId, String)> = manager; let _: Option<types::api::CertificateReport> = certificate; } } }
    { fn f(it: types::api::StatusReport) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::UnlockRequest) { if let types::api::UnlockRequest { key } = it { let _: types::object::Sensitive = key; } } }
    { fn f(it: types::api::UnlockRequest) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::WatchEvent) { if let types::api::WatchEvent { action, object, old } = it { let _: types::api::Action = action; let _: types::Object = object; let _: Option<types::Object> = old; } } }
    { fn f(it: types::api::WatchEvent) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::WatchItem) { if let types::api::WatchItem::Snapshot { objects } = it { let _: Vec<types::Object> = objects; } } }
    { fn f(it: types::api::WatchItem) { if let types::api::WatchItem::Begin { lineage, revision } = it { let _: types::Lineage = lineage; let _: types::Revision = revision; } } }
    { fn f(it: types::api::WatchItem) { if let types::api::WatchItem::Change { revision, events } = it { let _: types::Revision = revision; let _: Vec<types::api::WatchEvent> = events; } } }
    { fn f(it: types::api::WatchItem) { if let types::api::WatchItem::Mark { revision } = it { let _: types::Revision = revision; } } }
    { fn f(it: types::api::WatchItem) { match it { types::api::WatchItem::Snapshot { .. } | types::api::WatchItem::Begin { .. } | types::api::WatchItem::Change { .. } | types::api::WatchItem::Mark { .. } => {} } } }
    { fn f(it: types::api::WatchItem) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::WatchRequest) { if let types::api::WatchRequest { from, skip_snapshot, kinds, filter, include_old } = it { let _: Option<(types::Lineage, types::Revision)> = from; let _: bool = skip_snapshot; let _: Vec<types::Kind> = kinds; let _: types::api::Filter = filter; let _: bool = include_old; } } }
    { fn f(it: types::api::WatchRequest) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::Write) { if let types::api::Write::CreateConfig { name, labels, data } = it { let _: String = name; let _: std::collections::BTreeMap<String, String> = labels; let _: Vec<u8> = data; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::CreateSecret { name, labels, data } = it { let _: String = name; let _: std::collections::BTreeMap<String, String> = labels; let _: types::object::Sensitive = data; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::UpdateLabels { kind, object, set, remove, if_version } = it { let _: types::Kind = kind; let _: String = object; let _: std::collections::BTreeMap<String, String> = set; let _: Vec<String> = remove; let _: Option<types::Revision> = if_version; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::CreateExtension { name, description, labels } = it { let _: String = name; let _: String = description; let _: std::collections::BTreeMap<String, String> = labels; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::CreateResource { name, kind, labels, indices, payload } = it { let _: String = name; let _: String = kind; let _: std::collections::BTreeMap<String, String> = labels; let _: std::collections::BTreeMap<String, String> = indices; let _: Vec<u8> = payload; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::UpdateResource { object, payload, labels, indices, if_version } = it { let _: String = object; let _: Option<types::object::Sensitive> = payload; let _: Option<std::collections::BTreeMap<String, String>> = labels; let _: Option<std::collections::BTreeMap<String, String>> = indices; let _: Option<types::Revision> = if_version; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::Remove { kind, object, if_version } = it { let _: types::Kind = kind; let _: String = object; let _: Option<types::Revision> = if_version; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::UpdateCluster { snapshot_bytes, keep_bytes, node_certificate_expiry_ms, expired_grace_ms, approve_joins, if_version, autolock } = it { let _: Option<u64> = snapshot_bytes; let _: Option<u64> = keep_bytes; let _: Option<u64> = node_certificate_expiry_ms; let _: Option<u64> = expired_grace_ms; let _: Option<bool> = approve_joins; let _: Option<types::Revision> = if_version; let _: Option<types::api::Autolock> = autolock; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::RotateToken { role, token } = it { let _: types::Role = role; let _: types::object::Sensitive = token; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::CreateToken { role, labels, ttl_ms, uses, token } = it { let _: types::Role = role; let _: std::collections::BTreeMap<String, String> = labels; let _: Option<u64> = ttl_ms; let _: Option<u32> = uses; let _: types::object::Sensitive = token; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::RemoveToken { token } = it { let _: String = token; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::ApproveNode { node } = it { let _: String = node; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::UpdateNode { node, role, availability, set, remove, if_version } = it { let _: String = node; let _: Option<types::Role> = role; let _: Option<types::object::Availability> = availability; let _: std::collections::BTreeMap<String, String> = set; let _: Vec<String> = remove; let _: Option<types::Revision> = if_version; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::RemoveNode { node, force } = it { let _: String = node; let _: bool = force; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::RotateRoot { root, skip, resume } = it { let _: types::api::NewRoot = root; let _: Vec<String> = skip; let _: bool = resume; } } }
    { fn f(it: types::api::Write) { if let types::api::Write::RotateUnlockKey { key } = it { let _: types::object::Sensitive = key; } } }
    { fn f(it: types::api::Write) { match it { types::api::Write::CreateConfig { .. } | types::api::Write::CreateSecret { .. } | types::api::Write::UpdateLabels { .. } | types::api::Write::CreateExtension { .. } | types::api::Write::CreateResource { .. } | types::api::Write::UpdateResource { .. } | types::api::Write::Remove { .. } | types::api::Write::UpdateCluster { .. } | types::api::Write::RotateToken { .. } | types::api::Write::CreateToken { .. } | types::api::Write::RemoveToken { .. } | types::api::Write::ApproveNode { .. } | types::api::Write::UpdateNode { .. } | types::api::Write::RemoveNode { .. } | types::api::Write::RotateRoot { .. } | types::api::Write::RotateUnlockKey { .. } => {} } } }
    { fn f(it: types::api::Write) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::api::WriteRequest) { if let types::api::WriteRequest { change, after, write } = it { let _: types::ChangeId = change; let _: types::Revision = after; let _: types::api::Write = write; } } }
    { fn f(it: types::api::WriteRequest) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
}

fn types_base64() {
    { const fn f(a: &str) -> usize { types::base64::capacity(a) } }
    { fn f(a: &str) -> Option<Vec<u8>> { types::base64::decode(a) } }
    { fn f(a: &str, b: &mut Vec<u8>) -> Option<()> { types::base64::decode_into(a, b) } }
    { fn f(a: &[u8]) -> String { types::base64::encode(a) } }
    { fn f(a: &[u8], b: &mut String) { types::base64::encode_into(a, b) } }
}

fn types_change() {
    { fn f(it: types::change::Change) { let _: types::Change = it; } }
    { fn f(it: types::change::Expect) { let _: types::Expect = it; } }
    { fn f(it: types::change::InvalidChange) { match it { types::change::InvalidChange::Empty | types::change::InvalidChange::LabelsTooLarge | types::change::InvalidChange::NameMissing => {} } } }
    { const _: () = assert!(types::change::InvalidChange::Empty as i64 == 0 && types::change::InvalidChange::LabelsTooLarge as i64 == 1 && types::change::InvalidChange::NameMissing as i64 == 2); }
    { fn f(it: types::change::InvalidChange) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: types::change::Operation) { let _: types::Operation = it; } }
    { fn f(it: types::change::Outcome) { let _: types::Outcome = it; } }
    { fn f(it: types::change::Refusal) { let _: types::Refusal = it; } }
}

fn types_error() {
    { fn f(it: types::error::Code) { let _: types::Code = it; } }
    { fn f(it: types::error::Status) { let _: types::Status = it; } }
}

fn types_ids() {
    { fn f(it: types::ids::ChangeId) { let _: types::ChangeId = it; } }
    { fn f(it: types::ids::ClusterId) { let _: types::ClusterId = it; } }
    { const _: usize = types::ids::ID_LENGTH; }
    { fn f(it: types::ids::Index) { let _: types::Index = it; } }
    { fn f(it: types::ids::Lineage) { let _: types::Lineage = it; } }
    { fn f(it: types::ids::NodeId) { let _: types::NodeId = it; } }
    { fn f(it: types::ids::ObjectId) { let _: types::ObjectId = it; } }
    { fn f(it: types::ids::ParseIdError) { match it { types::ids::ParseIdError => {} } } }
    { fn f(it: types::ids::ParseIdError) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: types::ids::RaftId) { let _: types::RaftId = it; } }
    { fn f(it: types::ids::Revision) { let _: types::Revision = it; } }
    { fn f(it: types::ids::Term) { let _: types::Term = it; } }
    { fn f(it: types::ids::Timestamp) { let _: types::Timestamp = it; } }
    { fn f(a: u128) -> String { types::ids::base36(a) } }
    { fn f(a: &str) -> Option<u128> { types::ids::parse_base36(a) } }
    { fn f(a: &str) -> Option<(u128, u128)> { types::ids::prefix_range(a) } }
}

fn types_limits() {
    { const _: usize = types::limits::MAX_CHANGE_BYTES; }
    { const _: usize = types::limits::MAX_CONFIG_BYTES; }
    { const _: usize = types::limits::MAX_FRAME_BYTES; }
    { const _: usize = types::limits::MAX_LABEL_BYTES; }
    { const _: usize = types::limits::MAX_REMEMBERED_BYTES; }
    { const _: usize = types::limits::MAX_REMEMBERED_CHANGES; }
    { const _: usize = types::limits::MAX_SECRET_BYTES; }
    { const _: usize = types::limits::MAX_UNAUTHENTICATED_FRAME_BYTES; }
    { const _: usize = types::limits::WATCH_RING_BYTES; }
    { const _: usize = types::limits::WATCH_RING_BYTES_SDCARD; }
}

fn types_log() {
    { fn f(it: types::log::Command) { if let types::log::Command::Change(f0) = it { let _: types::Change = f0; } } }
    { fn f(it: types::log::Command) { if let types::log::Command::SetAddress { raft_id, node_id, addr } = it { let _: types::RaftId = raft_id; let _: types::NodeId = node_id; let _: String = addr; } } }
    { fn f(it: types::log::Command) { if let types::log::Command::Mark { floors } = it { let _: Vec<(types::RaftId, types::Index)> = floors; } } }
    { fn f(it: types::log::Command) { match it { types::log::Command::Change { .. } | types::log::Command::SetAddress { .. } | types::log::Command::Mark { .. } => {} } } }
    { fn f(it: types::log::Command) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::log::Configuration) { if let types::log::Configuration { voters, learners } = it { let _: Vec<types::RaftId> = voters; let _: Vec<types::RaftId> = learners; } } }
    { fn f(it: types::log::Configuration) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::log::Position) { let _: types::Position = it; } }
    { fn f(it: types::log::StateHash) { if let types::log::StateHash { index, revision, sum } = it { let _: types::Index = index; let _: types::Revision = revision; let _: u128 = sum; } } }
    { fn f(it: types::log::StateHash) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
}

fn types_member() {
    { fn f(it: types::member::Caller) { let _: types::Caller = it; } }
    { fn f(it: types::member::Member) { let _: types::Member = it; } }
    { fn f(it: types::member::MemberChange) { let _: types::MemberChange = it; } }
    { fn f(it: types::member::MemberRole) { let _: types::MemberRole = it; } }
    { fn f(it: types::member::Role) { let _: types::Role = it; } }
    { fn f(it: types::member::Standing) { let _: types::Standing = it; } }
}

fn types_object() {
    { fn f(it: types::object::AcceptancePolicy) { if let types::object::AcceptancePolicy { role, autoaccept } = it { let _: types::Role = role; let _: bool = autoaccept; } } }
    { fn f(it: types::object::AcceptancePolicy) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::AddressFamily) { match it { types::object::AddressFamily::Unknown | types::object::AddressFamily::Ipv4 | types::object::AddressFamily::Ipv6 => {} } } }
    { const _: () = assert!(types::object::AddressFamily::Unknown as i64 == 0 && types::object::AddressFamily::Ipv4 as i64 == 1 && types::object::AddressFamily::Ipv6 as i64 == 2); }
    { fn f(it: types::object::AddressFamily) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::Annotations) { if let types::object::Annotations { name, labels, indices } = it { let _: String = name; let _: std::collections::BTreeMap<String, String> = labels; let _: std::collections::BTreeMap<String, String> = indices; } } }
    { fn f(it: types::object::Annotations) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Apparmor) { match it { types::object::Apparmor::Default | types::object::Apparmor::Disabled => {} } } }
    { const _: () = assert!(types::object::Apparmor::Default as i64 == 0 && types::object::Apparmor::Disabled as i64 == 1); }
    { fn f(it: types::object::Apparmor) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Availability) { match it { types::object::Availability::Active | types::object::Availability::Pause | types::object::Availability::Drain => {} } } }
    { const _: () = assert!(types::object::Availability::Active as i64 == 0 && types::object::Availability::Pause as i64 == 1 && types::object::Availability::Drain as i64 == 2); }
    { fn f(it: types::object::Availability) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::BindOptions) { if let types::object::BindOptions { propagation, non_recursive, create_mountpoint, read_only_non_recursive, read_only_force_recursive } = it { let _: types::object::MountPropagation = propagation; let _: bool = non_recursive; let _: bool = create_mountpoint; let _: bool = read_only_non_recursive; let _: bool = read_only_force_recursive; } } }
    { fn f(it: types::object::BindOptions) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::CaSettings) { if let types::object::CaSettings { node_certificate_expiry_ms, external_cas, signing_ca_certificate, signing_ca_key, force_rotate, expired_grace_ms } = it { let _: u64 = node_certificate_expiry_ms; let _: Vec<types::object::ExternalCa> = external_cas; let _: String = signing_ca_certificate; let _: types::object::Sensitive = signing_ca_key; let _: u64 = force_rotate; let _: u64 = expired_grace_ms; } } }
    { const _: std::time::Duration = <types::object::CaSettings>::VALIDITY; }
    { const _: std::time::Duration = <types::object::CaSettings>::EXPIRED_GRACE; }
    { fn f(it: types::object::CaSettings) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::CapacityRange) { if let types::object::CapacityRange { required_bytes, limit_bytes } = it { let _: i64 = required_bytes; let _: i64 = limit_bytes; } } }
    { fn f(it: types::object::CapacityRange) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Certificate) { if let types::object::Certificate { role, csr, state, error, certificate, issuer, expires_at, reported_issuer, in_use, approved_until } = it { let _: types::Role = role; let _: String = csr; let _: types::object::IssuanceState = state; let _: String = error; let _: String = certificate; let _: String = issuer; let _: types::Timestamp = expires_at; let _: String = reported_issuer; let _: bool = in_use; let _: Option<types::Timestamp> = approved_until; } } }
    { const fn f(a: types::Role) -> types::object::Certificate { <types::object::Certificate>::none(a) } }
    { fn f(it: types::object::Certificate) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Cluster) { if let types::object::Cluster { id, meta, spec, root_ca, network_bootstrap_keys, encryption_key_lamport_clock, unlock_keys, fips, default_address_pool, subnet_size, vxlan_udp_port, feature_level } = it { let _: types::ClusterId = id; let _: types::object::Meta = meta; let _: types::object::ClusterSpec = spec; let _: types::object::RootCa = root_ca; let _: Vec<types::object::EncryptionKey> = network_bootstrap_keys; let _: u64 = encryption_key_lamport_clock; let _: Vec<types::object::EncryptionKey> = unlock_keys; let _: bool = fips; let _: Vec<String> = default_address_pool; let _: u32 = subnet_size; let _: u32 = vxlan_udp_port; let _: u32 = feature_level; } } }
    { fn f(a: types::ClusterId, b: types::object::RootCa, c: types::object::Profile) -> types::object::Cluster { <types::object::Cluster>::new(a, b, c) } }
    { fn f<'s>(a: &'s types::object::Cluster) -> Option<&'s types::object::Sensitive> { <types::object::Cluster>::unlock_key(a) } }
    { fn f(a: &mut types::object::Cluster, b: Option<&types::object::Sensitive>) { <types::object::Cluster>::set_unlock_key(a, b) } }
    { fn f(it: types::object::Cluster) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Cluster> { it } }
    { fn f(it: types::object::ClusterSpec) { if let types::object::ClusterSpec { annotations, task_history_retention_limit, raft, heartbeat_period_ms, ca, default_log_driver, auto_lock_managers, acceptance_policies } = it { let _: types::object::Annotations = annotations; let _: i64 = task_history_retention_limit; let _: types::object::RaftSettings = raft; let _: u64 = heartbeat_period_ms; let _: types::object::CaSettings = ca; let _: Option<types::object::Driver> = default_log_driver; let _: bool = auto_lock_managers; let _: Vec<types::object::AcceptancePolicy> = acceptance_policies; } } }
    { fn f(it: types::object::ClusterSpec) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Config) { if let types::object::Config { id, meta, spec } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::ConfigSpec = spec; } } }
    { fn f(it: types::object::Config) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Config> { it } }
    { fn f(it: types::object::ConfigReference) { if let types::object::ConfigReference { config_id, config_name, target } = it { let _: types::ObjectId = config_id; let _: String = config_name; let _: Option<types::object::FileTarget> = target; } } }
    { fn f(it: types::object::ConfigReference) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ConfigSpec) { if let types::object::ConfigSpec { annotations, data, templating } = it { let _: types::object::Annotations = annotations; let _: Vec<u8> = data; let _: Option<Box<types::object::Driver>> = templating; } } }
    { fn f(it: types::object::ConfigSpec) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ContainerSpec) { if let types::object::ContainerSpec { image, labels, command, args, hostname, env, dir, user, groups, privileges, init, tty, open_stdin, read_only, stop_signal, mounts, stop_grace_period_ms, registry_auth, secrets, configs, hosts, dns, healthcheck, isolation, pids_limit, sysctls, capability_add, capability_drop, ulimits, oom_score_adj } = it { let _: String = image; let _: std::collections::BTreeMap<String, String> = labels; let _: Vec<String> = command; let _: Vec<String> = args; let _: String = hostname; let _: Vec<String> = env; let _: String = dir; let _: String = user; let _: Vec<String> = groups; let _: Option<types::object::Privileges> = privileges; let _: Option<bool> = init; let _: bool = tty; let _: bool = open_stdin; let _: bool = read_only; let _: String = stop_signal; let _: Vec<types::object::Mount> = mounts; let _: Option<u64> = stop_grace_period_ms; let _: types::object::Sensitive = registry_auth; let _: Vec<types::object::SecretReference> = secrets; let _: Vec<types::object::ConfigReference> = configs; let _: Vec<String> = hosts; let _: Option<types::object::DnsConfig> = dns; let _: Option<types::object::HealthConfig> = healthcheck; let _: types::object::Isolation = isolation; let _: i64 = pids_limit; let _: std::collections::BTreeMap<String, String> = sysctls; let _: Vec<String> = capability_add; let _: Vec<String> = capability_drop; let _: Vec<types::object::Ulimit> = ulimits; let _: i64 = oom_score_adj; } } }
    { fn f(it: types::object::ContainerSpec) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ContainerStatus) { if let types::object::ContainerStatus { container_id, pid, exit_code } = it { let _: String = container_id; let _: i32 = pid; let _: i32 = exit_code; } } }
    { fn f(it: types::object::ContainerStatus) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::CredentialSpec) { if let types::object::CredentialSpec::File(f0) = it { let _: String = f0; } } }
    { fn f(it: types::object::CredentialSpec) { if let types::object::CredentialSpec::Registry(f0) = it { let _: String = f0; } } }
    { fn f(it: types::object::CredentialSpec) { if let types::object::CredentialSpec::Config(f0) = it { let _: types::ObjectId = f0; } } }
    { fn f(it: types::object::CredentialSpec) { match it { types::object::CredentialSpec::File { .. } | types::object::CredentialSpec::Registry { .. } | types::object::CredentialSpec::Config { .. } => {} } } }
    { fn f(it: types::object::CredentialSpec) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::DnsConfig) { if let types::object::DnsConfig { nameservers, search, options } = it { let _: Vec<String> = nameservers; let _: Vec<String> = search; let _: Vec<String> = options; } } }
    { fn f(it: types::object::DnsConfig) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Driver) { if let types::object::Driver { name, options } = it { let _: String = name; let _: std::collections::BTreeMap<String, String> = options; } } }
    { fn f(it: types::object::Driver) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::EncryptionKey) { if let types::object::EncryptionKey { subsystem, algorithm, key, lamport_time } = it { let _: String = subsystem; let _: u32 = algorithm; let _: types::object::Sensitive = key; let _: u64 = lamport_time; } } }
    { fn f(it: types::object::EncryptionKey) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Endpoint) { if let types::object::Endpoint { spec, ports, virtual_ips } = it { let _: types::object::EndpointSpec = spec; let _: Vec<types::object::PortConfig> = ports; let _: Vec<types::object::VirtualIp> = virtual_ips; } } }
    { fn f(it: types::object::Endpoint) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::EndpointSpec) { if let types::object::EndpointSpec { mode, ports } = it { let _: types::object::ResolutionMode = mode; let _: Vec<types::object::PortConfig> = ports; } } }
    { fn f(it: types::object::EndpointSpec) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Extension) { if let types::object::Extension { id, meta, annotations, description } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::Annotations = annotations; let _: String = description; } } }
    { fn f(it: types::object::Extension) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Extension> { it } }
    { fn f(it: types::object::ExternalCa) { if let types::object::ExternalCa { url, options, certificate } = it { let _: String = url; let _: std::collections::BTreeMap<String, String> = options; let _: String = certificate; } } }
    { fn f(it: types::object::ExternalCa) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::FailureAction) { match it { types::object::FailureAction::Pause | types::object::FailureAction::Continue | types::object::FailureAction::Rollback => {} } } }
    { const _: () = assert!(types::object::FailureAction::Pause as i64 == 0 && types::object::FailureAction::Continue as i64 == 1 && types::object::FailureAction::Rollback as i64 == 2); }
    { fn f(it: types::object::FailureAction) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::FileTarget) { if let types::object::FileTarget { name, uid, gid, mode } = it { let _: String = name; let _: String = uid; let _: String = gid; let _: u32 = mode; } } }
    { fn f(it: types::object::FileTarget) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::GenericResource) { if let types::object::GenericResource::Discrete { kind, value } = it { let _: String = kind; let _: i64 = value; } } }
    { fn f(it: types::object::GenericResource) { if let types::object::GenericResource::Named { kind, value } = it { let _: String = kind; let _: String = value; } } }
    { fn f(it: types::object::GenericResource) { match it { types::object::GenericResource::Discrete { .. } | types::object::GenericResource::Named { .. } => {} } } }
    { fn f(it: types::object::GenericResource) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::HealthConfig) { if let types::object::HealthConfig { test, interval_ms, timeout_ms, retries, start_period_ms, start_interval_ms } = it { let _: Vec<String> = test; let _: u64 = interval_ms; let _: u64 = timeout_ms; let _: u32 = retries; let _: u64 = start_period_ms; let _: u64 = start_interval_ms; } } }
    { fn f(it: types::object::HealthConfig) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Ipam) { if let types::object::Ipam { driver, configs } = it { let _: types::object::Driver = driver; let _: Vec<types::object::IpamConfig> = configs; } } }
    { fn f(it: types::object::Ipam) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::IpamConfig) { if let types::object::IpamConfig { family, subnet, range, gateway, reserved } = it { let _: types::object::AddressFamily = family; let _: String = subnet; let _: String = range; let _: String = gateway; let _: std::collections::BTreeMap<String, String> = reserved; } } }
    { fn f(it: types::object::IpamConfig) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Isolation) { match it { types::object::Isolation::Default | types::object::Isolation::Process | types::object::Isolation::Hyperv => {} } } }
    { const _: () = assert!(types::object::Isolation::Default as i64 == 0 && types::object::Isolation::Process as i64 == 1 && types::object::Isolation::Hyperv as i64 == 2); }
    { fn f(it: types::object::Isolation) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::IssuanceState) { match it { types::object::IssuanceState::Unknown | types::object::IssuanceState::Renew | types::object::IssuanceState::Pending | types::object::IssuanceState::Issued | types::object::IssuanceState::Failed | types::object::IssuanceState::Rotate => {} } } }
    { const _: () = assert!(types::object::IssuanceState::Unknown as i64 == 0 && types::object::IssuanceState::Renew as i64 == 1 && types::object::IssuanceState::Pending as i64 == 2 && types::object::IssuanceState::Issued as i64 == 3 && types::object::IssuanceState::Failed as i64 == 4 && types::object::IssuanceState::Rotate as i64 == 5); }
    { fn f(it: types::object::IssuanceState) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::JobStatus) { if let types::object::JobStatus { iteration, last_execution } = it { let _: u64 = iteration; let _: Option<types::Timestamp> = last_execution; } } }
    { fn f(it: types::object::JobStatus) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::JoinTokens) { if let types::object::JoinTokens { worker, manager } = it { let _: String = worker; let _: String = manager; } } }
    { fn f(it: types::object::JoinTokens) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Kind) { let _: types::Kind = it; } }
    { const _: &str = types::object::MANAGER_SUBSYSTEM; }
    { fn f(it: types::object::MembershipState) { match it { types::object::MembershipState::Pending | types::object::MembershipState::Accepted | types::object::MembershipState::Leaving => {} } } }
    { const _: () = assert!(types::object::MembershipState::Pending as i64 == 0 && types::object::MembershipState::Accepted as i64 == 1 && types::object::MembershipState::Leaving as i64 == 2); }
    { fn f(it: types::object::MembershipState) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::Meta) { if let types::object::Meta { version, created_at, updated_at } = it { let _: types::Revision = version; let _: types::Timestamp = created_at; let _: types::Timestamp = updated_at; } } }
    { fn f(it: types::object::Meta) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Mount) { if let types::object::Mount { kind, source, target, read_only, consistency } = it { let _: types::object::MountKind = kind; let _: String = source; let _: String = target; let _: bool = read_only; let _: types::object::MountConsistency = consistency; } } }
    { fn f(it: types::object::Mount) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::MountConsistency) { match it { types::object::MountConsistency::Default | types::object::MountConsistency::Consistent | types::object::MountConsistency::Cached | types::object::MountConsistency::Delegated => {} } } }
    { const _: () = assert!(types::object::MountConsistency::Default as i64 == 0 && types::object::MountConsistency::Consistent as i64 == 1 && types::object::MountConsistency::Cached as i64 == 2 && types::object::MountConsistency::Delegated as i64 == 3); }
    { fn f(it: types::object::MountConsistency) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::MountKind) { if let types::object::MountKind::Bind(f0) = it { let _: types::object::BindOptions = f0; } } }
    { fn f(it: types::object::MountKind) { if let types::object::MountKind::Volume(f0) = it { let _: types::object::VolumeOptions = f0; } } }
    { fn f(it: types::object::MountKind) { if let types::object::MountKind::Tmpfs(f0) = it { let _: types::object::TmpfsOptions = f0; } } }
    { fn f(it: types::object::MountKind) { match it { types::object::MountKind::Bind { .. } | types::object::MountKind::Volume { .. } | types::object::MountKind::Tmpfs { .. } | types::object::MountKind::Npipe | types::object::MountKind::Cluster => {} } } }
    { fn f(it: types::object::MountKind) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::MountPropagation) { match it { types::object::MountPropagation::Rprivate | types::object::MountPropagation::Private | types::object::MountPropagation::Rshared | types::object::MountPropagation::Shared | types::object::MountPropagation::Rslave | types::object::MountPropagation::Slave => {} } } }
    { const _: () = assert!(types::object::MountPropagation::Rprivate as i64 == 0 && types::object::MountPropagation::Private as i64 == 1 && types::object::MountPropagation::Rshared as i64 == 2 && types::object::MountPropagation::Shared as i64 == 3 && types::object::MountPropagation::Rslave as i64 == 4 && types::object::MountPropagation::Slave as i64 == 5); }
    { fn f(it: types::object::MountPropagation) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Network) { if let types::object::Network { id, meta, spec, driver_state, ipam, pending_delete } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::NetworkSpec = spec; let _: Option<types::object::Driver> = driver_state; let _: Option<types::object::Ipam> = ipam; let _: bool = pending_delete; } } }
    { fn f(it: types::object::Network) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Network> { it } }
    { fn f(it: types::object::NetworkAttachment) { if let types::object::NetworkAttachment { network_id, addresses, aliases, driver_options } = it { let _: types::ObjectId = network_id; let _: Vec<String> = addresses; let _: Vec<String> = aliases; let _: std::collections::BTreeMap<String, String> = driver_options; } } }
    { fn f(it: types::object::NetworkAttachment) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::NetworkAttachmentConfig) { if let types::object::NetworkAttachmentConfig { target, aliases, addresses, driver_options } = it { let _: types::ObjectId = target; let _: Vec<String> = aliases; let _: Vec<String> = addresses; let _: std::collections::BTreeMap<String, String> = driver_options; } } }
    { fn f(it: types::object::NetworkAttachmentConfig) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::NetworkSpec) { if let types::object::NetworkSpec { annotations, driver, ipv6, internal, ipam, attachable, ingress, config_from } = it { let _: types::object::Annotations = annotations; let _: Option<types::object::Driver> = driver; let _: bool = ipv6; let _: bool = internal; let _: Option<types::object::Ipam> = ipam; let _: bool = attachable; let _: bool = ingress; let _: String = config_from; } } }
    { fn f(it: types::object::NetworkSpec) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Node) { if let types::object::Node { id, meta, spec, description, status, certificate, role, attachments, vxlan_udp_port, manager_until } = it { let _: types::NodeId = id; let _: types::object::Meta = meta; let _: types::object::NodeSpec = spec; let _: types::object::NodeDescription = description; let _: types::object::NodeStatus = status; let _: types::object::Certificate = certificate; let _: types::Role = role; let _: Vec<types::object::NetworkAttachment> = attachments; let _: u32 = vxlan_udp_port; let _: types::Timestamp = manager_until; } } }
    { fn f(a: types::NodeId, b: types::Role) -> types::object::Node { <types::object::Node>::new(a, b) } }
    { fn f(a: &types::object::Node) -> Option<types::Timestamp> { <types::object::Node>::revoked_until(a) } }
    { fn f(it: types::object::Node) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Node> { it } }
    { fn f(it: types::object::NodeCsiInfo) { if let types::object::NodeCsiInfo { plugin, node_id, max_volumes_per_node, accessible_topology } = it { let _: String = plugin; let _: String = node_id; let _: i64 = max_volumes_per_node; let _: std::collections::BTreeMap<String, String> = accessible_topology; } } }
    { fn f(it: types::object::NodeCsiInfo) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::NodeDescription) { if let types::object::NodeDescription { hostname, architecture, os, nano_cpus, memory_bytes, generic_resources, engine_version, engine_labels, plugins, trust_root_digest, certificate_issuer, certificate_issuer_public_key, fips, csi } = it { let _: String = hostname; let _: String = architecture; let _: String = os; let _: i64 = nano_cpus; let _: i64 = memory_bytes; let _: Vec<types::object::GenericResource> = generic_resources; let _: String = engine_version; let _: std::collections::BTreeMap<String, String> = engine_labels; let _: Vec<(String, String)> = plugins; let _: String = trust_root_digest; let _: Vec<u8> = certificate_issuer; let _: Vec<u8> = certificate_issuer_public_key; let _: bool = fips; let _: Vec<types::object::NodeCsiInfo> = csi; } } }
    { fn f(a: &types::object::NodeDescription) -> Option<String> { <types::object::NodeDescription>::problem(a) } }
    { fn f(it: types::object::NodeDescription) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::NodeSpec) { if let types::object::NodeSpec { annotations, desired_role, membership, availability } = it { let _: types::object::Annotations = annotations; let _: types::Role = desired_role; let _: types::object::MembershipState = membership; let _: types::object::Availability = availability; } } }
    { fn f(it: types::object::NodeSpec) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::NodeState) { match it { types::object::NodeState::Unknown | types::object::NodeState::Down | types::object::NodeState::Ready | types::object::NodeState::Disconnected => {} } } }
    { const _: () = assert!(types::object::NodeState::Unknown as i64 == 0 && types::object::NodeState::Down as i64 == 1 && types::object::NodeState::Ready as i64 == 2 && types::object::NodeState::Disconnected as i64 == 3); }
    { fn f(it: types::object::NodeState) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::NodeStatus) { if let types::object::NodeStatus { state, message, addr } = it { let _: types::object::NodeState = state; let _: String = message; let _: String = addr; } } }
    { fn f(it: types::object::NodeStatus) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Object) { let _: types::Object = it; } }
    { fn f(it: types::object::PackedResource) { if let types::object::PackedResource { id, meta, .. } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; } } }
    { fn f(a: types::ObjectId, b: types::object::Meta, c: (&str, &str, &[u8]), d: std::collections::BTreeMap<String, String>, e: std::collections::BTreeMap<String, String>) -> types::object::PackedResource { <types::object::PackedResource>::new(a, b, c, d, e) } }
    { fn f<'s>(a: &'s types::object::PackedResource) -> &'s str { <types::object::PackedResource>::name(a) } }
    { fn f<'s>(a: &'s types::object::PackedResource) -> &'s [u8] { <types::object::PackedResource>::name_bytes(a) } }
    { fn f<'s>(a: &'s types::object::PackedResource) -> &'s str { <types::object::PackedResource>::kind(a) } }
    { fn f<'s>(a: &'s types::object::PackedResource) -> &'s [u8] { <types::object::PackedResource>::kind_bytes(a) } }
    { fn f<'s>(a: &'s types::object::PackedResource) -> &'s [u8] { <types::object::PackedResource>::payload(a) } }
    { fn f<'s>(a: &'s types::object::PackedResource) -> &'s std::collections::BTreeMap<String, String> { <types::object::PackedResource>::labels(a) } }
    { fn f<'s>(a: &'s types::object::PackedResource) -> &'s std::collections::BTreeMap<String, String> { <types::object::PackedResource>::indices(a) } }
    { fn f(a: &types::object::PackedResource, b: Option<&[u8]>, c: Option<&std::collections::BTreeMap<String, String>>, d: Option<&std::collections::BTreeMap<String, String>>) -> types::object::PackedResource { <types::object::PackedResource>::changed(a, b, c, d) } }
    { fn f(a: &types::object::PackedResource) -> types::object::Resource { <types::object::PackedResource>::unpacked(a) } }
    { fn f(it: types::object::PackedResource) -> impl Clone + Debug + Default + DeserializeOwned + Eq + From<types::object::Resource> + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Placement) { if let types::object::Placement { constraints, preferences, platforms, max_replicas } = it { let _: Vec<String> = constraints; let _: Vec<String> = preferences; let _: Vec<types::object::Platform> = platforms; let _: u64 = max_replicas; } } }
    { fn f(it: types::object::Placement) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Platform) { if let types::object::Platform { architecture, os } = it { let _: String = architecture; let _: String = os; } } }
    { fn f(it: types::object::Platform) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::PortConfig) { if let types::object::PortConfig { name, protocol, target_port, published_port, publish_mode } = it { let _: String = name; let _: types::object::Protocol = protocol; let _: u32 = target_port; let _: u32 = published_port; let _: types::object::PublishMode = publish_mode; } } }
    { fn f(it: types::object::PortConfig) -> impl Clone + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Privileges) { if let types::object::Privileges { credential_spec, selinux, seccomp, apparmor, no_new_privileges } = it { let _: Option<types::object::CredentialSpec> = credential_spec; let _: Option<types::object::SelinuxContext> = selinux; let _: Option<types::object::Seccomp> = seccomp; let _: Option<types::object::Apparmor> = apparmor; let _: bool = no_new_privileges; } } }
    { fn f(it: types::object::Privileges) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Profile) { match it { types::object::Profile::Lan | types::object::Profile::Wan | types::object::Profile::Sdcard => {} } } }
    { const _: () = assert!(types::object::Profile::Lan as i64 == 0 && types::object::Profile::Wan as i64 == 1 && types::object::Profile::Sdcard as i64 == 2); }
    { fn f(it: types::object::Profile) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Protocol) { match it { types::object::Protocol::Tcp | types::object::Protocol::Udp | types::object::Protocol::Sctp => {} } } }
    { const _: () = assert!(types::object::Protocol::Tcp as i64 == 0 && types::object::Protocol::Udp as i64 == 1 && types::object::Protocol::Sctp as i64 == 2); }
    { fn f(it: types::object::Protocol) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::PublishMode) { match it { types::object::PublishMode::Ingress | types::object::PublishMode::Host => {} } } }
    { const _: () = assert!(types::object::PublishMode::Ingress as i64 == 0 && types::object::PublishMode::Host as i64 == 1); }
    { fn f(it: types::object::PublishMode) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::RaftSettings) { if let types::object::RaftSettings { snapshot_bytes, keep_bytes, profile } = it { let _: u64 = snapshot_bytes; let _: u64 = keep_bytes; let _: types::object::Profile = profile; } } }
    { const fn f(a: types::object::Profile) -> types::object::RaftSettings { <types::object::RaftSettings>::for_profile(a) } }
    { fn f(it: types::object::RaftSettings) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ResolutionMode) { match it { types::object::ResolutionMode::VirtualIp | types::object::ResolutionMode::DnsRoundRobin => {} } } }
    { const _: () = assert!(types::object::ResolutionMode::VirtualIp as i64 == 0 && types::object::ResolutionMode::DnsRoundRobin as i64 == 1); }
    { fn f(it: types::object::ResolutionMode) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::Resource) { if let types::object::Resource { id, meta, annotations, kind, payload } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::Annotations = annotations; let _: String = kind; let _: Vec<u8> = payload; } } }
    { fn f(it: types::object::Resource) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::PackedResource) -> impl From<types::object::Resource> { it } }
    { fn f(it: types::Object) -> impl From<types::object::Resource> { it } }
    { fn f(it: types::object::ResourceLimits) { if let types::object::ResourceLimits { nano_cpus, memory_bytes, pids } = it { let _: i64 = nano_cpus; let _: i64 = memory_bytes; let _: i64 = pids; } } }
    { fn f(it: types::object::ResourceLimits) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ResourceReference) { if let types::object::ResourceReference { kind, id } = it { let _: types::object::ResourceReferenceKind = kind; let _: types::ObjectId = id; } } }
    { fn f(it: types::object::ResourceReference) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ResourceReferenceKind) { match it { types::object::ResourceReferenceKind::Task | types::object::ResourceReferenceKind::Secret | types::object::ResourceReferenceKind::Config => {} } } }
    { const _: () = assert!(types::object::ResourceReferenceKind::Task as i64 == 0 && types::object::ResourceReferenceKind::Secret as i64 == 1 && types::object::ResourceReferenceKind::Config as i64 == 2); }
    { fn f(it: types::object::ResourceReferenceKind) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ResourceRequirements) { if let types::object::ResourceRequirements { limits, reservations, swap_bytes, memory_swappiness } = it { let _: Option<types::object::ResourceLimits> = limits; let _: Option<types::object::ResourceReservations> = reservations; let _: Option<i64> = swap_bytes; let _: Option<i64> = memory_swappiness; } } }
    { fn f(it: types::object::ResourceRequirements) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ResourceReservations) { if let types::object::ResourceReservations { nano_cpus, memory_bytes, generic } = it { let _: i64 = nano_cpus; let _: i64 = memory_bytes; let _: Vec<types::object::GenericResource> = generic; } } }
    { fn f(it: types::object::ResourceReservations) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::RestartCondition) { match it { types::object::RestartCondition::None | types::object::RestartCondition::OnFailure | types::object::RestartCondition::Any => {} } } }
    { const _: () = assert!(types::object::RestartCondition::None as i64 == 0 && types::object::RestartCondition::OnFailure as i64 == 1 && types::object::RestartCondition::Any as i64 == 2); }
    { fn f(it: types::object::RestartCondition) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::RestartPolicy) { if let types::object::RestartPolicy { condition, delay_ms, max_attempts, window_ms } = it { let _: types::object::RestartCondition = condition; let _: u64 = delay_ms; let _: u64 = max_attempts; let _: u64 = window_ms; } } }
    { fn f(it: types::object::RestartPolicy) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::RootCa) { if let types::object::RootCa { key, certificate, digest, join_tokens, rotation, last_forced_rotation } = it { let _: types::object::Sensitive = key; let _: String = certificate; let _: String = digest; let _: types::object::JoinTokens = join_tokens; let _: Option<types::object::RootRotation> = rotation; let _: u64 = last_forced_rotation; } } }
    { fn f(it: types::object::RootCa) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::RootRotation) { if let types::object::RootRotation { certificate, key, cross_signed_certificate, issuer, join_tokens, started_at, skip } = it { let _: String = certificate; let _: types::object::Sensitive = key; let _: String = cross_signed_certificate; let _: String = issuer; let _: types::object::JoinTokens = join_tokens; let _: types::Timestamp = started_at; let _: std::collections::BTreeSet<types::NodeId> = skip; } } }
    { fn f(a: &types::object::RootRotation, b: &types::object::Node) -> Option<types::object::Standing> { <types::object::RootRotation>::standing(a, b) } }
    { fn f<'a>(a: &types::object::RootRotation, b: impl Iterator<Item = &'a types::object::Node>, c: &std::collections::BTreeSet<types::NodeId>) -> types::object::RotationProgress { <types::object::RootRotation>::progress(a, b, c) } }
    { fn f(it: types::object::RootRotation) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::RotationProgress) { if let types::object::RotationProgress { total, converged, waiting, skipped } = it { let _: u64 = total; let _: u64 = converged; let _: Vec<(types::NodeId, types::object::Standing)> = waiting; let _: Vec<(types::NodeId, types::object::Standing)> = skipped; } } }
    { fn f(it: types::object::RotationProgress) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Runtime) { if let types::object::Runtime::Container(f0) = it { let _: Box<types::object::ContainerSpec> = f0; } } }
    { fn f(it: types::object::Runtime) { if let types::object::Runtime::Attachment { container_id } = it { let _: String = container_id; } } }
    { fn f(it: types::object::Runtime) { if let types::object::Runtime::Generic { kind, payload } = it { let _: String = kind; let _: Vec<u8> = payload; } } }
    { fn f(it: types::object::Runtime) { match it { types::object::Runtime::Container { .. } | types::object::Runtime::Attachment { .. } | types::object::Runtime::Generic { .. } => {} } } }
    { fn f(it: types::object::Runtime) -> impl Clone + Debug + Default + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Seccomp) { if let types::object::Seccomp::Custom(f0) = it { let _: Vec<u8> = f0; } } }
    { fn f(it: types::object::Seccomp) { match it { types::object::Seccomp::Default | types::object::Seccomp::Unconfined | types::object::Seccomp::Custom { .. } => {} } } }
    { fn f(it: types::object::Seccomp) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Secret) { if let types::object::Secret { id, meta, spec, internal } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::SecretSpec = spec; let _: bool = internal; } } }
    { fn f(it: types::object::Secret) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Secret> { it } }
    { fn f(it: types::object::SecretReference) { if let types::object::SecretReference { secret_id, secret_name, target } = it { let _: types::ObjectId = secret_id; let _: String = secret_name; let _: Option<types::object::FileTarget> = target; } } }
    { fn f(it: types::object::SecretReference) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::SecretSpec) { if let types::object::SecretSpec { annotations, data, templating, driver } = it { let _: types::object::Annotations = annotations; let _: types::object::Sensitive = data; let _: Option<types::object::Driver> = templating; let _: Option<types::object::Driver> = driver; } } }
    { fn f(it: types::object::SecretSpec) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::SelinuxContext) { if let types::object::SelinuxContext { disable, user, role, kind, level } = it { let _: bool = disable; let _: String = user; let _: String = role; let _: String = kind; let _: String = level; } } }
    { fn f(it: types::object::SelinuxContext) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Sensitive) { if let types::object::Sensitive(f0) = &it { let _: &Vec<u8> = f0; } } }
    { fn f(it: types::object::Sensitive) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Service) { if let types::object::Service { id, meta, spec, spec_version, previous_spec, previous_spec_version, endpoint, update_status, job_status, pending_delete } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::ServiceSpec = spec; let _: Option<types::Revision> = spec_version; let _: Option<Box<types::object::ServiceSpec>> = previous_spec; let _: Option<types::Revision> = previous_spec_version; let _: Option<types::object::Endpoint> = endpoint; let _: Option<types::object::UpdateStatus> = update_status; let _: Option<types::object::JobStatus> = job_status; let _: bool = pending_delete; } } }
    { fn f(it: types::object::Service) -> impl Clone + Debug + Default + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Service> { it } }
    { fn f(it: types::object::ServiceMode) { if let types::object::ServiceMode::Replicated { replicas } = it { let _: u64 = replicas; } } }
    { fn f(it: types::object::ServiceMode) { if let types::object::ServiceMode::ReplicatedJob { max_concurrent, total_completions } = it { let _: u64 = max_concurrent; let _: u64 = total_completions; } } }
    { fn f(it: types::object::ServiceMode) { match it { types::object::ServiceMode::Replicated { .. } | types::object::ServiceMode::Global | types::object::ServiceMode::ReplicatedJob { .. } | types::object::ServiceMode::GlobalJob => {} } } }
    { fn f(it: types::object::ServiceMode) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ServiceSpec) { if let types::object::ServiceSpec { annotations, task, mode, update, rollback, networks, endpoint } = it { let _: types::object::Annotations = annotations; let _: types::object::TaskSpec = task; let _: types::object::ServiceMode = mode; let _: Option<types::object::UpdateConfig> = update; let _: Option<types::object::UpdateConfig> = rollback; let _: Vec<types::object::NetworkAttachmentConfig> = networks; let _: Option<types::object::EndpointSpec> = endpoint; } } }
    { fn f(it: types::object::ServiceSpec) -> impl Clone + Debug + Default + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Standing) { match it { types::object::Standing::NotAsked | types::object::Standing::Asked | types::object::Standing::Signing | types::object::Standing::Issued | types::object::Standing::Failed | types::object::Standing::Converged => {} } } }
    { const _: () = assert!(types::object::Standing::NotAsked as i64 == 0 && types::object::Standing::Asked as i64 == 1 && types::object::Standing::Signing as i64 == 2 && types::object::Standing::Issued as i64 == 3 && types::object::Standing::Failed as i64 == 4 && types::object::Standing::Converged as i64 == 5); }
    { fn f(it: types::object::Standing) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Task) { if let types::object::Task { id, meta, spec, spec_version, service_id, slot, node_id, annotations, service_annotations, status, desired_state, networks, endpoint, log_driver, assigned_generic_resources, job_iteration, volumes } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::TaskSpec = spec; let _: Option<types::Revision> = spec_version; let _: Option<types::ObjectId> = service_id; let _: u64 = slot; let _: Option<types::NodeId> = node_id; let _: types::object::Annotations = annotations; let _: types::object::Annotations = service_annotations; let _: types::object::TaskStatus = status; let _: types::object::TaskState = desired_state; let _: Vec<types::object::NetworkAttachment> = networks; let _: Option<Box<types::object::Endpoint>> = endpoint; let _: Option<types::object::Driver> = log_driver; let _: Vec<types::object::GenericResource> = assigned_generic_resources; let _: Option<u64> = job_iteration; let _: Vec<types::object::VolumeAttachment> = volumes; } } }
    { fn f(it: types::object::Task) -> impl Clone + Debug + Default + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Task> { it } }
    { fn f(it: types::object::TaskSpec) { if let types::object::TaskSpec { runtime, resources, restart, placement, log_driver, networks, force_update, resource_references } = it { let _: types::object::Runtime = runtime; let _: Option<types::object::ResourceRequirements> = resources; let _: Option<types::object::RestartPolicy> = restart; let _: Option<types::object::Placement> = placement; let _: Option<types::object::Driver> = log_driver; let _: Vec<types::object::NetworkAttachmentConfig> = networks; let _: u64 = force_update; let _: Vec<types::object::ResourceReference> = resource_references; } } }
    { fn f(it: types::object::TaskSpec) -> impl Clone + Debug + Default + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::TaskState) { match it { types::object::TaskState::New | types::object::TaskState::Pending | types::object::TaskState::Assigned | types::object::TaskState::Accepted | types::object::TaskState::Preparing | types::object::TaskState::Ready | types::object::TaskState::Starting | types::object::TaskState::Running | types::object::TaskState::Complete | types::object::TaskState::Shutdown | types::object::TaskState::Failed | types::object::TaskState::Rejected | types::object::TaskState::Remove | types::object::TaskState::Orphaned => {} } } }
    { const _: () = assert!(types::object::TaskState::New as i64 == 0 && types::object::TaskState::Pending as i64 == 64 && types::object::TaskState::Assigned as i64 == 192 && types::object::TaskState::Accepted as i64 == 256 && types::object::TaskState::Preparing as i64 == 320 && types::object::TaskState::Ready as i64 == 384 && types::object::TaskState::Starting as i64 == 448 && types::object::TaskState::Running as i64 == 512 && types::object::TaskState::Complete as i64 == 576 && types::object::TaskState::Shutdown as i64 == 640 && types::object::TaskState::Failed as i64 == 704 && types::object::TaskState::Rejected as i64 == 768 && types::object::TaskState::Remove as i64 == 800 && types::object::TaskState::Orphaned as i64 == 832); }
    { const _: [types::object::TaskState; 14] = <types::object::TaskState>::ALL; }
    { const fn f(a: types::object::TaskState) -> u16 { <types::object::TaskState>::number(a) } }
    { const fn f(a: types::object::TaskState) -> bool { <types::object::TaskState>::is_terminal(a) } }
    { fn f(it: types::object::TaskState) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::TaskStatus) { if let types::object::TaskStatus { timestamp, state, message, error, container, ports, applied_by, applied_at } = it { let _: types::Timestamp = timestamp; let _: types::object::TaskState = state; let _: String = message; let _: String = error; let _: Option<types::object::ContainerStatus> = container; let _: Vec<types::object::PortConfig> = ports; let _: Option<types::NodeId> = applied_by; let _: Option<types::Timestamp> = applied_at; } } }
    { fn f(it: types::object::TaskStatus) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::TmpfsOptions) { if let types::object::TmpfsOptions { size_bytes, mode, options } = it { let _: i64 = size_bytes; let _: u32 = mode; let _: String = options; } } }
    { fn f(it: types::object::TmpfsOptions) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Token) { if let types::object::Token { id, meta, annotations, role, expires_at, uses_left, root_digest, secret_digest } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::Annotations = annotations; let _: types::Role = role; let _: Option<types::Timestamp> = expires_at; let _: Option<u32> = uses_left; let _: String = root_digest; let _: types::object::Sensitive = secret_digest; } } }
    { fn f(a: &types::object::Token, b: types::Timestamp) -> Option<types::object::TokenEnd> { <types::object::Token>::is_spent(a, b) } }
    { fn f(it: types::object::Token) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Token> { it } }
    { fn f(it: types::object::TokenEnd) { if let types::object::TokenEnd::Expired(f0) = it { let _: types::Timestamp = f0; } } }
    { fn f(it: types::object::TokenEnd) { match it { types::object::TokenEnd::Expired { .. } | types::object::TokenEnd::UsedUp => {} } } }
    { fn f(it: types::object::TokenEnd) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::TopologyRequirement) { if let types::object::TopologyRequirement { requisite, preferred } = it { let _: Vec<std::collections::BTreeMap<String, String>> = requisite; let _: Vec<std::collections::BTreeMap<String, String>> = preferred; } } }
    { fn f(it: types::object::TopologyRequirement) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Ulimit) { if let types::object::Ulimit { name, hard, soft } = it { let _: String = name; let _: i64 = hard; let _: i64 = soft; } } }
    { fn f(it: types::object::Ulimit) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::UpdateConfig) { if let types::object::UpdateConfig { parallelism, delay_ms, failure_action, monitor_ms, max_failure_ratio, order } = it { let _: u64 = parallelism; let _: u64 = delay_ms; let _: types::object::FailureAction = failure_action; let _: Option<u64> = monitor_ms; let _: f32 = max_failure_ratio; let _: types::object::UpdateOrder = order; } } }
    { fn f(it: types::object::UpdateConfig) -> impl Clone + Copy + Debug + Default + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::UpdateOrder) { match it { types::object::UpdateOrder::StopFirst | types::object::UpdateOrder::StartFirst => {} } } }
    { const _: () = assert!(types::object::UpdateOrder::StopFirst as i64 == 0 && types::object::UpdateOrder::StartFirst as i64 == 1); }
    { fn f(it: types::object::UpdateOrder) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::UpdateState) { match it { types::object::UpdateState::Unknown | types::object::UpdateState::Updating | types::object::UpdateState::Paused | types::object::UpdateState::Completed | types::object::UpdateState::RollbackStarted | types::object::UpdateState::RollbackPaused | types::object::UpdateState::RollbackCompleted => {} } } }
    { const _: () = assert!(types::object::UpdateState::Unknown as i64 == 0 && types::object::UpdateState::Updating as i64 == 1 && types::object::UpdateState::Paused as i64 == 2 && types::object::UpdateState::Completed as i64 == 3 && types::object::UpdateState::RollbackStarted as i64 == 4 && types::object::UpdateState::RollbackPaused as i64 == 5 && types::object::UpdateState::RollbackCompleted as i64 == 6); }
    { fn f(it: types::object::UpdateState) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::hash::Hash { it } }
    { fn f(it: types::object::UpdateStatus) { if let types::object::UpdateStatus { state, started_at, completed_at, message } = it { let _: types::object::UpdateState = state; let _: Option<types::Timestamp> = started_at; let _: Option<types::Timestamp> = completed_at; let _: String = message; } } }
    { fn f(it: types::object::UpdateStatus) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VirtualIp) { if let types::object::VirtualIp { network_id, addr } = it { let _: types::ObjectId = network_id; let _: String = addr; } } }
    { fn f(it: types::object::VirtualIp) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Volume) { if let types::object::Volume { id, meta, spec, publish_status, info, pending_delete } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::VolumeSpec = spec; let _: Vec<types::object::VolumePublishStatus> = publish_status; let _: Option<types::object::VolumeInfo> = info; let _: bool = pending_delete; } } }
    { fn f(it: types::object::Volume) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Volume> { it } }
    { fn f(it: types::object::VolumeAccess) { if let types::object::VolumeAccess::Mount { fs_type, mount_flags } = it { let _: String = fs_type; let _: Vec<String> = mount_flags; } } }
    { fn f(it: types::object::VolumeAccess) { match it { types::object::VolumeAccess::Mount { .. } | types::object::VolumeAccess::Block => {} } } }
    { fn f(it: types::object::VolumeAccess) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumeAccessMode) { if let types::object::VolumeAccessMode { scope, sharing, access } = it { let _: types::object::VolumeScope = scope; let _: types::object::VolumeSharing = sharing; let _: types::object::VolumeAccess = access; } } }
    { fn f(it: types::object::VolumeAccessMode) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumeAttachment) { if let types::object::VolumeAttachment { volume_id, source, target } = it { let _: types::ObjectId = volume_id; let _: String = source; let _: String = target; } } }
    { fn f(it: types::object::VolumeAttachment) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumeAvailability) { match it { types::object::VolumeAvailability::Active | types::object::VolumeAvailability::Pause | types::object::VolumeAvailability::Drain => {} } } }
    { const _: () = assert!(types::object::VolumeAvailability::Active as i64 == 0 && types::object::VolumeAvailability::Pause as i64 == 1 && types::object::VolumeAvailability::Drain as i64 == 2); }
    { fn f(it: types::object::VolumeAvailability) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumeInfo) { if let types::object::VolumeInfo { capacity_bytes, context, volume_id, accessible_topology } = it { let _: i64 = capacity_bytes; let _: std::collections::BTreeMap<String, String> = context; let _: String = volume_id; let _: Vec<std::collections::BTreeMap<String, String>> = accessible_topology; } } }
    { fn f(it: types::object::VolumeInfo) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumeOptions) { if let types::object::VolumeOptions { no_copy, labels, driver, subpath } = it { let _: bool = no_copy; let _: std::collections::BTreeMap<String, String> = labels; let _: Option<types::object::Driver> = driver; let _: String = subpath; } } }
    { fn f(it: types::object::VolumeOptions) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumePublishState) { match it { types::object::VolumePublishState::PendingPublish | types::object::VolumePublishState::Published | types::object::VolumePublishState::PendingNodeUnpublish | types::object::VolumePublishState::PendingUnpublish => {} } } }
    { const _: () = assert!(types::object::VolumePublishState::PendingPublish as i64 == 0 && types::object::VolumePublishState::Published as i64 == 1 && types::object::VolumePublishState::PendingNodeUnpublish as i64 == 2 && types::object::VolumePublishState::PendingUnpublish as i64 == 3); }
    { fn f(it: types::object::VolumePublishState) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumePublishStatus) { if let types::object::VolumePublishStatus { node_id, state, context, message } = it { let _: types::NodeId = node_id; let _: types::object::VolumePublishState = state; let _: std::collections::BTreeMap<String, String> = context; let _: String = message; } } }
    { fn f(it: types::object::VolumePublishStatus) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumeScope) { match it { types::object::VolumeScope::SingleNode | types::object::VolumeScope::MultiNode => {} } } }
    { const _: () = assert!(types::object::VolumeScope::SingleNode as i64 == 0 && types::object::VolumeScope::MultiNode as i64 == 1); }
    { fn f(it: types::object::VolumeScope) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumeSecret) { if let types::object::VolumeSecret { key, secret } = it { let _: String = key; let _: types::ObjectId = secret; } } }
    { fn f(it: types::object::VolumeSecret) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumeSharing) { match it { types::object::VolumeSharing::None | types::object::VolumeSharing::ReadOnly | types::object::VolumeSharing::OneWriter | types::object::VolumeSharing::All => {} } } }
    { const _: () = assert!(types::object::VolumeSharing::None as i64 == 0 && types::object::VolumeSharing::ReadOnly as i64 == 1 && types::object::VolumeSharing::OneWriter as i64 == 2 && types::object::VolumeSharing::All as i64 == 3); }
    { fn f(it: types::object::VolumeSharing) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::VolumeSpec) { if let types::object::VolumeSpec { annotations, group, driver, access_mode, secrets, accessibility, capacity, availability } = it { let _: types::object::Annotations = annotations; let _: String = group; let _: types::object::Driver = driver; let _: types::object::VolumeAccessMode = access_mode; let _: Vec<types::object::VolumeSecret> = secrets; let _: types::object::TopologyRequirement = accessibility; let _: Option<types::object::CapacityRange> = capacity; let _: types::object::VolumeAvailability = availability; } } }
    { fn f(it: types::object::VolumeSpec) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const fn f(a: usize, b: usize) -> bool { types::object::leaves_majority(a, b) } }
    { use skep::types::object::readable; }
}

fn types_object_readable() {
    { fn f<'de, D>(a: D) -> Result<std::borrow::Cow<'de, [u8]>, D::Error> where D: serde::de::Deserializer<'de> { types::object::readable::borrow::<D>(a) } }
    { fn f<'de, D>(a: D) -> Result<Vec<u8>, D::Error> where D: serde::de::Deserializer<'de> { types::object::readable::deserialize::<D>(a) } }
    { fn f<S>(a: &[u8], b: S) -> Result<S::Ok, S::Error> where S: serde::ser::Serializer { types::object::readable::serialize::<S>(a, b) } }
}

fn types_selector() {
    { fn f(it: types::selector::Selector) { let _: types::Selector = it; } }
}

fn wal() {
    { fn f(it: wal::BatchHeader) { if let wal::BatchHeader { length, epoch, number, first, entries, previous, payload_crc } = it { let _: u32 = length; let _: u64 = epoch; let _: u64 = number; let _: u64 = first; let _: u32 = entries; let _: u32 = previous; let _: u32 = payload_crc; } } }
    { fn f(it: wal::BatchHeader) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::Cut) { if let wal::Cut { segment, offset, bytes, kept } = it { let _: String = segment; let _: u64 = offset; let _: u64 = bytes; let _: Option<std::path::PathBuf> = kept; } } }
    { fn f(it: wal::Cut) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::Found) { if let wal::Found::Segment { file, header } = it { let _: String = file; let _: wal::SegmentHeader = header; } } }
    { fn f(it: wal::Found) { if let wal::Found::Batch { file, offset, header, records } = it { let _: String = file; let _: u64 = offset; let _: wal::BatchHeader = header; let _: Option<Vec<wal::Record>> = records; } } }
    { fn f(it: wal::Found) { if let wal::Found::End { file, offset } = it { let _: String = file; let _: u64 = offset; } } }
    { fn f(it: wal::Found) { if let wal::Found::Snapshot { file, meta, lineage, key_id } = it { let _: String = file; let _: wal::SnapshotMeta = meta; let _: types::Lineage = lineage; let _: u64 = key_id; } } }
    { fn f(it: wal::Found) { if let wal::Found::Problem { file, offset, what, harmless } = it { let _: String = file; let _: u64 = offset; let _: String = what; let _: bool = harmless; } } }
    { fn f(it: wal::Found) { match it { wal::Found::Segment { .. } | wal::Found::Batch { .. } | wal::Found::End { .. } | wal::Found::Snapshot { .. } | wal::Found::Problem { .. } => {} } } }
    { fn f(it: wal::Found) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::HardState) { if let wal::HardState { term, vote, commit } = it { let _: types::Term = term; let _: types::RaftId = vote; let _: types::Index = commit; } } }
    { fn f(it: wal::HardState) -> impl Clone + Copy + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f<'a>(it: wal::Inspect<'a>) { match it { wal::Inspect { .. } => {} } } }
    { fn f(a: &mut wal::Inspect<'_>) -> Option<wal::WalError> { <wal::Inspect<'_>>::failure(a) } }
    { fn f<'a>(it: wal::Inspect<'a>) -> impl Debug + Send + Sync + Unpin { it } }
    { fn f(it: wal::Inspect<'_>) -> impl Iterator<Item = wal::Found> { it } }
    { fn f(it: wal::LogReader) { match it { wal::LogReader { .. } => {} } } }
    { fn f(a: &wal::LogReader, b: types::Index, c: types::Index, d: u64) -> Result<Vec<::raft::eraftpb::Entry>, wal::ReadError> { <wal::LogReader>::read(a, b, c, d) } }
    { fn f(a: &wal::LogReader) { <wal::LogReader>::replayed(a) } }
    { fn f(a: &wal::LogReader, b: types::Index) { <wal::LogReader>::needs_from(a, b) } }
    { fn f(a: &wal::LogReader) -> types::Index { <wal::LogReader>::first(a) } }
    { fn f(a: &wal::LogReader) -> types::Position { <wal::LogReader>::last(a) } }
    { fn f(a: &wal::LogReader) -> types::Position { <wal::LogReader>::snapshot(a) } }
    { fn f(a: &wal::LogReader) -> u64 { <wal::LogReader>::bytes_since_snapshot(a) } }
    { fn f(a: &wal::LogReader) -> Vec<(types::Index, u64)> { <wal::LogReader>::segment_ends(a) } }
    { fn f(it: wal::LogReader) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::NamedKeys) { if let wal::NamedKeys { ids, unknown, newest_snapshot } = it { let _: std::collections::BTreeSet<u64> = ids; let _: Option<String> = unknown; let _: Option<(types::Index, u64)> = newest_snapshot; } } }
    { fn f(it: wal::NamedKeys) -> impl Clone + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::Options) { if let wal::Options { segment_bytes, lineage } = it { let _: u64 = segment_bytes; let _: types::Lineage = lineage; } } }
    { fn f(it: wal::Options) -> impl Clone + Copy + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::Persist) { if let wal::Persist { number, entries, hard_state, snapshot, must_sync } = it { let _: u64 = number; let _: Vec<::raft::eraftpb::Entry> = entries; let _: Option<wal::HardState> = hard_state; let _: Option<wal::SnapshotMark> = snapshot; let _: bool = must_sync; } } }
    { fn f(it: wal::Persist) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::ReadError) { if let wal::ReadError::Damaged { file, offset, what } = it { let _: String = file; let _: u64 = offset; let _: String = what; } } }
    { fn f(it: wal::ReadError) { if let wal::ReadError::Io { path, source } = it { let _: std::path::PathBuf = path; let _: std::io::Error = source; } } }
    { fn f(it: wal::ReadError) { match it { wal::ReadError::Compacted | wal::ReadError::Unavailable | wal::ReadError::Damaged { .. } | wal::ReadError::Io { .. } => {} } } }
    { fn f(it: wal::ReadError) -> impl Debug + From<wal::WalError> + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f(it: raft::recover::RecoverError) -> impl From<wal::ReadError> { it } }
    { fn f(it: wal::Record) { if let wal::Record::Entry(f0) = it { let _: ::raft::eraftpb::Entry = f0; } } }
    { fn f(it: wal::Record) { if let wal::Record::HardState(f0) = it { let _: wal::HardState = f0; } } }
    { fn f(it: wal::Record) { if let wal::Record::Truncate(f0) = it { let _: types::Index = f0; } } }
    { fn f(it: wal::Record) { if let wal::Record::Created(f0) = it { let _: types::Position = f0; } } }
    { fn f(it: wal::Record) { if let wal::Record::Installed(f0) = it { let _: types::Position = f0; } } }
    { fn f(it: wal::Record) { match it { wal::Record::Entry { .. } | wal::Record::HardState { .. } | wal::Record::Truncate { .. } | wal::Record::Created { .. } | wal::Record::Installed { .. } => {} } } }
    { fn f(it: wal::Record) -> impl Clone + Debug + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::Recovered) { if let wal::Recovered { hard_state, snapshot, first, last, terms, bytes_since_snapshot, cut } = it { let _: wal::HardState = hard_state; let _: Option<wal::SnapshotMeta> = snapshot; let _: types::Index = first; let _: types::Position = last; let _: Vec<types::Position> = terms; let _: u64 = bytes_since_snapshot; let _: Option<wal::Cut> = cut; } } }
    { fn f(it: wal::Recovered) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::Reserve) { match it { wal::Reserve { .. } => {} } } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path, c: u64) -> wal::Reserve { <wal::Reserve>::new(a, b, c) } }
    { fn f(a: &wal::Reserve, b: types::api::DiskLevel, c: u64) -> std::io::Result<types::api::DiskSpace> { <wal::Reserve>::check(a, b, c) } }
    { fn f(it: wal::Reserve) -> impl Debug + Send + Sync + Unpin { it } }
    { const _: u64 = wal::SEGMENT_BYTES; }
    { const _: u64 = wal::SEGMENT_BYTES_SDCARD; }
    { fn f(it: wal::SegmentHeader) { if let wal::SegmentHeader { lineage, key_id, salt, sequence, epoch, bytes, first_number, previous, hard_state, snapshot, last } = it { let _: types::Lineage = lineage; let _: u64 = key_id; let _: [u8; 32] = salt; let _: u64 = sequence; let _: u64 = epoch; let _: u64 = bytes; let _: u64 = first_number; let _: u32 = previous; let _: wal::HardState = hard_state; let _: types::Position = snapshot; let _: types::Position = last; } } }
    { fn f(it: wal::SegmentHeader) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::SnapshotFile) { if let wal::SnapshotFile { meta, lineage, key_id, .. } = it { let _: wal::SnapshotMeta = meta; let _: types::Lineage = lineage; let _: u64 = key_id; } } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path) -> Result<wal::SnapshotFile, wal::WalError> { <wal::SnapshotFile>::open(a, b) } }
    { fn f(a: wal::SnapshotFile, b: impl Into<pki::Keyring>) -> Result<wal::SnapshotReader, wal::WalError> { <wal::SnapshotFile>::reader(a, b) } }
    { fn f(it: wal::SnapshotFile) -> impl Debug + Send + Sync + Unpin { it } }
    { fn f(it: wal::SnapshotMark) { if let wal::SnapshotMark::Created(f0) = it { let _: types::Position = f0; } } }
    { fn f(it: wal::SnapshotMark) { if let wal::SnapshotMark::Installed(f0) = it { let _: types::Position = f0; } } }
    { fn f(it: wal::SnapshotMark) { match it { wal::SnapshotMark::Created { .. } | wal::SnapshotMark::Installed { .. } => {} } } }
    { fn f(it: wal::SnapshotMark) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::SnapshotMeta) { if let wal::SnapshotMeta { position, configuration, bytes } = it { let _: types::Position = position; let _: types::log::Configuration = configuration; let _: u64 = bytes; } } }
    { fn f(it: wal::SnapshotMeta) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: raft::SnapshotMark) -> impl From<wal::SnapshotMeta> { it } }
    { fn f(it: wal::SnapshotReader) { match it { wal::SnapshotReader { .. } => {} } } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path, c: impl Into<pki::Keyring>, d: types::Lineage, e: types::Index) -> Result<wal::SnapshotReader, wal::WalError> { <wal::SnapshotReader>::open(a, b, c, d, e) } }
    { const fn f<'s>(a: &'s wal::SnapshotReader) -> &'s wal::SnapshotMeta { <wal::SnapshotReader>::meta(a) } }
    { fn f(a: &mut wal::SnapshotReader) -> Result<Option<Vec<u8>>, wal::WalError> { <wal::SnapshotReader>::next_chunk(a) } }
    { fn f(a: &mut wal::SnapshotReader, b: u64) -> Result<(), wal::WalError> { <wal::SnapshotReader>::skip_to(a, b) } }
    { fn f(it: wal::SnapshotReader) -> impl Debug + Send + Sync + Unpin { it } }
    { fn f(it: wal::SnapshotWriter) { match it { wal::SnapshotWriter { .. } => {} } } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path, c: impl Into<pki::Keyring>, d: types::Lineage, e: types::Position, f: &types::log::Configuration) -> Result<wal::SnapshotWriter, wal::WalError> { <wal::SnapshotWriter>::create(a, b, c, d, e, f) } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path, c: impl Into<pki::Keyring>, d: types::Lineage, e: types::Position, f: &types::log::Configuration, g: &mut dyn sys::entropy::Entropy) -> Result<wal::SnapshotWriter, wal::WalError> { <wal::SnapshotWriter>::create_with(a, b, c, d, e, f, g) } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path, c: impl Into<pki::Keyring>, d: types::Lineage, e: types::Position, f: &types::log::Configuration, g: &mut dyn sys::entropy::Entropy) -> Result<Option<wal::SnapshotWriter>, wal::WalError> { <wal::SnapshotWriter>::resume(a, b, c, d, e, f, g) } }
    { const fn f(a: wal::SnapshotWriter) -> wal::SnapshotWriter { <wal::SnapshotWriter>::uncached(a) } }
    { fn f(a: &mut wal::SnapshotWriter, b: &[u8]) -> Result<(), wal::WalError> { <wal::SnapshotWriter>::write_chunk(a, b) } }
    { const fn f(a: &wal::SnapshotWriter) -> u64 { <wal::SnapshotWriter>::plain_bytes_written(a) } }
    { fn f(a: wal::SnapshotWriter) -> Result<wal::SnapshotMeta, wal::WalError> { <wal::SnapshotWriter>::finish(a) } }
    { fn f(a: wal::SnapshotWriter) { <wal::SnapshotWriter>::suspend(a) } }
    { fn f(it: wal::SnapshotWriter) -> impl Debug + Send + Sync + Unpin { it } }
    { fn f(it: wal::Wal) { match it { wal::Wal { .. } => {} } } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path, c: impl Into<pki::Keyring>, d: wal::Options) -> Result<(wal::Wal, wal::Recovered), wal::WalError> { <wal::Wal>::open(a, b, c, d) } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path, c: impl Into<pki::Keyring>, d: wal::Options, e: impl FnMut(wal::Record)) -> Result<(wal::Wal, wal::Recovered), wal::WalError> { <wal::Wal>::open_reading(a, b, c, d, e) } }
    { fn f(a: std::sync::Arc<dyn sys::files::Disk>, b: &std::path::Path, c: impl Into<pki::Keyring>, d: wal::Options, e: Box<dyn sys::entropy::Entropy>, f: bool) -> Result<(wal::Wal, wal::Recovered), wal::WalError> { <wal::Wal>::open_with(a, b, c, d, e, f) } }
    { fn f(a: &mut wal::Wal, b: &[wal::Persist]) -> Result<wal::Written, wal::WalError> { <wal::Wal>::write(a, b) } }
    { fn f(a: &mut wal::Wal, b: types::Index) -> Result<(), wal::WalError> { <wal::Wal>::compact(a, b) } }
    { fn f(a: &wal::Wal) -> impl FnMut() + Send + 'static { <wal::Wal>::relief(a) } }
    { fn f(a: &wal::Wal) -> wal::LogReader { <wal::Wal>::reader(a) } }
    { fn f(a: &mut wal::Wal, b: impl FnMut() -> bool + Send + 'static) { <wal::Wal>::when_full(a, b) } }
    { fn f(a: &wal::Wal) -> wal::run::Pulse { <wal::Wal>::pulse(a) } }
    { fn f(a: wal::Wal) -> Result<(), wal::WalError> { <wal::Wal>::close(a) } }
    { fn f(it: wal::Wal) -> impl Debug + Send + Unpin { it } }
    { fn f(it: wal::WalError) { if let wal::WalError::Io { doing, path, source } = it { let _: &'static str = doing; let _: std::path::PathBuf = path; let _: std::io::Error = source; } } }
    { fn f(it: wal::WalError) { if let wal::WalError::Damaged { file, offset, what } = it { let _: String = file; let _: u64 = offset; let _: String = what; } } }
    { fn f(it: wal::WalError) { if let wal::WalError::Newer { file, version, min_reader, ours } = it { let _: String = file; let _: u16 = version; let _: u16 = min_reader; let _: u16 = ours; } } }
    { fn f(it: wal::WalError) { if let wal::WalError::WrongKey { file, found, expected } = it { let _: String = file; let _: u64 = found; let _: u64 = expected; } } }
    { fn f(it: wal::WalError) { if let wal::WalError::ForeignLineage { file, found, expected } = it { let _: String = file; let _: types::Lineage = found; let _: types::Lineage = expected; } } }
    { fn f(it: wal::WalError) { if let wal::WalError::EntryTooLarge { bytes, limit } = it { let _: u64 = bytes; let _: u64 = limit; } } }
    { fn f(it: wal::WalError) { match it { wal::WalError::Io { .. } | wal::WalError::Damaged { .. } | wal::WalError::Newer { .. } | wal::WalError::WrongKey { .. } | wal::WalError::ForeignLineage { .. } | wal::WalError::EntryTooLarge { .. } | wal::WalError::Failed => {} } } }
    { fn f(a: &wal::WalError) -> &'static str { <wal::WalError>::hint(a) } }
    { const fn f(a: &wal::WalError) -> bool { <wal::WalError>::is_damage(a) } }
    { fn f(it: wal::WalError) -> impl Debug + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f(it: raft::recover::RecoverError) -> impl From<wal::WalError> { it } }
    { fn f(it: wal::ReadError) -> impl From<wal::WalError> { it } }
    { fn f(it: wal::repair::RepairError) -> impl From<wal::WalError> { it } }
    { fn f(it: wal::Written) { if let wal::Written { number, bytes, batches } = it { let _: u64 = number; let _: u64 = bytes; let _: u64 = batches; } } }
    { fn f(it: wal::Written) -> impl Clone + Copy + Debug + Default + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path) { wal::abandon_reserve(a, b) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path) -> types::Index { wal::committed_at_least(a, b) } }
    { use skep::wal::fuzz; }
    { fn f<'a>(a: &'a dyn sys::files::Disk, b: &std::path::Path, c: Option<&'a pki::Keyring>) -> Result<wal::Inspect<'a>, wal::WalError> { wal::inspect(a, b, c) } }
    { fn f(a: &std::io::Error) -> bool { wal::is_full(a) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path) -> Option<types::Lineage> { wal::lineage_of(a, b) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path) -> Result<Vec<types::Index>, wal::WalError> { wal::list_snapshots(a, b) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path, c: impl Into<pki::Keyring>, d: &wal::Options) -> Result<(wal::LogReader, wal::Recovered), wal::WalError> { wal::look(a, b, c, d) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path) -> Result<wal::NamedKeys, wal::WalError> { wal::named_keys(a, b) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path, c: types::Index) -> Result<(), wal::WalError> { wal::remove_snapshots_before(a, b, c) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path) -> Result<(), wal::WalError> { wal::remove_unfinished_snapshots(a, b) } }
    { use skep::wal::repair; }
    { fn f() -> std::io::Result<()> { wal::report_media_errors() } }
    { use skep::wal::run; }
    { fn f<T>(a: &dyn sys::files::Disk, b: &std::path::Path, c: impl FnMut() -> std::io::Result<T>) -> std::io::Result<T> { wal::with_reserve::<T>(a, b, c) } }
}

fn wal_fuzz() {
    { fn f(a: &[u8]) -> Option<wal::BatchHeader> { wal::fuzz::batch_header(a) } }
    { fn f(a: &wal::BatchHeader) -> [u8; 64] { wal::fuzz::encode_batch_header(a) } }
    { fn f(a: &[wal::Record]) -> Vec<u8> { wal::fuzz::encode_records(a) } }
    { fn f(a: &wal::SegmentHeader) -> [u8; 512] { wal::fuzz::encode_segment_header(a) } }
    { fn f(a: &::bytes::Bytes) -> Result<Vec<wal::Record>, usize> { wal::fuzz::records(a) } }
    { fn f(a: &pki::seal::DataKey, b: types::Lineage, c: &[&[u8]]) -> Vec<u8> { wal::fuzz::segment(a, b, c) } }
    { fn f(a: &[u8; 512]) -> Result<wal::SegmentHeader, wal::WalError> { wal::fuzz::segment_header(a) } }
}

fn wal_repair() {
    { fn f(it: wal::repair::CutOff) { if let wal::repair::CutOff { file, from, bytes } = it { let _: String = file; let _: u64 = from; let _: u64 = bytes; } } }
    { fn f(it: wal::repair::CutOff) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::repair::Plan) { if let wal::repair::Plan { file, offset, what, cuts, covered, last, snapshot, .. } = it { let _: String = file; let _: u64 = offset; let _: String = what; let _: Vec<wal::repair::CutOff> = cuts; let _: bool = covered; let _: types::Index = last; let _: types::Index = snapshot; } } }
    { fn f(it: wal::repair::Plan) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::repair::RepairError) { if let wal::repair::RepairError::Wal(f0) = it { let _: wal::WalError = f0; } } }
    { fn f(it: wal::repair::RepairError) { if let wal::repair::RepairError::Hopeless { file, offset, what, why } = it { let _: String = file; let _: u64 = offset; let _: String = what; let _: String = why; } } }
    { fn f(it: wal::repair::RepairError) { match it { wal::repair::RepairError::Wal { .. } | wal::repair::RepairError::Hopeless { .. } => {} } } }
    { fn f(it: wal::repair::RepairError) -> impl Debug + From<wal::WalError> + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path, c: impl Into<pki::Keyring>, d: wal::Options, e: &wal::repair::Plan) -> Result<(), wal::WalError> { wal::repair::carry_out(a, b, c, d, e) } }
    { fn f(a: &dyn sys::files::Disk, b: &std::path::Path, c: impl Into<pki::Keyring>, d: wal::Options) -> Result<Option<wal::repair::Plan>, wal::repair::RepairError> { wal::repair::plan(a, b, c, d) } }
}

fn wal_run() {
    { fn f(it: wal::run::Durable) { if let wal::run::Durable { number, bytes, took } = it { let _: u64 = number; let _: u64 = bytes; let _: std::time::Duration = took; } } }
    { fn f(it: wal::run::Durable) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: wal::run::Pulse) { match it { wal::run::Pulse { .. } => {} } } }
    { fn f(a: &wal::run::Pulse) -> Option<sys::time::Instant> { <wal::run::Pulse>::oldest_unsynced(a) } }
    { fn f(a: &wal::run::Pulse) -> u64 { <wal::run::Pulse>::progress(a) } }
    { fn f(a: &wal::run::Pulse) { <wal::run::Pulse>::give_up(a) } }
    { fn f(it: wal::run::Pulse) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f<R>(it: wal::run::Request<R>) { if let wal::run::Request::Persist { batch, release } = it { let _: wal::Persist = batch; let _: R = release; } } }
    { fn f<R>(it: wal::run::Request<R>) { if let wal::run::Request::Compact { keep_from } = it { let _: types::Index = keep_from; } } }
    { fn f<R>(it: wal::run::Request<R>) { match it { wal::run::Request::Persist { .. } | wal::run::Request::Compact { .. } => {} } } }
    { fn f<R>(it: wal::run::Request<R>) -> impl Send where R: Send { it } }
    { fn f<R>(it: wal::run::Request<R>) -> impl Sync where R: Sync { it } }
    { fn f<R>(it: wal::run::Request<R>) -> impl Unpin where R: Unpin { it } }
    { fn f<R>(it: wal::run::Request<R>) -> impl UnwindSafe where R: UnwindSafe { it } }
    { fn f<R>(it: wal::run::Request<R>) -> impl RefUnwindSafe where R: RefUnwindSafe { it } }
    { fn f<R>(it: wal::run::Request<R>) -> impl Debug where R: Debug { it } }
    { fn f<R>(a: wal::Wal, b: sys::queue::Receiver<wal::run::Request<R>>, c: &sys::metrics::Metrics, d: impl FnMut(wal::run::Durable, Vec<R>) + Send + 'static) -> std::io::Result<sys::thread::Thread> where R: Send + 'static { wal::run::spawn::<R>(a, b, c, d) } }
}
