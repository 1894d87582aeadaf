//! What the release 8d9152fc added. Written by `scripts/record-api`; never edit it.

use super::*;

fn executor() {
    { struct Own(Box<dyn Debug + Send + Sync>, fn()); impl executor::Executor for Own { fn name(self: &Self) -> &str { loop {} } fn attach(self: &Self, b: &executor::NodeInfo, c: executor::Reporter) -> std::io::Result<()> { loop {} } fn start(self: &Self, b: executor::Launch) { loop {} } fn stop(self: &Self, b: types::ObjectId) { loop {} } fn remove(self: &Self, b: types::ObjectId) { loop {} } fn logs(self: &Self, b: types::ObjectId, c: types::workload::LogPosition, d: usize) -> std::io::Result<types::workload::LogPage> { loop {} } fn publish(self: &Self, b: &[types::workload::IngressPort]) { loop {} } fn networks(self: &Self, b: &[types::workload::network::Overlay]) { loop {} } fn peers(self: &Self, b: Option<&[String]>) { loop {} }  fn attachments(self: &Self) -> Vec<types::ObjectId> { loop {} } fn pull(self: &Self, b: &types::object::Task, c: &dyn Fn(String) -> bool) -> Result<(), String> { loop {} }  fn detach(self: &Self, b: executor::Detach) { loop {} } } }
}

fn net() {
    { fn f<C>(it: net::NetInbox<C>) -> impl RefUnwindSafe + Unpin + UnwindSafe { it } }
}

fn net_handler() {
    { struct Own<Completion>(Box<dyn Debug + Send>, fn(Completion)); impl<Completion: Send + 'static> net::handler::Handler for Own<Completion> { type Completion = Completion; fn hello(self: &mut Self) -> types::api::Hello { loop {} } fn greeted(self: &mut Self, b: &types::Caller, c: &types::api::Hello, d: bool) -> Result<(), types::Status> { loop {} } fn same_history(self: &Self, b: &types::api::Hello) -> Result<(), types::Status> { loop {} } fn dialled_by(self: &mut Self, b: types::NodeId) -> Result<(), types::Status> { loop {} }    fn successions(self: &Self) -> Option<std::sync::Arc<dyn Fn() -> Vec<String> + Send + Sync>> { loop {} } fn worker_connected(self: &mut Self, b: types::NodeId) { loop {} } fn turned_away(self: &mut Self, b: Option<types::NodeId>, c: &types::Status, d: &mut net::handler::Outbox) { loop {} } fn request(self: &mut Self, b: sys::time::Instant, c: net::handler::Incoming, d: &mut net::handler::Outbox) { loop {} }  fn cancelled(self: &mut Self, b: net::handler::StreamId, c: &mut net::handler::Outbox) { loop {} } fn credit(self: &mut Self, b: net::handler::StreamId, c: u32, d: &mut net::handler::Outbox) { loop {} } fn replied(self: &mut Self, b: sys::time::Instant, c: u64, d: net::handler::Reply, e: &mut net::handler::Outbox) { loop {} } fn origin(self: &Self, b: u64) -> Option<net::handler::StreamId> { loop {} } fn raft(self: &mut Self, b: types::NodeId, c: ::bytes::Bytes, d: &mut net::handler::Outbox) { loop {} } fn raft_dropped(self: &mut Self, b: types::NodeId) { loop {} } fn connected(self: &mut Self, b: types::NodeId, c: &mut net::handler::Outbox) { loop {} } fn reconnected(self: &mut Self, b: types::NodeId) { loop {} } fn disconnected(self: &mut Self, b: types::NodeId, c: bool, d: &mut net::handler::Outbox) { loop {} } fn measured(self: &mut Self, b: types::NodeId, c: u64, d: i64, e: codec::request::Ping) { loop {} } fn ping(self: &mut Self) -> codec::request::Ping { loop {} } fn completed(self: &mut Self, b: sys::time::Instant, c: Vec<Self::Completion>, d: &mut net::handler::Outbox) { loop {} } fn turn_ended(self: &mut Self, b: sys::time::Instant, c: &mut net::handler::Outbox) { loop {} } fn turn_written(self: &mut Self) { loop {} } fn next_deadline(self: &Self) -> Option<sys::time::Instant> { loop {} } fn http(self: &mut Self, b: &str) -> (u16, &'static str, String) { loop {} } fn standing(self: &Self, b: types::NodeId) -> types::Standing { loop {} } fn demotion(self: &Self, b: types::NodeId, c: net::handler::ManagerClaim) -> net::handler::Demotion { loop {} } fn admits_expired(self: &Self, b: types::NodeId) -> bool { loop {} } } }
}

fn sys_queue() {
    { fn f<T>(it: sys::queue::Receiver<T>) -> impl RefUnwindSafe + Unpin + UnwindSafe { it } }
}

fn types_workload() {
    { fn f(it: types::workload::IngressPort) { if let types::workload::IngressPort { service, protocol, published_port, proxy_protocol, backends, .. } = it { let _: types::ObjectId = service; let _: types::object::Protocol = protocol; let _: u16 = published_port; let _: Option<u8> = proxy_protocol; let _: Vec<types::workload::Backend> = backends; } } }
    { fn f(it: types::workload::IngressPort) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::Route) { let _: types::workload::IngressPort = it; } }
}
