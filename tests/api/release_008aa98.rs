//! What the release 008aa98 added. Written by `scripts/record-api`; never edit it.

use super::*;

fn root() {
    { fn f(a: Config, b: Options) -> Result<Node, StartError> { <Node>::start_with(a, b) } }
    { fn f(it: Options) { if let Options { executors, generic_resources, .. } = it { let _: Vec<std::sync::Arc<dyn executor::Executor>> = executors; let _: Vec<types::object::GenericResource> = generic_resources; } } }
    { fn f(a: Options, b: impl executor::Executor + 'static) -> Options { <Options>::with_executor(a, b) } }
    { fn f(it: Options) -> impl Clone + Debug + Default + Send + Sync + Unpin { it } }
    { use skep::docker; }
    { use skep::executor; }
    { use skep::shim; }
}

fn agent_run() {
    { struct Own(Box<dyn Debug + Send>, fn()); impl agent::run::Follow for Own { fn holds(self: &mut Self, b: &pki::Identity) { loop {} } fn told(self: &mut Self, b: &pki::Identity, c: &types::api::SessionItem) { loop {} } fn removed(self: &mut Self, b: &types::Status) { loop {} } fn description(self: &mut Self) -> Option<types::object::NodeDescription> { loop {} } } }
}

fn cli_fuzz() {
    { fn f(a: &str) -> Option<std::time::Duration> { cli::fuzz::any_duration(a) } }
    { use skep::cli::fuzz::docker_api; }
}

fn cli_fuzz_docker_api() {
    { fn f(a: &[u8], b: usize) -> std::io::Result<Vec<u8>> { cli::fuzz::docker_api::log_frames(a, b) } }
    { fn f(a: &[u8], b: usize) -> Vec<(Vec<u8>, Vec<u8>)> { cli::fuzz::docker_api::requests(a, b) } }
    { fn f(a: &[u8]) -> Option<(types::object::ServiceSpec, Vec<u8>)> { cli::fuzz::docker_api::spec(a) } }
}

fn client() {
    { fn f(a: &client::Client, b: types::workload::TaskFilter, c: client::LogOptions, d: std::time::Duration) -> Result<client::Logs, client::ClientError> { <client::Client>::logs(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: types::object::NetworkSpec, c: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::create_network(a, b, c) } }
    { fn f(a: &mut client::Client, b: &str, c: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::remove_network(a, b, c) } }
    { fn f(a: &mut client::Client, b: &str, c: bool, d: std::time::Duration) -> Result<types::object::Network, client::ClientError> { <client::Client>::network(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &types::api::Filter, c: bool, d: std::time::Duration) -> Result<Vec<types::object::Network>, client::ClientError> { <client::Client>::networks(a, b, c, d) } }
    { fn f(a: &mut client::Client, b: &str, c: &str, d: Vec<String>, e: Option<std::net::Ipv4Addr>, f: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::attach_container(a, b, c, d, e, f) } }
    { fn f(a: &mut client::Client, b: &str, c: &str, d: std::time::Duration) -> Result<client::Written, client::ClientError> { <client::Client>::detach_container(a, b, c, d) } }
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
    { fn f(it: client::LogEvent) { if let client::LogEvent::Line { task, name, node_name, line } = it { let _: types::ObjectId = task; let _: String = name; let _: String = node_name; let _: types::workload::LogLine = line; } } }
    { fn f(it: client::LogEvent) { if let client::LogEvent::NodeUnavailable { node_name, reason } = it { let _: String = node_name; let _: String = reason; } } }
    { fn f(it: client::LogEvent) { match it { client::LogEvent::Line { .. } | client::LogEvent::NodeUnavailable { .. } | client::LogEvent::CaughtUp | _ => {} } } }
    { fn f(it: client::LogEvent) -> impl Clone + Debug + Eq + PartialEq + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: client::LogOptions) { if let client::LogOptions { follow, tail, since_ns, stale, .. } = it { let _: bool = follow; let _: Option<u64> = tail; let _: u64 = since_ns; let _: bool = stale; } } }
    { fn f(it: client::LogOptions) -> impl Clone + Debug + Default + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe { it } }
    { fn f(it: client::Logs) { match it { client::Logs { .. } => {} } } }
    { fn f(it: client::Logs) -> impl Debug + Iterator<Item = Result<client::LogEvent, client::ClientError>> + Send + Unpin { it } }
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
    { struct Own(Box<dyn Debug + Send + Sync>, fn()); impl executor::Executor for Own { fn name(self: &Self) -> &str { loop {} } fn attach(self: &Self, b: &executor::NodeInfo, c: executor::Reporter) -> std::io::Result<()> { loop {} } fn start(self: &Self, b: executor::Launch) { loop {} } fn stop(self: &Self, b: types::ObjectId) { loop {} } fn remove(self: &Self, b: types::ObjectId) { loop {} } fn logs(self: &Self, b: types::ObjectId, c: types::workload::LogPosition, d: usize) -> std::io::Result<types::workload::LogPage> { loop {} } fn publish(self: &Self, b: &[types::workload::Route]) { loop {} } fn networks(self: &Self, b: &[types::workload::network::Overlay]) { loop {} } fn detach(self: &Self, b: executor::Detach) { loop {} } } }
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
    { fn f(it: node::Options) { let _: Options = it; } }
}

fn shim() {
    { fn f(it: shim::ProcessExecutor) { match it { shim::ProcessExecutor { .. } => {} } } }
    { fn f(a: impl Into<std::path::PathBuf>) -> shim::ProcessExecutor { <shim::ProcessExecutor>::new(a) } }
    { fn f() -> shim::ProcessExecutor { <shim::ProcessExecutor>::external() } }
    { const fn f(a: shim::ProcessExecutor, b: std::ops::RangeInclusive<u16>) -> shim::ProcessExecutor { <shim::ProcessExecutor>::with_task_ports(a, b) } }
    { fn f(it: shim::ProcessExecutor) -> impl Debug + RefUnwindSafe + Send + Sync + Unpin + UnwindSafe + executor::Executor { it } }
}

fn types_object() {
    { fn f(a: &types::object::ContainerSpec) -> bool { <types::object::ContainerSpec>::is_host(a) } }
    { fn f(a: &types::object::ContainerSpec) -> bool { <types::object::ContainerSpec>::has_health_check(a) } }
    { fn f<'s>(a: &'s types::object::Network) -> &'s str { <types::object::Network>::name(a) } }
    { fn f(a: &types::object::Network) -> bool { <types::object::Network>::is_host(a) } }
    { const fn f(a: types::object::ServiceMode) -> bool { <types::object::ServiceMode>::is_job(a) } }
    { const fn f(a: types::object::ServiceMode) -> bool { <types::object::ServiceMode>::is_global(a) } }
    { const fn f(a: types::object::ServiceMode) -> &'static str { <types::object::ServiceMode>::name(a) } }
    { fn f(a: &types::object::Task) -> bool { <types::object::Task>::is_global(a) } }
    { fn f(a: &types::object::Task) -> String { <types::object::Task>::slot_name(a) } }
    { fn f(a: &types::object::Task) -> String { <types::object::Task>::full_name(a) } }
    { fn f(a: &types::object::Task) -> bool { <types::object::Task>::is_wanted(a) } }
    { fn f(a: &types::object::Task) -> bool { <types::object::Task>::is_serving(a) } }
    { fn f<'s>(a: &'s types::object::TaskSpec) -> &'s str { <types::object::TaskSpec>::executor(a) } }
    { fn f<'s>(a: &'s types::object::TaskSpec) -> Option<&'s types::object::ContainerSpec> { <types::object::TaskSpec>::container(a) } }
    { const fn f(a: types::object::TaskState) -> &'static str { <types::object::TaskState>::name(a) } }
}

fn types() {
    { use skep::types::workload; }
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
    { fn f(it: types::workload::LogLine) { if let types::workload::LogLine { time_ns, stream, text, .. } = it { let _: u64 = time_ns; let _: types::workload::LogStream = stream; let _: Vec<u8> = text; } } }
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
    { fn f(it: types::workload::Route) { if let types::workload::Route { service, protocol, published_port, proxy_protocol, backends, .. } = it { let _: types::ObjectId = service; let _: types::object::Protocol = protocol; let _: u16 = published_port; let _: Option<u8> = proxy_protocol; let _: Vec<types::workload::Backend> = backends; } } }
    { fn f(it: types::workload::Route) -> impl Clone + Debug + DeserializeOwned + Eq + PartialEq + RefUnwindSafe + Send + Serialize + Sync + Unpin + UnwindSafe { it } }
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
