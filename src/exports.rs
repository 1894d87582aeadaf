//! The paths that `skep` exports, and so promises to keep.
//!
//! The crates of skep make more public than this, because they use each other. A module that has such items lists its exports
//! by name. `scripts/record-api --unreleased` fails if an item gets out through a module that is exported whole.
//! The hidden modules are internals. They were released, so they keep compiling, but no embedder needs them.

pub use skep_cli as cli;
#[doc(hidden)]
pub use skep_consensus::apply;
#[doc(hidden)]
pub use skep_consensus::backup;
#[doc(hidden)]
pub use skep_consensus::raft;
#[cfg(node)]
pub use skep_daemon::{Server, ServerOptions, run_helper_if_asked};
#[cfg(node)]
pub use skep_embed::{
    Builder, Canceller, End, Entry, Error, Event, Lead, Map, MapUsage, Peer, TaskContext, Transaction, Watch, testing,
};
#[doc(hidden)]
pub use skep_manager::ca;
#[doc(hidden)]
pub use skep_manager::term;
#[cfg(node)]
pub use skep_node::{Config, Node, Options, StartError};
#[cfg(node)]
pub use skep_worker::executor::choice::ContainerKind;

/// Encodings: connection frames, versioned envelopes, requests and Raft messages.
#[doc(hidden)]
pub mod codec {
    pub use skep_base::codec::{DecodeError, digest128, frame, raft_message, request};

    /// A version byte and a bincode body.
    pub mod envelope {
        pub use skep_base::codec::envelope::{VERSION, decode, encode, encode_into, encode_to_send};
    }
}

/// Identity: keys, certificates, join tokens, and the TLS settings built from them.
#[doc(hidden)]
pub mod pki {
    pub use skep_base::pki::{
        BACKDATED_MS, CLOCKS, Class, Identity, JoinToken, KeyFile, Keyring, LinkSettings, NodeIdentity, PkiError,
        PrivateKey, RootCa, RootFacts, TokenError, Trust, UNKNOWN_ROOT, UNLOCK_KEY_PREFIX, UnlockKey, UnlockKeyError,
        ca, check_protocol, check_request, classify, client_config, clock_words, concerns_time, explain, generate_key,
        identity, identity_of, identity_of_pem, issuer_of, keyfile, keys, manager_name, root_digest, root_facts,
        same_secret, seal, server_config, server_name, signing_request, token,
    };

    /// TLS settings: 1.3 only, our protocol name, no resumption, mutual where a certificate is presented.
    pub mod tls {
        pub use skep_base::pki::tls::{
            LinkSettings, PROTOCOL, Trust, check_protocol, client_config, manager_name, server_config, server_name,
        };
    }
}

/// The only access to time, randomness, threads, queues, metrics, and the files that a simulated disk must see.
#[doc(hidden)]
pub mod sys {
    pub use skep_base::sys::{entropy, faults, heavy, memory, metrics, queue, stage, thread};

    /// File access behind a trait, so that tests can substitute a simulated, faulty disk.
    pub mod files {
        pub use skep_base::sys::files::{DIRECT_ALIGN, Disk, File, RealDisk, read, replace};
    }

    /// The resource limits of this process.
    pub mod limits {
        pub use skep_base::sys::limits::allow_open_files;
        #[cfg(node)]
        pub use skep_base::sys::limits::forbid_core_dumps;
    }

    /// Monotonic time for decisions, wall time for people.
    pub mod time {
        pub use skep_base::sys::time::{Instant, distrust_before, monotonic, set_floor, wall_ms};
        #[cfg(debug_assertions)]
        pub use skep_base::sys::time::{unset, wind};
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

/// The replicated store: tables, indexes, changes, members, snapshots and watch.
#[doc(hidden)]
pub mod store {
    pub use skep_consensus::store::{
        Cursor, ERA, Event, EventBatch, MAX_CANDIDATES, News, Prepared, RecentChanges, ResolveError,
        SNAPSHOT_CHUNK_BYTES, Search, SnapshotDecoder, SnapshotEncoder, SnapshotError, State, Store, Stored,
        WatchError, scrub, watch,
    };
}

/// The write-ahead log and the snapshot files: makes Raft's state durable before anything acts on it.
#[doc(hidden)]
pub mod wal {
    pub use skep_consensus::wal::{
        BatchHeader, Cut, Found, HardState, Inspect, LogReader, NamedKeys, Options, Persist, ReadError, Record,
        Recovered, Reserve, SEGMENT_BYTES, SEGMENT_BYTES_SDCARD, SegmentHeader, SnapshotFile, SnapshotMark,
        SnapshotMeta, SnapshotReader, SnapshotWriter, Wal, WalError, Written, abandon_reserve, committed_at_least,
        fuzz, inspect, is_full, lineage_of, list_snapshots, look, named_keys, remove_snapshots_before,
        remove_unfinished_snapshots, repair, report_media_errors, run, with_reserve,
    };
}

/// A blocking client, for the command line, for a joining node, and for programs that embed a node.
pub mod client {
    pub use skep_transport::client::{
        Backup, Client, ClientError, Connection, GRACE, LogEvent, LogOptions, Logs, Session, TlsTarget, Watch, WriteId,
        Written, connect_unix, given_root, own_root,
    };
}

/// Connections: sockets, TLS, frames, streams and peers, on one thread.
#[doc(hidden)]
pub mod net {
    pub use skep_transport::net::{
        Config, Credentials, Limits, NetHandle, NetInbox, channel, fuzz, requests, run, spawn,
    };

    /// The interface between the socket loop and the node's request logic.
    pub mod handler {
        pub use skep_transport::net::handler::{
            Command, ConnectionId, Demotion, Handler, Incoming, ManagerClaim, Outbox, Reply, Shown, StreamId, Target,
        };
    }

    /// The route table: for each call, the least that its caller needs, where it is served, how large it may be and how long
    /// it may take.
    pub mod routes {
        pub use skep_transport::net::routes::{
            MAX_DEADLINE, Route, Served, check, check_forwarded, deadline, is_stranger, name, route,
        };
    }
}

/// The control API behind the command line: decides from the store what a request means.
#[doc(hidden)]
pub mod control {
    pub use skep_manager::control::{
        Backup, Context, Control, Decision, Feed, OUTLIVED, Watch, certificate_warning, certificate_warnings,
        clock_skew_ms, clock_words, decide_write, encode, even_managers, http, joining_status, locked_status,
        no_majority, nodes_attempt_id, object_id, query, root_warning,
    };

    /// Removes sensitive fields from objects, for lists, inspections and watches.
    pub mod redact {
        pub use skep_manager::control::redact::{is_internal, redact};
    }
}

/// Serves the sessions of nodes: tells each node what the swarm wants of it, and records what the node reports.
#[doc(hidden)]
pub mod dispatcher {
    pub use skep_manager::dispatcher::{Session, item, report, reported, session};

    /// Decides which nodes are down.
    pub mod presence {
        pub use skep_manager::dispatcher::presence::{Attendance, MISSED, Place, Presence, SessionTable, VOUCH};
    }
}

/// Brings each node's role to the desired one: promotion, demotion and removal.
#[doc(hidden)]
pub mod roles {
    pub use skep_manager::roles::{RETRY_MS, Roles, phase};
}

/// Keeps a node's identity current, on managers and workers alike.
#[cfg(node)]
#[doc(hidden)]
pub mod agent {
    pub use skep_worker::agent::{
        Link, Outside, Own, RemoteSwarm, SharedIdentity, files, machine, outside, own, remotes, run,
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
        Config, Node, NodeFile, Options, Phase, StartError, StartFailure, Stopped, first_advertised, fuzz, greeting,
        is_locked, is_member, is_worker, rebuild, recover, repair, restore, retired_logs,
    };
}

/// Runs tasks as processes, below a parent process that outlives the node: the shim.
#[cfg(node)]
pub mod shim {
    pub use skep_worker::process::ProcessExecutor;
}
