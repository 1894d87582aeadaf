//! The paths that `skep` exports, and so promises to keep.
//!
//! The crates of skep make more public than this, because they use each other. A module that has such items lists its exports
//! by name. `scripts/record-api --unreleased` fails if an item gets out through a module that is exported whole.
//!
//! A hidden export only lets a program name a type that a documented signature mentions. That type's members are not promised.

pub use skep_cli as cli;
#[cfg(node)]
pub use skep_daemon::{Server, ServerOptions, run_helper_if_asked};
#[cfg(node)]
pub use skep_embed::{
    Builder, Canceller, End, Entry, Error, Event, Lead, Map, MapUsage, Peer, Profile, TaskContext, Transaction, Watch,
    testing,
};
#[cfg(node)]
pub use skep_node::{Config, Node, Options, StartError};
#[cfg(node)]
pub use skep_worker::executor::choice::ContainerKind;

/// The key that unlocks a manager when the swarm has autolock.
pub mod pki {
    pub use skep_base::pki::UnlockKey;
    #[doc(hidden)]
    pub use skep_base::pki::{Keyring, PkiError, UnlockKeyError};
}

/// A node's metrics and its clock.
pub mod sys {
    /// Counters, gauges and histograms in Prometheus's text format.
    pub mod metrics {
        pub use skep_base::sys::metrics::Metrics;
        #[doc(hidden)]
        pub use skep_base::sys::metrics::{Counter, Gauge, Histogram};
    }

    /// The time that a node writes into statuses and log lines.
    pub mod time {
        #[doc(hidden)]
        pub use skep_base::sys::time::Instant;
        pub use skep_base::sys::time::wall_ms;
    }

    #[doc(hidden)]
    pub mod entropy {
        pub use skep_base::sys::entropy::Entropy;
    }

    #[doc(hidden)]
    pub mod files {
        pub use skep_base::sys::files::Disk;
    }
}

/// Data types: ids, revisions, the eleven object kinds and their specs, changes and their outcomes, and limits.
pub mod types {
    pub use skep_base::types::{
        Caller, Change, ChangeId, ClusterId, Code, Expect, Index, Kind, Lineage, Member, MemberChange, MemberRole,
        NodeId, Object, ObjectId, Operation, Outcome, Position, RaftId, Refusal, Revision, Role, Selector, Standing,
        Status, Term, Timestamp, base64, change, error, ids, limits, log, member, object, selector,
    };

    /// Requests and answers: what travels between command line, managers and nodes.
    pub mod api {
        pub use skep_base::types::api::{
            Action, Admin, Answer, Autolock, BackupInfo, BackupRequest, Call, CertificateReport, ChangeReport,
            Diagnosis, DiskLevel, DiskSpace, FEATURE_LEVEL, FORGOTTEN, Filter, Forwarded, Hello, IssueRequest,
            JoinAnswer, JoinRequest, LeaveRequest, LinkReport, MAX_ROTATION_NODES, MemberReport, NewRoot, PAGE_BYTES,
            PAGE_OBJECTS, PROTOCOL, Progress, Query, QueryKind, QueueReport, RaftEvent, RaftReport, RaftState,
            ReportRequest, ResolveAddress, RootCaReport, RootCertificate, RotationNode, RotationReport, SessionItem,
            SessionRequest, SetAddressRequest, SnapshotRequest, StatusReport, UnlockRequest, WatchEvent, WatchItem,
            WatchRequest, Write, WriteRequest,
        };
    }

    /// Services and tasks as callers see them: summaries, filters, explanations and log lines.
    pub mod workload {
        pub use skep_base::types::workload::{
            Backend, Convergence, DOCKER_EXECUTOR, Explanation, HOST_IMAGE, IngressPort, LogLine, LogPage, LogPosition,
            LogStream, MAX_DESIRED_TASKS, PROCESS_EXECUTOR, Reason, Route, ServiceSummary, TaskFilter, TaskMove,
            TaskSummary, WORKLOAD_LEVEL,
        };

        /// Overlay networks as a node sees them.
        pub mod network {
            pub use skep_base::types::workload::network::{
                EndpointState, HOST_NETWORK, HOST_NETWORK_ID, MTU_OPTION, OVERLAY_DRIVER, Overlay, OverlayEndpoint,
                OverlayNode, OverlayService, REMOVED_NAME_LABEL, VXLAN_ID_OPTION,
            };
        }
    }
}

/// A blocking client, for the command line, for a joining node, and for programs that embed a node.
pub mod client {
    pub use skep_transport::client::{
        Backup, Client, ClientError, Connection, GRACE, LogEvent, LogOptions, Logs, Session, TlsTarget, Watch, WriteId,
        Written, connect_unix, given_root, own_root,
    };
}

/// The executor for containers: runs tasks on the node's standalone Docker or Podman engine, through the Engine API.
#[cfg(node)]
pub mod docker {
    pub use skep_worker::docker::DockerExecutor;
}

/// What runs tasks on a node.
#[cfg(node)]
pub mod executor {
    pub use skep_worker::executor::{Detach, Executor, Launch, NodeInfo, Reporter, TaskFile};
}

/// A running node. A manager wires together the log, the state machine, Raft, the network and the request handlers. A
/// worker holds a session with a manager. This folder also turns one into the other.
#[cfg(node)]
pub mod node {
    pub use skep_node::{
        Config, Node, NodeFile, Options, Phase, StartError, StartFailure, Stopped, first_advertised, greeting,
        is_locked, is_member, is_worker, rebuild, recover, repair, restore, retired_logs,
    };
}

/// Runs tasks as processes, below a parent process that outlives the node: the shim.
#[cfg(node)]
pub mod shim {
    pub use skep_worker::process::ProcessExecutor;
}

#[doc(hidden)]
pub mod codec {
    pub mod frame {
        pub use skep_base::codec::frame::{FrameKind, Header};
    }
}

#[doc(hidden)]
pub mod net {
    pub mod handler {
        pub use skep_transport::net::handler::{Demotion, ManagerClaim};
    }
}

#[doc(hidden)]
pub mod raft {
    pub mod recover {
        pub use skep_consensus::raft::recover::{RecoverError, Snapshots};
    }
}

#[doc(hidden)]
pub mod store {
    pub use skep_consensus::store::State;
}

#[doc(hidden)]
pub mod wal {
    pub use skep_consensus::wal::{LogReader, Recovered};

    pub mod repair {
        pub use skep_consensus::wal::repair::Plan;
    }
}
