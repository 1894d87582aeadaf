//! What the release 490d203e added. Written by `scripts/record-api`; never edit it.

use super::*;

fn root() {
    { fn f(it: Config) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: ContainerKind) { match it { ContainerKind::Engine | ContainerKind::Builtin | _ => {} } } }
    { fn f(it: ContainerKind) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Server) { match it { Server { .. } => {} } } }
    { fn f(a: Config, b: ServerOptions) -> Result<Server, StartError> { <Server>::start(a, b) } }
    { fn f<'s>(a: &'s Server) -> &'s Node { <Server>::node(a) } }
    { fn f<'s>(a: &'s Server) -> &'s std::path::Path { <Server>::docker_socket(a) } }
    { fn f(a: Server, b: std::time::Duration) { <Server>::stop(a, b) } }
    { fn f(it: Server) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: ServerOptions) { if let ServerOptions { runs_processes, has_external_shim, docker_socket, engine_socket, node, .. } = it { let _: bool = runs_processes; let _: bool = has_external_shim; let _: Option<std::path::PathBuf> = docker_socket; let _: Option<std::path::PathBuf> = engine_socket; let _: Options = node; } } }
    { fn f(a: impl Into<std::path::PathBuf>, b: Option<ContainerKind>) -> ServerOptions { <ServerOptions>::new(a, b) } }
    { fn f(it: ServerOptions) -> impl Clone + Debug + Send + Sync + Unpin { it } }
}

fn agent_run() {
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Follow for Own { fn holds(self: &mut Self, b: &pki::Identity) { loop {} } fn told(self: &mut Self, b: &pki::Identity, c: &types::api::SessionItem) { loop {} } fn removed(self: &mut Self, b: &types::Status) { loop {} } fn description(self: &mut Self) -> Option<types::object::NodeDescription> { loop {} } fn described(self: &mut Self, b: &types::object::NodeDescription) { loop {} } fn tick(self: &mut Self) { loop {} } fn advertise(self: &mut Self) -> Option<String> { loop {} } } }
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Observer for Own { fn holds(self: &mut Self, b: &pki::Identity) { loop {} } fn told(self: &mut Self, b: &pki::Identity, c: &types::api::SessionItem) { loop {} } fn removed(self: &mut Self, b: &types::Status) { loop {} } fn description(self: &mut Self) -> Option<types::object::NodeDescription> { loop {} } fn described(self: &mut Self, b: &types::object::NodeDescription) { loop {} } fn tick(self: &mut Self) { loop {} } fn advertise(self: &mut Self) -> Option<String> { loop {} } } }
}

fn cli() {
    { fn f(it: cli::Options) { let _: Config = it; } }
}

fn cli_fuzz() {
    { use skep::cli::fuzz::dns; }
}

fn cli_fuzz_dns() {
    { fn f(a: &[u8]) { cli::fuzz::dns::message(a) } }
}

fn control() {
    { fn f(a: &store::State, b: &str, c: types::NodeId, d: types::ClusterId, e: u64) -> types::api::BackupInfo { <control::Backup>::describe(a, b, c, d, e) } }
}

fn net_handler() {
    { struct Own<Completion>(Box<dyn Debug + Send>, fn(Completion)); impl<Completion: Send + 'static> net::handler::Handler for Own<Completion> { type Completion = Completion; fn hello(self: &mut Self) -> types::api::Hello { loop {} } fn greeted(self: &mut Self, b: &types::Caller, c: &types::api::Hello, d: bool) -> Result<(), types::Status> { loop {} } fn same_history(self: &Self, b: &types::api::Hello) -> Result<(), types::Status> { loop {} } fn dialled_by(self: &mut Self, b: types::NodeId) -> Result<(), types::Status> { loop {} }   fn successions(self: &Self) -> Option<std::sync::Arc<dyn Fn() -> Vec<String> + Send + Sync>> { loop {} } fn worker_connected(self: &mut Self, b: types::NodeId) { loop {} } fn turned_away(self: &mut Self, b: Option<types::NodeId>, c: &types::Status, d: &mut net::handler::Outbox) { loop {} } fn request(self: &mut Self, b: sys::time::Instant, c: net::handler::Incoming, d: &mut net::handler::Outbox) { loop {} }  fn cancelled(self: &mut Self, b: net::handler::StreamId, c: &mut net::handler::Outbox) { loop {} } fn credit(self: &mut Self, b: net::handler::StreamId, c: u32, d: &mut net::handler::Outbox) { loop {} } fn replied(self: &mut Self, b: sys::time::Instant, c: u64, d: net::handler::Reply, e: &mut net::handler::Outbox) { loop {} } fn origin(self: &Self, b: u64) -> Option<net::handler::StreamId> { loop {} } fn raft(self: &mut Self, b: types::NodeId, c: ::bytes::Bytes, d: &mut net::handler::Outbox) { loop {} } fn raft_dropped(self: &mut Self, b: types::NodeId) { loop {} } fn connected(self: &mut Self, b: types::NodeId, c: &mut net::handler::Outbox) { loop {} } fn reconnected(self: &mut Self, b: types::NodeId) { loop {} } fn disconnected(self: &mut Self, b: types::NodeId, c: bool, d: &mut net::handler::Outbox) { loop {} } fn measured(self: &mut Self, b: types::NodeId, c: u64, d: i64, e: codec::request::Ping) { loop {} } fn ping(self: &mut Self) -> codec::request::Ping { loop {} } fn completed(self: &mut Self, b: sys::time::Instant, c: Vec<Self::Completion>, d: &mut net::handler::Outbox) { loop {} } fn turn_ended(self: &mut Self, b: sys::time::Instant, c: &mut net::handler::Outbox) { loop {} } fn turn_written(self: &mut Self) { loop {} } fn next_deadline(self: &Self) -> Option<sys::time::Instant> { loop {} } fn http(self: &mut Self, b: &str) -> (u16, &'static str, String) { loop {} } fn standing(self: &Self, b: types::NodeId) -> types::Standing { loop {} } fn demotion(self: &Self, b: types::NodeId, c: net::handler::ManagerClaim) -> net::handler::Demotion { loop {} } fn admits_expired(self: &Self, b: types::NodeId) -> bool { loop {} } } }
}

fn net_requests() {
    { struct Own<Stream, News>(Box<dyn Debug + Send>, fn(Stream, News)); impl<Stream: Send, News: Sized> net::requests::Responder for Own<Stream, News> { type Stream = Stream; type News = News; fn decide(self: &mut Self, b: &net::handler::Incoming, c: u32, d: bool) -> net::requests::Step<Self::Stream> { loop {} }  fn takes_long(self: &Self, b: &net::handler::Incoming, c: bool) -> bool { loop {} } fn ended(self: &mut Self, b: &net::handler::Incoming, c: u32, d: Option<types::ObjectId>, e: &types::Outcome) -> net::requests::Step<Self::Stream> { loop {} } fn pull(self: &mut Self, b: sys::time::Instant, c: &mut Self::Stream, d: usize) -> net::requests::Pull { loop {} } fn news(self: &mut Self, b: bool) -> Option<Self::News> { loop {} } fn has_news(self: &Self, b: &Self::News, c: &mut Self::Stream) -> bool { loop {} } fn can_wait(self: &Self, b: &Self::Stream) -> bool { loop {} } fn holds(self: &Self, b: &Self::Stream) -> bool { loop {} } fn is_word_of_every_leader(self: &Self, b: &types::Status) -> bool { loop {} } } }
    { struct Own<Stream, News>(Box<dyn Debug + Send>, fn(Stream, News)); impl<Stream: Send, News: Sized> net::requests::Service for Own<Stream, News> { type Stream = Stream; type News = News; fn decide(self: &mut Self, b: &net::handler::Incoming, c: u32, d: bool) -> net::requests::Step<Self::Stream> { loop {} }  fn takes_long(self: &Self, b: &net::handler::Incoming, c: bool) -> bool { loop {} } fn ended(self: &mut Self, b: &net::handler::Incoming, c: u32, d: Option<types::ObjectId>, e: &types::Outcome) -> net::requests::Step<Self::Stream> { loop {} } fn pull(self: &mut Self, b: sys::time::Instant, c: &mut Self::Stream, d: usize) -> net::requests::Pull { loop {} } fn news(self: &mut Self, b: bool) -> Option<Self::News> { loop {} } fn has_news(self: &Self, b: &Self::News, c: &mut Self::Stream) -> bool { loop {} } fn can_wait(self: &Self, b: &Self::Stream) -> bool { loop {} } fn holds(self: &Self, b: &Self::Stream) -> bool { loop {} } fn is_word_of_every_leader(self: &Self, b: &types::Status) -> bool { loop {} } } }
}

fn node_fuzz() {
    { fn f(a: &node::fuzz::DataDir, b: impl FnOnce(&mut node::NodeFile)) -> Result<(), StartError> { <node::fuzz::DataDir>::update(a, b) } }
}
