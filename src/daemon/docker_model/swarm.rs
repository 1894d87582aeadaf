//! The swarm's settings and its root certificates.

use serde::Serialize;
use serde_json::Value;

use super::error::{Result, refuse_if};
use super::json::{Base64, Millis, model, non_default};
use super::{Driver, Labels, Meta};
use skep_base::pki;
use skep_base::types::object as stored;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Swarm {
    #[serde(flatten)]
    meta: Meta,
    spec: SwarmSpec,
    #[serde(rename = "TLSInfo")]
    tls: TlsInfo,
    root_rotation_in_progress: bool,
    default_addr_pool: Vec<String>,
    subnet_size: u32,
    data_path_port: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join_tokens: Option<JoinTokens>,
}

model! {
    struct JoinTokens {
        "Worker" worker: String,
        "Manager" manager: String,
    }

    struct SwarmSpec {
        "Name" name: String,
        "Labels" labels: Option<Labels>,
        "Orchestration" orchestration: Orchestration,
        "Raft" raft: Option<Raft>,
        "Dispatcher" dispatcher: Dispatcher,
        "CAConfig" ca: CaConfig,
        "TaskDefaults" task_defaults: Option<TaskDefaults>,
        "EncryptionConfig" encryption: Encryption,
    }

    struct Orchestration {
        "TaskHistoryRetentionLimit" task_history_limit: Option<i64>,
    }

    /// skep measures its log in bytes and has its own timing, so it shows none of these.
    struct Raft {
        "SnapshotInterval" snapshot_interval: u64,
        "KeepOldSnapshots" keep_old_snapshots: u64,
        "LogEntriesForSlowFollowers" entries_for_slow_followers: u64,
        "ElectionTick" election_tick: u64,
        "HeartbeatTick" heartbeat_tick: u64,
    }

    struct Dispatcher {
        "HeartbeatPeriod" heartbeat_period: Millis,
    }

    struct CaConfig {
        "NodeCertExpiry" node_certificate_expiry: Millis,
        "ExternalCAs" external: Vec<Value>,
        "SigningCACert" certificate: String,
        "SigningCAKey" key: String,
        "ForceRotate" force_rotate: u64,
    }

    struct TaskDefaults {
        "LogDriver" log_driver: Driver,
    }

    struct Encryption {
        "AutoLockManagers" autolock: Option<bool>,
    }

    struct TlsInfo {
        "TrustRoot" trust_root: String,
        "CertIssuerSubject" issuer_subject: Base64,
        "CertIssuerPublicKey" issuer_public_key: Base64,
    }
}

impl From<stored::Cluster> for Swarm {
    fn from(cluster: stored::Cluster) -> Self {
        let tls = TrustRoots::new(&cluster.root_ca).of_swarm();
        let spec = cluster.spec;
        let log_driver = spec.default_log_driver.unwrap_or_default().into();
        Self {
            meta: Meta::new(cluster.id, cluster.meta),
            spec: SwarmSpec {
                name: spec.annotations.name,
                labels: Some(spec.annotations.labels),
                orchestration: Orchestration { task_history_limit: Some(spec.task_history_retention_limit) },
                raft: Some(Raft::default()),
                dispatcher: Dispatcher { heartbeat_period: Millis(spec.heartbeat_period_ms) },
                ca: CaConfig {
                    node_certificate_expiry: Millis(spec.ca.node_certificate_expiry_ms),
                    force_rotate: cluster.root_ca.last_forced_rotation,
                    ..CaConfig::default()
                },
                task_defaults: Some(TaskDefaults { log_driver }),
                encryption: Encryption { autolock: Some(spec.auto_lock_managers) },
            },
            tls,
            root_rotation_in_progress: cluster.root_ca.rotation.is_some(),
            default_addr_pool: cluster.default_address_pool,
            subnet_size: cluster.subnet_size,
            data_path_port: non_default(cluster.vxlan_udp_port).unwrap_or(4789),
            join_tokens: None,
        }
    }
}

impl SwarmSpec {
    /// Returns a warning for each change that skep has no setting for, and refuses those that concern keys, logs or
    /// snapshots to keep. Docker's default values pass.
    pub fn check_supported(&self, current: &stored::ClusterSpec) -> Result<Vec<String>> {
        refuse_if(!["", &current.annotations.name].contains(&self.name.as_str()), "Name", "a swarm keeps its name")?;
        let has_new_labels = self.labels.as_ref().is_some_and(|it| !it.is_empty() && *it != current.annotations.labels);
        let mut warnings: Vec<_> =
            has_new_labels.then(|| "Labels has no effect: a swarm has none".to_owned()).into_iter().collect();
        refuse_if(!self.ca.external.is_empty(), "CAConfig.ExternalCAs", "give a root certificate with its key")?;
        let has_log_driver = self.task_defaults.as_ref().is_some_and(|it| *it != TaskDefaults::default());
        refuse_if(has_log_driver, "TaskDefaults.LogDriver", "give each service its log driver")?;
        let Some(raft) = &self.raft else { return Ok(warnings) };
        refuse_if(raft.keep_old_snapshots != 0, "Raft.KeepOldSnapshots", "use `skep backup save`")?;
        let by_bytes = "use `skep cluster update --snapshot-bytes` and `--keep-bytes`";
        let by_profile = "the first manager's `skep run --profile` sets the timing";
        for (field, value, default, why) in [
            ("Raft.SnapshotInterval", raft.snapshot_interval, 10_000, by_bytes),
            ("Raft.LogEntriesForSlowFollowers", raft.entries_for_slow_followers, 500, by_bytes),
            ("Raft.ElectionTick", raft.election_tick, 10, by_profile),
            ("Raft.HeartbeatTick", raft.heartbeat_tick, 1, by_profile),
        ] {
            warnings.extend((value != 0 && value != default).then(|| format!("{field} has no effect: {why}")));
        }
        Ok(warnings)
    }
}

/// The roots of a swarm. `docker swarm ca --rotate` waits until every node's `TLSInfo` equals the swarm's.
pub struct TrustRoots<'a> {
    root_ca: &'a stored::RootCa,
    /// The target of a rotation comes first.
    issuers: Vec<Issuer>,
}

struct Issuer {
    /// As node objects name it.
    digest: String,
    subject: Vec<u8>,
    public_key: Vec<u8>,
}

impl<'a> TrustRoots<'a> {
    pub fn new(root_ca: &'a stored::RootCa) -> Self {
        let bundles = root_ca.rotation.iter().map(|rotation| &rotation.certificate).chain([&root_ca.certificate]);
        let issuer = |facts: pki::RootFacts| {
            let (_, pem) = x509_parser::pem::parse_x509_pem(facts.pem.as_bytes()).ok()?;
            let certificate = pem.parse_x509().ok()?;
            let subject = certificate.subject().as_raw().to_vec();
            let public_key = certificate.public_key().raw.to_vec();
            Some(Issuer { digest: facts.issuer, subject, public_key })
        };
        let roots = bundles.flat_map(|bundle| pki::root_facts(bundle).unwrap_or_default());
        Self { root_ca, issuers: roots.filter_map(issuer).collect() }
    }

    pub fn of_swarm(&self) -> TlsInfo {
        self.info(true, self.issuers.first())
    }

    pub fn of_node(&self, node: &stored::Node) -> TlsInfo {
        let certificate = &node.certificate;
        let digest =
            if certificate.reported_issuer.is_empty() { &certificate.issuer } else { &certificate.reported_issuer };
        let has_roots = node.description.trust_root_digest == self.root_ca.digest;
        self.info(has_roots, self.issuers.iter().find(|issuer| issuer.digest == *digest))
    }

    fn info(&self, has_roots: bool, issuer: Option<&Issuer>) -> TlsInfo {
        TlsInfo {
            trust_root: if has_roots { self.root_ca.certificate.clone() } else { String::new() },
            issuer_subject: Base64(issuer.map(|it| it.subject.clone()).unwrap_or_default()),
            issuer_public_key: Base64(issuer.map(|it| it.public_key.clone()).unwrap_or_default()),
        }
    }
}
