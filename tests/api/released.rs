//! The documented interface of 0.8.0. `scripts/record-api --release` writes this file.

use super::*;

fn root() {
    { fn f(it: Builder) { match it { Builder { .. } => {} } } }
    { fn f(a: Builder, b: impl Into<String>) -> Builder { <Builder>::listen(a, b) } }
    { fn f(a: Builder, b: impl std::iter::IntoIterator<Item = impl AsRef<str>>, c: impl AsRef<[u8]>) -> Builder { <Builder>::founders(a, b, c) } }
    { fn f(a: Builder, b: impl Into<String>, c: impl AsRef<[u8]>) -> Builder { <Builder>::join(a, b, c) } }
    { fn f(a: Builder, b: impl Into<String>) -> Builder { <Builder>::name(a, b) } }
    { fn f(a: Builder, b: types::object::Profile) -> Builder { <Builder>::profile(a, b) } }
    { fn f(a: Builder) -> Builder { <Builder>::boot_alone(a) } }
    { fn f(a: Builder, b: &str, c: impl Fn(&TaskContext) -> Result<(), Box<dyn std::error::Error>> + Send + Sync + 'static) -> Builder { <Builder>::function(a, b, c) } }
    { fn f(a: Builder, b: impl executor::Executor + 'static) -> Builder { <Builder>::executor(a, b) } }
    { fn f(a: Builder) -> Result<Node, Error> { <Builder>::start(a) } }
    { fn f(it: Builder) -> impl Clone + Debug + Send + Sync + Unpin { it } }
    { fn f(it: Canceller) { match it { Canceller { .. } => {} } } }
    { fn f(a: &Canceller) { <Canceller>::cancel(a) } }
    { fn f(it: Canceller) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Config) { if let Config { data_dir, listen, advertise, join, token, peers, existing, socket, socket_group, http, profile, name, unlock_key } = it { let _: std::path::PathBuf = data_dir; let _: String = listen; let _: Option<String> = advertise; let _: Option<String> = join; let _: Option<types::object::Sensitive> = token; let _: Vec<String> = peers; let _: bool = existing; let _: Option<std::path::PathBuf> = socket; let _: Option<String> = socket_group; let _: Option<String> = http; let _: types::object::Profile = profile; let _: Option<String> = name; let _: Option<pki::UnlockKey> = unlock_key; } } }
    { fn f(a: impl Into<std::path::PathBuf>) -> Config { <Config>::local(a) } }
    { fn f(it: Config) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: ContainerKind) { match it { ContainerKind::Engine | ContainerKind::Builtin | _ => {} } } }
    { fn f(it: ContainerKind) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: End) { if let End::Failed(f0) = it { let _: String = f0; } } }
    { fn f(it: End) { match it { End::Stopped | End::Removed | End::Failed { .. } | _ => {} } } }
    { fn f(it: End) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::fmt::Display { it } }
    { fn f(it: Entry) { if let Entry { value, version, .. } = it { let _: Vec<u8> = value; let _: u64 = version; } } }
    { fn f(it: Entry) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Error) { if let Error::Start(f0) = it { let _: StartError = f0; } } }
    { fn f(it: Error) { if let Error::Unavailable(f0) = it { let _: String = f0; } } }
    { fn f(it: Error) { if let Error::OutcomeUnknown(f0) = it { let _: String = f0; } } }
    { fn f(it: Error) { if let Error::Invalid(f0) = it { let _: String = f0; } } }
    { fn f(it: Error) { if let Error::Full(f0) = it { let _: String = f0; } } }
    { fn f(it: Error) { if let Error::NotRunning(f0) = it { let _: String = f0; } } }
    { fn f(it: Error) { if let Error::Ended(f0) = it { let _: End = f0; } } }
    { fn f(it: Error) { match it { Error::Start { .. } | Error::Unavailable { .. } | Error::OutcomeUnknown { .. } | Error::Deposed | Error::Invalid { .. } | Error::Full { .. } | Error::NotRunning { .. } | Error::NotManager | Error::Ended { .. } | _ => {} } } }
    { fn f(it: Error) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: Event) { if let Event::All(f0) = it { let _: std::collections::BTreeMap<String, Entry> = f0; } } }
    { fn f(it: Event) { if let Event::Set(f0, f1) = it { let _: String = f0; let _: Entry = f1; } } }
    { fn f(it: Event) { if let Event::Removed(f0) = it { let _: String = f0; } } }
    { fn f(it: Event) { match it { Event::All { .. } | Event::Set { .. } | Event::Removed { .. } | Event::CutOff | _ => {} } } }
    { fn f(it: Event) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Lead) { match it { Lead { .. } => {} } } }
    { const fn f(a: &Lead) -> u64 { <Lead>::fence(a) } }
    { fn f(a: &Lead) -> bool { <Lead>::is_held(a) } }
    { fn f(a: &Lead, b: std::time::Duration) -> bool { <Lead>::sleep(a, b) } }
    { fn f(it: Lead) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Map) { match it { Map { .. } => {} } } }
    { fn f(a: &Map, b: &str) -> Result<Option<Entry>, Error> { <Map>::get(a, b) } }
    { fn f(a: &Map, b: &str) -> Result<Option<Entry>, Error> { <Map>::get_local(a, b) } }
    { fn f(a: &Map, b: &str) -> Result<std::collections::BTreeMap<String, Entry>, Error> { <Map>::list(a, b) } }
    { fn f(a: &Map, b: &str) -> Result<std::collections::BTreeMap<String, Entry>, Error> { <Map>::list_local(a, b) } }
    { fn f(a: &Map, b: &str, c: Option<&str>, d: usize) -> Result<std::collections::BTreeMap<String, Entry>, Error> { <Map>::list_after(a, b, c, d) } }
    { fn f(a: &Map, b: &str, c: impl AsRef<[u8]>) -> Result<u64, Error> { <Map>::put(a, b, c) } }
    { fn f(a: &Map, b: &str, c: Option<u64>, d: impl AsRef<[u8]>) -> Result<Option<u64>, Error> { <Map>::swap(a, b, c, d) } }
    { fn f<V>(a: &Map, b: &str, c: impl FnMut(Option<&[u8]>) -> V) -> Result<u64, Error> where V: AsRef<[u8]> { <Map>::update::<V>(a, b, c) } }
    { fn f(a: &Map, b: &str) -> Result<(), Error> { <Map>::remove(a, b) } }
    { fn f(a: &Map) -> Transaction { <Map>::transaction(a) } }
    { fn f(a: &Map) -> Result<Watch, Error> { <Map>::watch(a) } }
    { fn f(a: &Map, b: &Lead) -> Map { <Map>::fenced(a, b) } }
    { fn f(a: &Map, b: std::time::Duration) -> Map { <Map>::with_timeout(a, b) } }
    { fn f(it: Map) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: MapUsage) { if let MapUsage { used_bytes, limit_bytes, .. } = it { let _: u64 = used_bytes; let _: u64 = limit_bytes; } } }
    { fn f(it: MapUsage) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Node) { match it { Node { .. } => {} } } }
    { fn f(a: impl Into<std::path::PathBuf>) -> Builder { <Node>::builder(a) } }
    { fn f(a: &Node, b: std::time::Duration) -> Result<(), Error> { <Node>::wait_until_ready(a, b) } }
    { fn f(a: &Node, b: &str) -> Map { <Node>::map(a, b) } }
    { fn f(a: &Node) -> Result<Vec<Peer>, Error> { <Node>::members(a) } }
    { fn f(a: &Node, b: std::time::Duration) -> bool { <Node>::sleep(a, b) } }
    { fn f(a: &Node, b: impl FnMut(&Lead) -> Result<(), Box<dyn std::error::Error>>) -> End { <Node>::while_leading(a, b) } }
    { fn f(a: &Node) -> Option<Lead> { <Node>::lead(a) } }
    { fn f(a: &Node, b: types::object::ServiceSpec) -> Result<(), Error> { <Node>::ensure_service(a, b) } }
    { fn f(a: &Node) -> End { <Node>::wait_for_end(a) } }
    { fn f(a: Config) -> Result<Node, StartError> { <Node>::start(a) } }
    { fn f(a: Config, b: Options) -> Result<Node, StartError> { <Node>::start_with(a, b) } }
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
    { fn f(a: &Node) -> Result<MapUsage, Error> { <Node>::map_usage(a) } }
    { fn f(it: Node) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Options) { if let Options { executors, generic_resources, publish_ips, .. } = it { let _: Vec<std::sync::Arc<dyn executor::Executor>> = executors; let _: Vec<types::object::GenericResource> = generic_resources; let _: Vec<std::net::IpAddr> = publish_ips; } } }
    { fn f(a: Options, b: impl executor::Executor + 'static) -> Options { <Options>::with_executor(a, b) } }
    { fn f(it: Options) -> impl Clone + Debug + Default + Send + Sync + Unpin { it } }
    { fn f(it: Peer) { if let Peer { name, is_leader, is_reachable, .. } = it { let _: String = name; let _: bool = is_leader; let _: bool = is_reachable; } } }
    { fn f(it: Peer) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Server) { match it { Server { .. } => {} } } }
    { fn f(a: Config, b: ServerOptions) -> Result<Server, StartError> { <Server>::start(a, b) } }
    { fn f<'s>(a: &'s Server) -> &'s Node { <Server>::node(a) } }
    { fn f<'s>(a: &'s Server) -> &'s std::path::Path { <Server>::docker_socket(a) } }
    { fn f(a: Server, b: std::time::Duration) { <Server>::stop(a, b) } }
    { fn f(it: Server) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: ServerOptions) { if let ServerOptions { runs_processes, has_external_shim, docker_socket, engine_socket, node, .. } = it { let _: bool = runs_processes; let _: bool = has_external_shim; let _: Option<std::path::PathBuf> = docker_socket; let _: Option<std::path::PathBuf> = engine_socket; let _: Options = node; } } }
    { fn f(a: impl Into<std::path::PathBuf>, b: Option<ContainerKind>) -> ServerOptions { <ServerOptions>::new(a, b) } }
    { fn f(it: ServerOptions) -> impl Clone + Debug + Send + Sync + Unpin { it } }
    { fn f(it: StartError) { if let StartError { failure, what, why, hint } = it { let _: node::StartFailure = failure; let _: String = what; let _: String = why; let _: String = hint; } } }
    { fn f(it: StartError) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
    { fn f(it: TaskContext) { match it { TaskContext { .. } => {} } } }
    { fn f<'s>(a: &'s TaskContext) -> &'s [u8] { <TaskContext>::payload(a) } }
    { const fn f(a: &TaskContext) -> u64 { <TaskContext>::slot(a) } }
    { fn f(a: &TaskContext, b: std::time::Duration) -> bool { <TaskContext>::sleep(a, b) } }
    { fn f(a: &TaskContext, b: &str) -> Map { <TaskContext>::map(a, b) } }
    { fn f(it: TaskContext) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Transaction) { match it { Transaction { .. } => {} } } }
    { fn f(a: Transaction, b: &str, c: Option<u64>) -> Transaction { <Transaction>::require(a, b, c) } }
    { fn f(a: Transaction, b: &str, c: impl AsRef<[u8]>) -> Transaction { <Transaction>::put(a, b, c) } }
    { fn f(a: Transaction, b: &str) -> Transaction { <Transaction>::remove(a, b) } }
    { fn f(a: Transaction) -> Result<Option<u64>, Error> { <Transaction>::commit(a) } }
    { fn f(it: Transaction) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: Watch) { match it { Watch { .. } => {} } } }
    { fn f(a: &Watch) -> Canceller { <Watch>::canceller(a) } }
    { fn f(it: Watch) -> impl Debug + Iterator<Item = Event> + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { use skep::cli; }
    { use skep::client; }
    { use skep::docker; }
    { use skep::executor; }
    { use skep::node; }
    { use skep::pki; }
    { fn f() -> std::path::PathBuf { run_helper_if_asked() } }
    { use skep::shim; }
    { use skep::sys; }
    { use skep::testing; }
    { use skep::types; }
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
    { fn f(it: cli::Options) { let _: Config = it; } }
    { fn f(it: cli::Stopped) { if let cli::Stopped { reason, hint, exit } = it { let _: String = reason; let _: String = hint; let _: cli::Exit = exit; } } }
    { fn f(it: cli::Stopped) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f() -> std::process::ExitCode { cli::main() } }
}

fn client() {
    { fn f(it: client::Backup) { match it { client::Backup { .. } => {} } } }
    { const fn f<'s>(a: &'s client::Backup) -> &'s types::api::BackupInfo { <client::Backup>::info(a) } }
    { fn f(a: &mut client::Backup) -> Result<Option<Vec<u8>>, client::ClientError> { <client::Backup>::next_part(a) } }
    { fn f(it: client::Backup) -> impl Debug + Send + Unpin { it } }
    { fn f(it: client::Client) { match it { client::Client { .. } => {} } } }
    { fn f(a: &client::Client, b: types::workload::TaskFilter, c: client::LogOptions, d: std::time::Duration) -> Result<client::Logs, client::ClientError> { <client::Client>::logs(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: types::object::NetworkSpec, c: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::create_network(a, b, c) } }
    { fn f(a: &mut client::Client, b: &str, c: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::remove_network(a, b, c) } }
    { fn f(a: &mut client::Client, b: &str, c: bool, d: std::time::Duration) -> Result<types::object::Network, client::ClientError> { <client::Client>::network(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &types::api::Filter, c: bool, d: std::time::Duration) -> Result<Vec<types::object::Network>, client::ClientError> { <client::Client>::networks(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &str, c: &str, d: Vec<String>, e: Option<std::net::Ipv4Addr>, f: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::attach_container(a, b, c, d, e, f) } }
    { fn f(a: &mut client::Client, b: &str, c: &str, d: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::detach_container(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: types::api::QueryKind, c: bool, d: std::time::Duration) -> Result<types::api::Answer, client::ClientError> { <client::Client>::query(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: types::Kind, c: &types::api::Filter, d: bool, e: std::time::Duration) -> Result<Vec<types::Object>, client::ClientError> { <client::Client>::list(a, b, c, d, e) } }
    { fn f(a: &mut client::Client, b: types::Kind, c: &str, d: bool, e: std::time::Duration) -> Result<Option<types::Object>, client::ClientError> { <client::Client>::get_by_name(a, b, c, d, e) } }
    { fn f<T>(a: &mut client::Client, b: types::Kind, c: &types::api::Filter, d: bool, e: std::time::Duration, f: impl FnMut(types::Object) -> T) -> Result<Vec<T>, client::ClientError> { <client::Client>::list_as::<T>(a, b, c, d, e, f) } }
    { fn f(a: &mut client::Client, b: types::object::ServiceSpec, c: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::create_service(a, b, c) } }
    { fn f(a: &mut client::Client, b: &str, c: types::object::ServiceSpec, d: Option<types::Revision>, e: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::update_service(a, b, c, d, e) } }
    { fn f(a: &mut client::Client, b: &str, c: u64, d: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::scale_service(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &str, c: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::rollback_service(a, b, c) } }
    { fn f(a: &mut client::Client, b: &str, c: &[types::workload::TaskMove], d: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::rebalance_service(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &str, c: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::remove_service(a, b, c) } }
    { fn f(a: &mut client::Client, b: &str, c: bool, d: std::time::Duration) -> Result<types::workload::ServiceSummary, client::ClientError> { <client::Client>::service(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &types::api::Filter, c: bool, d: std::time::Duration) -> Result<Vec<types::workload::ServiceSummary>, client::ClientError> { <client::Client>::services(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &str, c: bool, d: std::time::Duration) -> Result<types::workload::TaskSummary, client::ClientError> { <client::Client>::task(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &types::workload::TaskFilter, c: bool, d: std::time::Duration) -> Result<Vec<types::workload::TaskSummary>, client::ClientError> { <client::Client>::tasks(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &str, c: bool, d: std::time::Duration) -> Result<types::workload::Explanation, client::ClientError> { <client::Client>::explain_service(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &str, c: bool, d: std::time::Duration) -> Result<types::workload::Explanation, client::ClientError> { <client::Client>::explain_task(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &str, c: bool, d: std::time::Duration) -> Result<Vec<types::workload::TaskMove>, client::ClientError> { <client::Client>::plan_rebalance(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &str, c: std::time::Duration) -> Result<types::workload::ServiceSummary, client::ClientError> { <client::Client>::wait_for_service(a, b, c) } }
    { fn f(a: &mut client::Client, b: types::object::ServiceSpec, c: std::time::Duration) -> Result<types::workload::ServiceSummary, client::ClientError> { <client::Client>::ensure_service(a, b, c) } }
    { fn f(a: &mut client::Client) -> client::WriteId { <client::Client>::write_id(a) } }
    { fn f(a: &mut client::Client, b: types::api::Write, c: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::write(a, b, c) } }
    { fn f(a: &mut client::Client, b: client::WriteId, c: types::api::Write, d: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::write_as(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: client::WriteId, c: types::api::Write, d: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::write_again(a, b, c, d) } }
    { fn f(a: &std::path::Path, b: std::time::Duration) -> Result<client::Client, client::ClientError> { <client::Client>::local(a, b) } }
    { fn f(a: client::TlsTarget, b: std::time::Duration) -> Result<client::Client, client::ClientError> { <client::Client>::tls(a, b) } }
    { const fn f<'s>(a: &'s client::Client) -> &'s types::api::Hello { <client::Client>::hello(a) } }
    { fn f<B>(a: &mut client::Client, b: types::api::Call, c: &B, d: std::time::Duration) -> Result<types::api::Answer, client::ClientError> where B: Serialize { <client::Client>::call::<B>(a, b, c, d) } }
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
    { fn f(it: client::Connection) { match it { client::Connection { .. } => {} } } }
    { fn f<'s>(a: &'s client::Connection) -> &'s str { <client::Connection>::peer(a) } }
    { fn f() { |a: &mut client::Connection, b: &[u8], c: _| { let _: Result<u32, client::ClientError> = <client::Connection>::open(a, b, c); }; } }
    { fn f() { |a: &mut client::Connection, b: _, c: u32, d: &[u8], e: _| { let _: Result<(), client::ClientError> = <client::Connection>::send(a, b, c, d, e); }; } }
    { fn f() { |a: &mut client::Connection, b: _| { let _: Result<(_, Vec<u8>), client::ClientError> = <client::Connection>::receive(a, b); }; } }
    { fn f(it: client::Connection) -> impl Debug + Send + Unpin { it } }
    { const _: std::time::Duration = client::GRACE; }
    { fn f(it: client::LogEvent) { if let client::LogEvent::Line { task, name, node_name, line } = it { let _: types::ObjectId = task; let _: String = name; let _: String = node_name; let _: types::workload::LogLine = line; } } }
    { fn f(it: client::LogEvent) { if let client::LogEvent::NodeUnavailable { node_name, reason } = it { let _: String = node_name; let _: String = reason; } } }
    { fn f(it: client::LogEvent) { match it { client::LogEvent::Line { .. } | client::LogEvent::NodeUnavailable { .. } | client::LogEvent::CaughtUp | _ => {} } } }
    { fn f(it: client::LogEvent) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: client::LogOptions) { if let client::LogOptions { follow, tail, since_ns, stale, .. } = it { let _: bool = follow; let _: Option<u64> = tail; let _: u64 = since_ns; let _: bool = stale; } } }
    { fn f(it: client::LogOptions) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: client::Logs) { match it { client::Logs { .. } => {} } } }
    { fn f(it: client::Logs) -> impl Debug + Iterator<Item = Result<client::LogEvent, client::ClientError>> + Send + Unpin { it } }
    { fn f(it: client::Session) { match it { client::Session { .. } => {} } } }
    { fn f(a: client::Client, b: &types::api::SessionRequest, c: std::time::Duration) -> Result<client::Session, client::ClientError> { <client::Session>::begin(a, b, c) } }
    { const fn f<'s>(a: &'s client::Session) -> &'s types::api::Hello { <client::Session>::hello(a) } }
    { const fn f(a: &client::Session) -> Option<i64> { <client::Session>::clock_offset_ms(a) } }
    { fn f() { |a: &mut client::Session, b: _| { let _: Result<Option<types::api::SessionItem>, client::ClientError> = <client::Session>::next_until(a, b); }; } }
    { fn f(it: client::Session) -> impl Debug + Send + Unpin { it } }
    { fn f(it: client::TlsTarget) { if let client::TlsTarget { addr, server_name, config, expected, hello } = it { let _: String = addr; let _: rustls::pki_types::ServerName<'static> = server_name; let _: std::sync::Arc<rustls::ClientConfig> = config; let _: Option<types::NodeId> = expected; let _: Option<types::api::Hello> = hello; } } }
    { fn f(it: client::TlsTarget) -> impl Clone + Debug + Send + Sync + Unpin { it } }
    { fn f(it: client::Watch) { match it { client::Watch { .. } => {} } } }
    { const fn f(a: &client::Watch) -> Option<(types::Lineage, types::Revision)> { <client::Watch>::position(a) } }
    { fn f() { |a: &mut client::Watch, b: _| { let _: Result<Option<types::api::WatchItem>, client::ClientError> = <client::Watch>::next_until(a, b); }; } }
    { fn f(it: client::Watch) -> impl Debug + Iterator<Item = Result<types::api::WatchItem, client::ClientError>> + Send + Unpin { it } }
    { fn f(it: client::WriteId) { if let client::WriteId { change, after } = it { let _: types::ChangeId = change; let _: types::Revision = after; } } }
    { fn f(it: client::WriteId) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: client::Written) { if let client::Written { id, revision } = it { let _: types::ObjectId = id; let _: types::Revision = revision; } } }
    { fn f(it: client::Written) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &std::path::Path, b: std::time::Duration) -> std::io::Result<std::os::unix::net::UnixStream> { client::connect_unix(a, b) } }
    { fn f() { |a: &str, b: Vec<u8>, c: _| { let _: types::api::NewRoot = client::given_root(a, b, c); }; } }
    { fn f() { |a: u64, b: _| { let _: Result<types::api::NewRoot, _> = client::own_root(a, b); }; } }
}

fn docker() {
    { fn f(it: docker::DockerExecutor) { match it { docker::DockerExecutor { .. } => {} } } }
    { fn f(a: &shim::ProcessExecutor) -> docker::DockerExecutor { <docker::DockerExecutor>::beside(a) } }
    { fn f(a: shim::ProcessExecutor) -> docker::DockerExecutor { <docker::DockerExecutor>::alone(a) } }
    { fn f(a: docker::DockerExecutor, b: impl Into<std::path::PathBuf>) -> docker::DockerExecutor { <docker::DockerExecutor>::with_engine_socket(a, b) } }
    { fn f(it: docker::DockerExecutor) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + executor::Executor { it } }
}

fn executor() {
    { fn f(it: executor::Detach) { match it { executor::Detach::KeepTasks | executor::Detach::RemoveTasks | _ => {} } } }
    { fn f(it: executor::Detach) -> impl Clone + Copy + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { struct Own(Box<dyn Debug + Send + Sync>, fn()); impl executor::Executor for Own { fn name(self: &Self) -> &str { loop {} } fn attach(self: &Self, b: &executor::NodeInfo, c: executor::Reporter) -> std::io::Result<()> { loop {} } fn start(self: &Self, b: executor::Launch) { loop {} } fn stop(self: &Self, b: types::ObjectId) { loop {} } fn remove(self: &Self, b: types::ObjectId) { loop {} } fn detach(self: &Self, b: executor::Detach) { loop {} } } }
    { struct Own(Box<dyn Debug + Send + Sync>, fn()); impl executor::Executor for Own { fn name(self: &Self) -> &str { loop {} } fn attach(self: &Self, b: &executor::NodeInfo, c: executor::Reporter) -> std::io::Result<()> { loop {} } fn start(self: &Self, b: executor::Launch) { loop {} } fn stop(self: &Self, b: types::ObjectId) { loop {} } fn remove(self: &Self, b: types::ObjectId) { loop {} } fn logs(self: &Self, b: types::ObjectId, c: types::workload::LogPosition, d: usize) -> std::io::Result<types::workload::LogPage> { loop {} } fn publish(self: &Self, b: &[types::workload::IngressPort]) { loop {} } fn networks(self: &Self, b: &[types::workload::network::Overlay]) { loop {} } fn peers(self: &Self, b: Option<&[String]>) { loop {} } fn attachments(self: &Self) -> Vec<types::ObjectId> { loop {} } fn detach(self: &Self, b: executor::Detach) { loop {} } } }
    { fn f(it: impl executor::Executor) -> impl Sized + Send + Sync { it } }
    { fn f(it: &dyn executor::Executor) {} }
    { fn f(it: docker::DockerExecutor) -> impl executor::Executor { it } }
    { fn f(it: shim::ProcessExecutor) -> impl executor::Executor { it } }
    { fn f(it: executor::Launch) { if let executor::Launch { task, secrets, configs, .. } = it { let _: types::object::Task = task; let _: Vec<executor::TaskFile> = secrets; let _: Vec<executor::TaskFile> = configs; } } }
    { fn f(it: executor::Launch) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: executor::NodeInfo) { if let executor::NodeInfo { id, hostname, data_dir, listen_ip, .. } = it { let _: types::NodeId = id; let _: String = hostname; let _: std::path::PathBuf = data_dir; let _: std::net::IpAddr = listen_ip; } } }
    { fn f(it: executor::NodeInfo) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: executor::Reporter) { match it { executor::Reporter { .. } => {} } } }
    { fn f(a: &executor::Reporter, b: impl std::iter::IntoIterator<Item = (types::ObjectId, types::object::TaskStatus)>) { <executor::Reporter>::recovered(a, b) } }
    { fn f(a: &executor::Reporter, b: impl Into<String>) { <executor::Reporter>::unavailable(a, b) } }
    { fn f(a: &executor::Reporter, b: types::ObjectId, c: types::object::TaskStatus) { <executor::Reporter>::status(a, b, c) } }
    { fn f(a: &executor::Reporter, b: std::collections::BTreeMap<String, String>) { <executor::Reporter>::port_errors(a, b) } }
    { fn f(it: executor::Reporter) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: executor::TaskFile) { if let executor::TaskFile { target, data, .. } = it { let _: types::object::FileTarget = target; let _: std::sync::Arc<types::object::Sensitive> = data; } } }
    { fn f(it: executor::TaskFile) -> impl Clone + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn node() {
    { fn f(it: node::Config) { let _: Config = it; } }
    { fn f(it: node::Node) { let _: Node = it; } }
    { fn f(it: node::NodeFile) { if let node::NodeFile { format, min_reader, phase, node_id, cluster_id, raft_id, advertise, lineage, parent_lineage, boot, profile, request, join, repaired, fenced, replaced_log, replaced_certificate, left } = it { let _: u32 = format; let _: u32 = min_reader; let _: node::Phase = phase; let _: Option<types::NodeId> = node_id; let _: Option<types::ClusterId> = cluster_id; let _: Option<types::RaftId> = raft_id; let _: Option<String> = advertise; let _: Option<types::Lineage> = lineage; let _: Option<types::Lineage> = parent_lineage; let _: u64 = boot; let _: types::object::Profile = profile; let _: Option<(types::ChangeId, types::Revision)> = request; let _: Option<String> = join; let _: Option<String> = repaired; let _: Option<String> = fenced; let _: Option<String> = replaced_log; let _: Option<_> = replaced_certificate; let _: bool = left; } } }
    { fn f(a: node::Phase, b: types::object::Profile) -> node::NodeFile { <node::NodeFile>::new(a, b) } }
    { fn f(it: node::NodeFile) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::Options) { let _: Options = it; } }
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
    { fn f(it: node::Stopped) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(a: &std::path::Path) -> Option<String> { node::first_advertised(a) } }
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

fn node_greeting() {
    { fn f<'a>(it: node::greeting::Greeting<'a>) { if let node::greeting::Greeting { hello, is_heard } = it { let _: &'a types::api::Hello = hello; let _: bool = is_heard; } } }
    { fn f<'a>(it: node::greeting::Greeting<'a>) -> impl Clone + Copy + Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::greeting::Greetings) { match it { node::greeting::Greetings { .. } => {} } } }
    { fn f(a: &std::path::Path) -> Result<node::greeting::Greetings, StartError> { <node::greeting::Greetings>::load(a) } }
    { fn f() { |a: &mut node::greeting::Greetings, b: _, c: &types::Caller, d: node::greeting::Greeting<'_>, e: _, f: types::Lineage| { let _: node::greeting::Verdict = <node::greeting::Greetings>::judge(a, b, c, d, e, f); }; } }
    { fn f(a: &types::Status) -> Option<node::Stopped> { <node::greeting::Greetings>::meaning(a) } }
    { fn f(it: node::greeting::Greetings) -> impl Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::greeting::Verdict) { if let node::greeting::Verdict::WelcomeNew(f0) = it { let _: Vec<u8> = f0; } } }
    { fn f(it: node::greeting::Verdict) { if let node::greeting::Verdict::Refused(f0) = it { let _: types::Status = f0; } } }
    { fn f(it: node::greeting::Verdict) { match it { node::greeting::Verdict::Welcome | node::greeting::Verdict::WelcomeNew { .. } | node::greeting::Verdict::Refused { .. } => {} } } }
    { fn f(it: node::greeting::Verdict) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f() { |a: _, b: types::NodeId, c: _| { let _: _ = node::greeting::demotion(a, b, c); }; } }
    { fn f() { |a: _, b: types::NodeId| { let _: bool = node::greeting::is_demoted(a, b); }; } }
    { fn f(a: &types::api::Hello, b: types::Lineage, c: types::Revision) -> Result<(), types::Status> { node::greeting::same_history(a, b, c) } }
    { fn f() { |a: _, b: types::NodeId| { let _: types::Status = node::greeting::taken_out(a, b); }; } }
}

fn node_rebuild() {
    { const _: &str = node::rebuild::NEXT_LOG; }
    { fn f(it: node::rebuild::ReplaceError) { if let node::rebuild::ReplaceError::Undecided(f0) = it { let _: std::io::Error = f0; } } }
    { fn f(it: node::rebuild::ReplaceError) { if let node::rebuild::ReplaceError::Decided(f0) = it { let _: std::io::Error = f0; } } }
    { fn f(it: node::rebuild::ReplaceError) { match it { node::rebuild::ReplaceError::Undecided { .. } | node::rebuild::ReplaceError::Decided { .. } => {} } } }
    { fn f(it: node::rebuild::ReplaceError) -> impl Debug + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f(it: node::rebuild::Successor) { if let node::rebuild::Successor { node_id, addr, node, lock, voted, known } = it { let _: types::NodeId = node_id; let _: String = addr; let _: Option<types::object::Node> = node; let _: Option<Option<types::object::Sensitive>> = lock; let _: types::Term = voted; let _: types::Revision = known; } } }
    { fn f(it: node::rebuild::Successor) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: node::rebuild::WriteError) { if let node::rebuild::WriteError::Io(f0) = it { let _: std::io::Error = f0; } } }
    { fn f(it: node::rebuild::WriteError) { if let node::rebuild::WriteError::Log(f0) = it { let _: _ = f0; } } }
    { fn f(it: node::rebuild::WriteError) { match it { node::rebuild::WriteError::Io { .. } | node::rebuild::WriteError::Log { .. } => {} } } }
    { fn f(it: node::rebuild::WriteError) -> impl Debug + From<std::io::Error> + Send + Sync + Unpin + std::error::Error + std::fmt::Display { it } }
    { fn f() { |a: _, b: &std::path::Path, c: &node::NodeFile| { let _: std::io::Result<Option<node::NodeFile>> = node::rebuild::finish(a, b, c); }; } }
    { fn f() { |a: _, b: _, c: _| { let _: Result<(_, types::Revision), _> = node::rebuild::read_all(a, b, c); }; } }
    { fn f() { |a: _, b: &std::path::Path, c: &node::NodeFile, d: &str| { let _: Result<(), node::rebuild::ReplaceError> = node::rebuild::replace_log(a, b, c, d); }; } }
    { fn f() { |a: _, b: types::Lineage, c: node::rebuild::Successor, d: u64, e: _| { let _: (_, types::RaftId) = node::rebuild::succeed(a, b, c, d, e); }; } }
    { fn f() { |a: _, b: &std::path::Path, c: _, d: _, e: u64, f: _| { let _: Result<(), node::rebuild::WriteError> = node::rebuild::write_log(a, b, c, d, e, f); }; } }
    { fn f() { |a: _, b: &std::path::Path, c: _, d: _, e: u64, f: _| { let _: Result<(), node::rebuild::WriteError> = node::rebuild::write_next(a, b, c, d, e, f); }; } }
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
    { fn f<'s>() { |a: &'s node::repair::Repair| { let _: &'s _ = <node::repair::Repair>::what(a); }; } }
    { fn f(a: node::repair::Repair) -> Result<(), StartError> { <node::repair::Repair>::carry_out(a) } }
    { fn f(it: node::repair::Repair) -> impl Debug + Send + Sync + Unpin { it } }
    { fn f() { |a: &std::path::Path, b: Option<&pki::UnlockKey>| { let _: Result<Option<_>, StartError> = node::repair::data_keys(a, b); }; } }
}

fn node_restore() {
    { const _: &str = node::restore::PLACEHOLDER_ADDR; }
    { fn f(it: node::restore::Restored) { if let node::restore::Restored { node_id, raft_id, cluster_id, lineage, revision, addr } = it { let _: types::NodeId = node_id; let _: types::RaftId = raft_id; let _: types::ClusterId = cluster_id; let _: types::Lineage = lineage; let _: types::Revision = revision; let _: String = addr; } } }
    { fn f(it: node::restore::Restored) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f() { |a: &std::path::Path, b: _| { let _: Result<(), StartError> = node::restore::check(a, b); }; } }
    { fn f() { |a: &std::path::Path, b: _, c: Option<String>, d: &str| { let _: Result<node::restore::Restored, StartError> = node::restore::restore(a, b, c, d); }; } }
}

fn pki() {
    { fn f(it: pki::UnlockKey) { match it { pki::UnlockKey { .. } => {} } } }
    { fn f() { |a: _| { let _: pki::UnlockKey = <pki::UnlockKey>::generate(a); }; } }
    { fn f(a: &[u8]) -> Option<pki::UnlockKey> { <pki::UnlockKey>::from_bytes(a) } }
    { const fn f<'s>(a: &'s pki::UnlockKey) -> &'s [u8; 32] { <pki::UnlockKey>::expose(a) } }
    { fn f(a: &pki::UnlockKey) -> zeroize::Zeroizing<String> { <pki::UnlockKey>::to_text(a) } }
    { fn f(a: &pki::UnlockKey) -> u64 { <pki::UnlockKey>::id(a) } }
    { fn f(it: pki::UnlockKey) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + std::str::FromStr + zeroize::Zeroize { it } }
}

fn shim() {
    { fn f(it: shim::ProcessExecutor) { match it { shim::ProcessExecutor { .. } => {} } } }
    { fn f(a: impl Into<std::path::PathBuf>) -> shim::ProcessExecutor { <shim::ProcessExecutor>::new(a) } }
    { fn f() -> shim::ProcessExecutor { <shim::ProcessExecutor>::external() } }
    { const fn f(a: shim::ProcessExecutor, b: std::ops::RangeInclusive<u16>) -> shim::ProcessExecutor { <shim::ProcessExecutor>::with_task_ports(a, b) } }
    { fn f(it: shim::ProcessExecutor) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + executor::Executor { it } }
}

fn sys() {
    { use skep::sys::metrics; }
    { use skep::sys::time; }
}

fn sys_metrics() {
    { fn f(it: sys::metrics::Metrics) { match it { sys::metrics::Metrics { .. } => {} } } }
    { fn f() { |a: &sys::metrics::Metrics, b: &str| { let _: _ = <sys::metrics::Metrics>::counter(a, b); }; } }
    { fn f() { |a: &sys::metrics::Metrics, b: &str| { let _: _ = <sys::metrics::Metrics>::gauge(a, b); }; } }
    { fn f() { |a: &sys::metrics::Metrics, b: &str| { let _: _ = <sys::metrics::Metrics>::queue(a, b); }; } }
    { fn f(a: &sys::metrics::Metrics) -> Vec<(String, u64, u64)> { <sys::metrics::Metrics>::queues(a) } }
    { fn f() { |a: &sys::metrics::Metrics, b: &str| { let _: _ = <sys::metrics::Metrics>::histogram(a, b); }; } }
    { fn f(a: &sys::metrics::Metrics, b: &str) { <sys::metrics::Metrics>::remove(a, b) } }
    { fn f(a: &sys::metrics::Metrics) -> String { <sys::metrics::Metrics>::render(a) } }
    { fn f(it: sys::metrics::Metrics) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
}

fn sys_time() {
    { fn f() -> u64 { sys::time::wall_ms() } }
}

fn testing() {
    { fn f(it: testing::Swarm) { match it { testing::Swarm { .. } => {} } } }
    { fn f(a: usize, b: impl FnMut(Builder) -> Builder) -> Result<testing::Swarm, Error> { <testing::Swarm>::start(a, b) } }
    { fn f(a: &mut testing::Swarm, b: usize) { <testing::Swarm>::stop(a, b) } }
    { fn f(a: &testing::Swarm) -> Result<usize, Error> { <testing::Swarm>::leader(a) } }
    { fn f(a: &mut testing::Swarm, b: usize) { <testing::Swarm>::crash(a, b) } }
    { fn f(a: &mut testing::Swarm, b: usize) { <testing::Swarm>::cut(a, b) } }
    { fn f(a: &mut testing::Swarm) { <testing::Swarm>::heal(a) } }
    { fn f(a: &mut testing::Swarm, b: usize) -> Result<(), Error> { <testing::Swarm>::restart(a, b) } }
    { fn f(a: &mut testing::Swarm) -> Result<(), Error> { <testing::Swarm>::restart_all(a) } }
    { fn f(it: testing::Swarm) -> impl Debug + Send + Sync + Unpin + std::ops::Index<usize, Output = Node> { it } }
}

fn types() {
    { fn f(it: types::Caller) { if let types::Caller::Node { node_id, role, cluster_id, expired } = it { let _: types::NodeId = node_id; let _: types::Role = role; let _: types::ClusterId = cluster_id; let _: bool = expired; } } }
    { fn f(it: types::Caller) { match it { types::Caller::Local | types::Caller::Anonymous | types::Caller::Node { .. } => {} } } }
    { const fn f(a: &types::Caller) -> Option<types::NodeId> { <types::Caller>::node_id(a) } }
    { fn f(a: types::Caller, b: types::Standing) -> types::Caller { <types::Caller>::acting(a, b) } }
    { const fn f(a: &types::Caller) -> bool { <types::Caller>::is_manager(a) } }
    { fn f(it: types::Caller) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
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
    { fn f(it: types::Status) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe + std::error::Error + std::fmt::Display { it } }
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
    { use skep::types::workload; }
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
    { fn f(a: &types::object::ContainerSpec) -> bool { <types::object::ContainerSpec>::is_host(a) } }
    { fn f(a: &types::object::ContainerSpec) -> bool { <types::object::ContainerSpec>::has_health_check(a) } }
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
    { fn f<'s>(a: &'s types::object::Network) -> &'s str { <types::object::Network>::name(a) } }
    { fn f(a: &types::object::Network) -> bool { <types::object::Network>::is_host(a) } }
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
    { const fn f(a: types::object::ServiceMode) -> bool { <types::object::ServiceMode>::is_job(a) } }
    { const fn f(a: types::object::ServiceMode) -> bool { <types::object::ServiceMode>::is_global(a) } }
    { const fn f(a: types::object::ServiceMode) -> &'static str { <types::object::ServiceMode>::name(a) } }
    { fn f(it: types::object::ServiceMode) -> impl Clone + Copy + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::ServiceSpec) { if let types::object::ServiceSpec { annotations, task, mode, update, rollback, networks, endpoint } = it { let _: types::object::Annotations = annotations; let _: types::object::TaskSpec = task; let _: types::object::ServiceMode = mode; let _: Option<types::object::UpdateConfig> = update; let _: Option<types::object::UpdateConfig> = rollback; let _: Vec<types::object::NetworkAttachmentConfig> = networks; let _: Option<types::object::EndpointSpec> = endpoint; } } }
    { fn f(a: &str, b: &str, c: impl Into<Vec<u8>>) -> types::object::ServiceSpec { <types::object::ServiceSpec>::function(a, b, c) } }
    { fn f(it: types::object::ServiceSpec) -> impl Clone + Debug + Default + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Standing) { match it { types::object::Standing::NotAsked | types::object::Standing::Asked | types::object::Standing::Signing | types::object::Standing::Issued | types::object::Standing::Failed | types::object::Standing::Converged => {} } } }
    { const _: () = assert!(types::object::Standing::NotAsked as i64 == 0 && types::object::Standing::Asked as i64 == 1 && types::object::Standing::Signing as i64 == 2 && types::object::Standing::Issued as i64 == 3 && types::object::Standing::Failed as i64 == 4 && types::object::Standing::Converged as i64 == 5); }
    { fn f(it: types::object::Standing) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + Ord + PartialEq + PartialOrd + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::Task) { if let types::object::Task { id, meta, spec, spec_version, service_id, slot, node_id, annotations, service_annotations, status, desired_state, networks, endpoint, log_driver, assigned_generic_resources, job_iteration, volumes } = it { let _: types::ObjectId = id; let _: types::object::Meta = meta; let _: types::object::TaskSpec = spec; let _: Option<types::Revision> = spec_version; let _: Option<types::ObjectId> = service_id; let _: u64 = slot; let _: Option<types::NodeId> = node_id; let _: types::object::Annotations = annotations; let _: types::object::Annotations = service_annotations; let _: types::object::TaskStatus = status; let _: types::object::TaskState = desired_state; let _: Vec<types::object::NetworkAttachment> = networks; let _: Option<Box<types::object::Endpoint>> = endpoint; let _: Option<types::object::Driver> = log_driver; let _: Vec<types::object::GenericResource> = assigned_generic_resources; let _: Option<u64> = job_iteration; let _: Vec<types::object::VolumeAttachment> = volumes; } } }
    { fn f(a: &types::object::Task) -> bool { <types::object::Task>::is_global(a) } }
    { fn f(a: &types::object::Task) -> String { <types::object::Task>::slot_name(a) } }
    { fn f(a: &types::object::Task) -> String { <types::object::Task>::full_name(a) } }
    { fn f(a: &types::object::Task) -> bool { <types::object::Task>::is_wanted(a) } }
    { fn f(a: &types::object::Task) -> bool { <types::object::Task>::is_serving(a) } }
    { fn f(it: types::object::Task) -> impl Clone + Debug + Default + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::Object) -> impl From<types::object::Task> { it } }
    { fn f(it: types::object::TaskSpec) { if let types::object::TaskSpec { runtime, resources, restart, placement, log_driver, networks, force_update, resource_references } = it { let _: types::object::Runtime = runtime; let _: Option<types::object::ResourceRequirements> = resources; let _: Option<types::object::RestartPolicy> = restart; let _: Option<types::object::Placement> = placement; let _: Option<types::object::Driver> = log_driver; let _: Vec<types::object::NetworkAttachmentConfig> = networks; let _: u64 = force_update; let _: Vec<types::object::ResourceReference> = resource_references; } } }
    { fn f<'s>(a: &'s types::object::TaskSpec) -> &'s str { <types::object::TaskSpec>::executor(a) } }
    { fn f<'s>(a: &'s types::object::TaskSpec) -> Option<&'s types::object::ContainerSpec> { <types::object::TaskSpec>::container(a) } }
    { fn f(it: types::object::TaskSpec) -> impl Clone + Debug + Default + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::object::TaskState) { match it { types::object::TaskState::New | types::object::TaskState::Pending | types::object::TaskState::Assigned | types::object::TaskState::Accepted | types::object::TaskState::Preparing | types::object::TaskState::Ready | types::object::TaskState::Starting | types::object::TaskState::Running | types::object::TaskState::Complete | types::object::TaskState::Shutdown | types::object::TaskState::Failed | types::object::TaskState::Rejected | types::object::TaskState::Remove | types::object::TaskState::Orphaned => {} } } }
    { const _: () = assert!(types::object::TaskState::New as i64 == 0 && types::object::TaskState::Pending as i64 == 64 && types::object::TaskState::Assigned as i64 == 192 && types::object::TaskState::Accepted as i64 == 256 && types::object::TaskState::Preparing as i64 == 320 && types::object::TaskState::Ready as i64 == 384 && types::object::TaskState::Starting as i64 == 448 && types::object::TaskState::Running as i64 == 512 && types::object::TaskState::Complete as i64 == 576 && types::object::TaskState::Shutdown as i64 == 640 && types::object::TaskState::Failed as i64 == 704 && types::object::TaskState::Rejected as i64 == 768 && types::object::TaskState::Remove as i64 == 800 && types::object::TaskState::Orphaned as i64 == 832); }
    { const _: [types::object::TaskState; 14] = <types::object::TaskState>::ALL; }
    { const fn f(a: types::object::TaskState) -> u16 { <types::object::TaskState>::number(a) } }
    { const fn f(a: types::object::TaskState) -> bool { <types::object::TaskState>::is_terminal(a) } }
    { const fn f(a: types::object::TaskState) -> &'static str { <types::object::TaskState>::name(a) } }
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

fn types_workload() {
    { fn f(it: types::workload::Backend) { if let types::workload::Backend { task, node, host, port, .. } = it { let _: types::ObjectId = task; let _: types::NodeId = node; let _: String = host; let _: u16 = port; } } }
    { fn f(it: types::workload::Backend) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::Convergence) { if let types::workload::Convergence::Converging { obstacle } = it { let _: String = obstacle; } } }
    { fn f(it: types::workload::Convergence) { if let types::workload::Convergence::Failed { reason, task } = it { let _: String = reason; let _: Option<types::ObjectId> = task; } } }
    { fn f(it: types::workload::Convergence) { match it { types::workload::Convergence::Converged | types::workload::Convergence::Converging { .. } | types::workload::Convergence::Failed { .. } | _ => {} } } }
    { fn f(it: types::workload::Convergence) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const _: &str = types::workload::DOCKER_EXECUTOR; }
    { fn f(it: types::workload::Explanation) { if let types::workload::Explanation { summary, reasons, .. } = it { let _: String = summary; let _: Vec<types::workload::Reason> = reasons; } } }
    { fn f(it: types::workload::Explanation) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const _: &str = types::workload::HOST_IMAGE; }
    { fn f(it: types::workload::IngressPort) { if let types::workload::IngressPort { service, protocol, published_port, proxy_protocol, backends, .. } = it { let _: types::ObjectId = service; let _: types::object::Protocol = protocol; let _: u16 = published_port; let _: Option<u8> = proxy_protocol; let _: Vec<types::workload::Backend> = backends; } } }
    { fn f(it: types::workload::IngressPort) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::LogLine) { if let types::workload::LogLine { time_ns, stream, text, is_partial, .. } = it { let _: u64 = time_ns; let _: types::workload::LogStream = stream; let _: Vec<u8> = text; let _: bool = is_partial; } } }
    { const fn f(a: u64, b: types::workload::LogStream, c: Vec<u8>) -> types::workload::LogLine { <types::workload::LogLine>::new(a, b, c) } }
    { fn f(it: types::workload::LogLine) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::LogPage) { if let types::workload::LogPage { lines, next, more, .. } = it { let _: Vec<types::workload::LogLine> = lines; let _: u64 = next; let _: bool = more; } } }
    { const fn f(a: Vec<types::workload::LogLine>, b: u64, c: bool) -> types::workload::LogPage { <types::workload::LogPage>::new(a, b, c) } }
    { fn f(it: types::workload::LogPage) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::LogPosition) { if let types::workload::LogPosition::Start { tail, since_ns } = it { let _: Option<u64> = tail; let _: u64 = since_ns; } } }
    { fn f(it: types::workload::LogPosition) { if let types::workload::LogPosition::Resume(f0) = it { let _: u64 = f0; } } }
    { fn f(it: types::workload::LogPosition) { match it { types::workload::LogPosition::Start { .. } | types::workload::LogPosition::Resume { .. } | _ => {} } } }
    { fn f(it: types::workload::LogPosition) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::LogStream) { match it { types::workload::LogStream::Stdout | types::workload::LogStream::Stderr | _ => {} } } }
    { fn f(it: types::workload::LogStream) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const _: u64 = types::workload::MAX_DESIRED_TASKS; }
    { const _: &str = types::workload::PROCESS_EXECUTOR; }
    { fn f(it: types::workload::Reason) { if let types::workload::Reason { tasks, count, text, .. } = it { let _: Vec<String> = tasks; let _: u64 = count; let _: String = text; } } }
    { fn f(it: types::workload::Reason) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::Route) { let _: types::workload::IngressPort = it; } }
    { fn f(it: types::workload::ServiceSummary) { if let types::workload::ServiceSummary { service, running, desired, completed, up_to_date, tasks, update, .. } = it { let _: types::object::Service = service; let _: u64 = running; let _: u64 = desired; let _: u64 = completed; let _: u64 = up_to_date; let _: types::workload::Convergence = tasks; let _: types::workload::Convergence = update; } } }
    { fn f(it: types::workload::ServiceSummary) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::TaskFilter) { if let types::workload::TaskFilter { services, nodes, states, desired_states, id_prefixes, name_prefixes, labels, .. } = it { let _: Vec<String> = services; let _: Vec<String> = nodes; let _: Vec<types::object::TaskState> = states; let _: Vec<types::object::TaskState> = desired_states; let _: Vec<String> = id_prefixes; let _: Vec<String> = name_prefixes; let _: std::collections::BTreeMap<String, Option<String>> = labels; } } }
    { fn f(a: impl Into<String>) -> types::workload::TaskFilter { <types::workload::TaskFilter>::of_service(a) } }
    { fn f(it: types::workload::TaskFilter) -> impl Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::TaskMove) { if let types::workload::TaskMove { task, name, from, to, .. } = it { let _: types::ObjectId = task; let _: String = name; let _: String = from; let _: String = to; } } }
    { fn f(it: types::workload::TaskMove) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::TaskSummary) { if let types::workload::TaskSummary { task, name, node_name, sequence, .. } = it { let _: types::object::Task = task; let _: String = name; let _: String = node_name; let _: u64 = sequence; } } }
    { fn f(it: types::workload::TaskSummary) -> impl Clone + Debug + DeserializeOwned + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const _: u32 = types::workload::WORKLOAD_LEVEL; }
    { use skep::types::workload::network; }
}

fn types_workload_network() {
    { fn f(it: types::workload::network::EndpointState) { match it { types::workload::network::EndpointState::Starting | types::workload::network::EndpointState::Ready | types::workload::network::EndpointState::Stopping | _ => {} } } }
    { fn f(it: types::workload::network::EndpointState) -> impl Clone + Copy + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const _: &str = types::workload::network::HOST_NETWORK; }
    { const _: types::ObjectId = types::workload::network::HOST_NETWORK_ID; }
    { const _: &str = types::workload::network::MTU_OPTION; }
    { const _: &str = types::workload::network::OVERLAY_DRIVER; }
    { fn f(it: types::workload::network::Overlay) { if let types::workload::network::Overlay { id, name, subnet, prefix_len, vxlan_id, mtu, internal, nodes, services, endpoints, .. } = it { let _: types::ObjectId = id; let _: String = name; let _: std::net::Ipv4Addr = subnet; let _: u8 = prefix_len; let _: u32 = vxlan_id; let _: Option<u32> = mtu; let _: bool = internal; let _: Vec<types::workload::network::OverlayNode> = nodes; let _: Vec<types::workload::network::OverlayService> = services; let _: Vec<types::workload::network::OverlayEndpoint> = endpoints; } } }
    { fn f(it: types::workload::network::Overlay) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::network::OverlayEndpoint) { if let types::workload::network::OverlayEndpoint { task, service, node, address, names, state, .. } = it { let _: types::ObjectId = task; let _: Option<types::ObjectId> = service; let _: types::NodeId = node; let _: std::net::Ipv4Addr = address; let _: Vec<String> = names; let _: types::workload::network::EndpointState = state; } } }
    { fn f(it: types::workload::network::OverlayEndpoint) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::network::OverlayNode) { if let types::workload::network::OverlayNode { id, host, address, .. } = it { let _: types::NodeId = id; let _: String = host; let _: std::net::Ipv4Addr = address; } } }
    { fn f(it: types::workload::network::OverlayNode) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: types::workload::network::OverlayService) { if let types::workload::network::OverlayService { id, names, virtual_ip, lists_unready, process_hosts, .. } = it { let _: types::ObjectId = id; let _: Vec<String> = names; let _: Option<std::net::Ipv4Addr> = virtual_ip; let _: bool = lists_unready; let _: Vec<String> = process_hosts; } } }
    { fn f(it: types::workload::network::OverlayService) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
    { const _: &str = types::workload::network::REMOVED_NAME_LABEL; }
    { const _: &str = types::workload::network::VXLAN_ID_OPTION; }
}
