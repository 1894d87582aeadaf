//! The metrics of the socket loop.

use skep_base::sys::metrics::{Counter, Gauge, Metrics};

/// The kind of caller on a connection. Labels the gauge of open connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// The other side is not identified yet.
    Handshaking,
    /// On the local socket.
    Local,
    /// On TLS without a valid certificate.
    Anonymous,
    Worker,
    Manager,
    Http,
    User,
}

/// Why input was rejected as malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Malformed {
    /// The frame's header is invalid.
    Header,
    /// The frame is too long.
    Length,
    /// The frame's body is invalid.
    Body,
    /// The frame is not allowed on this stream, from this caller, or at this stage.
    Order,
    /// The HTTP request is invalid.
    Http,
}

/// Every counter of the loop, looked up once.
#[derive(Debug)]
pub(super) struct Meters {
    connections: [Gauge; 7],
    malformed: [Counter; 5],
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    pub received_frames: Counter,
    pub sent_frames: Counter,
    /// System calls that read from or write to a socket, or wait for sockets.
    pub calls: Counter,
    pub handshakes: Counter,
    pub failed_handshakes: Counter,
    pub dials: Counter,
    pub failed_dials: Counter,
    /// Raft frames dropped because no connection was up or the queue was full.
    pub dropped_appends: Counter,
    pub dropped_urgent: Counter,
    /// Connections closed because their other side does not read.
    pub slow_readers: Counter,
    /// Connections closed to make room, or because they did not authenticate in time.
    pub evicted: Counter,
    /// Stream parts that exceeded their credit, which is a bug in the handler or on the other side.
    pub over_credit: Counter,
    /// Requests refused because the caller may not make the call, or because they exceed a limit.
    pub refused_requests: Counter,
}

impl Meters {
    pub(super) fn new(metrics: &Metrics) -> Self {
        let class = |name| metrics.gauge(&format!("skep_net_connections{{class=\"{name}\"}}"));
        let malformed = |cause| metrics.counter(&format!("skep_net_malformed_total{{cause=\"{cause}\"}}"));
        Self {
            connections: ["handshaking", "local", "anonymous", "worker", "manager", "http", "user"].map(class),
            malformed: ["header", "length", "body", "order", "http"].map(malformed),
            received_bytes: metrics.counter("skep_net_received_bytes_total"),
            sent_bytes: metrics.counter("skep_net_sent_bytes_total"),
            received_frames: metrics.counter("skep_net_received_frames_total"),
            sent_frames: metrics.counter("skep_net_sent_frames_total"),
            calls: metrics.counter("skep_net_system_calls_total"),
            handshakes: metrics.counter("skep_net_handshakes_total{result=\"ok\"}"),
            failed_handshakes: metrics.counter("skep_net_handshakes_total{result=\"failed\"}"),
            dials: metrics.counter("skep_net_dials_total{result=\"ok\"}"),
            failed_dials: metrics.counter("skep_net_dials_total{result=\"failed\"}"),
            dropped_appends: metrics.counter("skep_net_dropped_raft_total{lane=\"bulk\"}"),
            dropped_urgent: metrics.counter("skep_net_dropped_raft_total{lane=\"urgent\"}"),
            slow_readers: metrics.counter("skep_net_slow_readers_total"),
            evicted: metrics.counter("skep_net_evicted_total"),
            over_credit: metrics.counter("skep_net_over_credit_total"),
            refused_requests: metrics.counter("skep_net_refused_requests_total"),
        }
    }

    pub(super) const fn open(&self, class: Class) -> &Gauge {
        &self.connections[class as usize]
    }

    pub(super) const fn malformed(&self, cause: Malformed) -> &Counter {
        &self.malformed[cause as usize]
    }
}
