//! The API of the release (commit 1acec49) still compiles: every public path, every field of a struct that can be written as a
//! literal, every variant of an enum, and every method. Nothing here runs.
//!
//! The list was made from that commit's rustdoc. It describes a release, so it never changes. If it does not compile, the change
//! that broke it breaks programs: add a new type beside the old one instead.

#![allow(unused, clippy::all)]

#[rustfmt::skip]
fn root() {
    use skep::{Config, Node, StartError};
    |it: &Config| { let Config { data_dir: _, listen: _, advertise: _, join: _, token: _, peers: _, existing: _,
        socket: _, socket_group: _, http: _, profile: _, name: _, unlock_key: _ } = it; };
    let _ = (Node::start, Node::start_unlocked_by_others, Node::node_id, Node::raft_id, Node::listen_addr,
        Node::is_worker, Node::http_addr, Node::socket, Node::metrics, Node::data_dir, Node::client, Node::wait,
        Node::stop, Node::progress);
    |it: &StartError| { let StartError { failure: _, what: _, why: _, hint: _ } = it; };
}

#[rustfmt::skip]
fn agent() {
    use skep::agent::{Link, Outside, Own};
    let _ = (Link::state,);
    let _ = (Outside::new,);
    let _ = (Own::new, Own::identity, Own::node, Own::roots, Own::roots_end_ms, Own::issuer, Own::credentials,
        Own::renew, Own::trust, Own::report);
}

#[rustfmt::skip]
fn agent_files() {
    use skep::agent::files::{CHAIN, recover, replace};
}

#[rustfmt::skip]
fn agent_machine() {
    use skep::agent::machine::{Effect, Event, Facts, Machine};
    |it: &Effect| match it { Effect::Renew | Effect::Trust(_) | Effect::Report => {} };
    |it: &Event| match it { Event::Tick | Event::Told { role: _, renew: _, roots: _ } | Event::Offered(_) |
        Event::Renewed(_) | Event::NotRenewed | Event::Refused | Event::Trusted(_) | Event::NotTrusted |
        Event::NotWritten | Event::Reported | Event::NotReported | Event::Connected => {} };
    |it: &Facts| { let Facts { role: _, not_before_ms: _, not_after_ms: _ } = it; };
    let _ = (Machine::new, Machine::step, Machine::renews_at_ms, Machine::next_deadline);
}

#[rustfmt::skip]
fn agent_outside() {
    use skep::agent::outside::{LEFT_OUT, Link, LinkState, Outside, Parts, Remember, is_final, roots_in};
    |it: &LinkState| { let LinkState { manager: _, clock_offset_ms: _, trouble: _ } = it; };
    |it: &Parts| { let Parts { own: _, description: _, known: _, given: _, hello: _, lineage: _, stop: _, link: _,
        remember: _ } = it; };
}

#[rustfmt::skip]
fn agent_own() {
    use skep::agent::own::{Own};
}

#[rustfmt::skip]
fn agent_remotes() {
    use skep::agent::remotes::{Remotes};
    let _ = (Remotes::choose, Remotes::served, Remotes::failed, Remotes::disowned_by, Remotes::is_disowned,
        Remotes::is_last_resort, Remotes::len, Remotes::is_empty);
}

#[rustfmt::skip]
fn agent_run() {
    use skep::agent::run::{Agent, Follow, Keep, News, Swarm, spawn};
    |it: &News| match it { News::Nothing | News::Connected | News::Told(_) | News::Roots(_) | News::Refused |
        News::Removed(_) | News::Stop => {} };
}

#[rustfmt::skip]
fn apply() {
    use skep::apply::{Applier, ApplyError, Decoded, Decoder, Effect, Handle, Progress, Request, Work, decode, encode,
        spawn};
    let _ = (Applier::new, Applier::take_departed, Applier::store, Applier::apply, Applier::decoder,
        Applier::apply_decoded);
    |it: &ApplyError| match it { ApplyError::Undecodable { index: _, source: _ } | ApplyError::NotUnderstood { index: _,
        what: _ } => {} };
    let _ = (Decoder::decode,);
    |it: &Effect| match it { Effect::None | Effect::Outcome(_) | Effect::Member { change: _, accepted: _ } |
        Effect::Address | Effect::Mark(_) => {} };
    let _ = (Handle::give,);
    |it: &Progress| { let Progress { applied: _, members: _, mark: _, bytes: _, configuration_changed: _, departed: _,
        installed: _ } = it; };
    |it: &Request| match it { Request::Apply(_) | Request::Install { state: _ } => {} };
    |it: &Work| { let Work { entries: _ } = it; };
}

#[rustfmt::skip]
fn backup() {
    use skep::backup::{BackupError, Reader, Summary, Writer, load};
    |it: &BackupError| match it { BackupError::Io(_) | BackupError::NotABackup | BackupError::Newer { version: _,
        min_reader: _, ours: _ } | BackupError::Sealed | BackupError::WrongPassphrase | BackupError::NotSealed |
        BackupError::Damaged { offset: _, what: _ } | BackupError::Content(_) | BackupError::Mismatch(_) => {} };
    let _ = (BackupError::hint, BackupError::is_damage, BackupError::is_refusal);
    |it: &Summary| { let Summary { bytes: _, sha256: _ } = it; };
}

#[rustfmt::skip]
fn ca() {
    use skep::ca::{Clock, Decision, FORGOTTEN, Founding, Gate, Janitor, MIN_VALIDITY, Permit, Skew, Wish, found,
        get_root, in_words, is_forgotten, is_waiting, issue, may_come_back, node_of_change, status, subject, succeed,
        succeed_with};
    |it: &Clock| { let Clock { now_ms: _, signing_ms: _ } = it; };
    |it: &Decision| match it { Decision::Propose(_) | Decision::Have(_) => {} };
    |it: &Founding| { let Founding { root_ca: _, node: _, identity: _ } = it; };
    let _ = (Gate::admit, Gate::write);
    let _ = (Janitor::new,);
    |it: &Wish| match it { Wish::Newcomer(_) | Wish::Renewal(_) => {} };
}

#[rustfmt::skip]
fn ca_rotation() {
    use skep::ca::rotation::{BATCH_NODES, BATCH_PAUSE_MS, Rotation};
}

#[rustfmt::skip]
fn cli() {
    use skep::cli::{Daemon, Exit, Failure, Options, Stopped, main};
    |it: &Exit| match it { Exit::Done | Exit::Internal | Exit::Usage | Exit::Refused | Exit::Unavailable | Exit::Damaged
        | Exit::Unknown => {} };
    let _ = (Exit::of,);
    |it: &Failure| { let Failure { attempted: _, code: _, message: _, hint: _, exit: _, change: _ } = it; };
    let _ = (Failure::of_order, Failure::of_part, Failure::text, Failure::json);
    |it: &Options| { let Options { data_dir: _, listen: _, advertise: _, join: _, token: _, peers: _, existing: _,
        socket: _, socket_group: _, http: _, profile: _, name: _, unlock_key: _ } = it; };
    |it: &Stopped| { let Stopped { reason: _, hint: _, exit: _ } = it; };
}

#[rustfmt::skip]
fn cli_fuzz() {
    use skep::cli::fuzz::{FilterTerm, address, advertised, command_line, duration, filter, filters, kind, pair,
        payload_size, revision, show_write_id, size, token, write_id};
    |it: &FilterTerm| match it { FilterTerm::Name(_) | FilterTerm::Id(_) | FilterTerm::Label(_, _) | FilterTerm::Kind(_)
        => {} };
}

#[rustfmt::skip]
fn client() {
    use skep::client::{Backup, Client, ClientError, Connection, GRACE, Session, TlsTarget, Watch, WriteId, Written,
        connect_unix, given_root, own_root};
    let _ = (Backup::info, Backup::next_part);
    let _ = (Client::local, Client::tls, Client::hello, Client::query, Client::list, Client::write_id, Client::write,
        Client::write_as, Client::write_again, Client::watch, Client::backup);
    |it: &ClientError| match it { ClientError::Unreachable(_) | ClientError::Refused(_) | ClientError::Lost(_) |
        ClientError::OutcomeUnknown { id: _, status: _ } => {} };
    let _ = (ClientError::status, ClientError::into_status);
    let _ = (Connection::peer, Connection::open, Connection::send, Connection::receive);
    let _ = (Session::begin, Session::hello, Session::clock_offset_ms, Session::next_until);
    |it: &TlsTarget| { let TlsTarget { addr: _, server_name: _, config: _, expected: _, hello: _ } = it; };
    let _ = (Watch::position, Watch::next_until);
    |it: &WriteId| { let WriteId { change: _, after: _ } = it; };
    |it: &Written| { let Written { id: _, revision: _ } = it; };
}

#[rustfmt::skip]
fn codec() {
    use skep::codec::{DecodeError, digest128};
    |it: &DecodeError| match it { DecodeError::Truncated | DecodeError::Trailing(_) | DecodeError::TooLong { length: _,
        limit: _ } | DecodeError::Newer { found: _, known: _ } | DecodeError::Unknown(_) | DecodeError::Malformed => {}
        };
}

#[rustfmt::skip]
fn codec_envelope() {
    use skep::codec::envelope::{VERSION, decode, encode, encode_into, encode_to_send};
}

#[rustfmt::skip]
fn codec_frame() {
    use skep::codec::frame::{END, FrameKind, HEADER, Header, INITIAL_CREDIT, write};
    |it: &FrameKind| match it { FrameKind::Hello | FrameKind::Request | FrameKind::Answer | FrameKind::Error |
        FrameKind::Credit | FrameKind::Cancel | FrameKind::Ping | FrameKind::Pong | FrameKind::Raft => {} };
    |it: &Header| { let Header { length: _, kind: _, flags: _, stream: _ } = it; };
    let _ = (Header::encode, Header::decode);
}

#[rustfmt::skip]
fn codec_raft_message() {
    use skep::codec::raft_message::{decode_all, encode_into};
}

#[rustfmt::skip]
fn codec_request() {
    use skep::codec::request::{Ping, Request, decode, encode, encode_head};
    |it: &Ping| { let Ping { sent_ns: _, wall_ms: _, sync_us: _, mark: _, disk: _ } = it; };
    let _ = (Ping::encode, Ping::decode);
    |it: &Request| { let Request { call: _, deadline_ms: _, forwarded: _, body: _ } = it; };
}

#[rustfmt::skip]
fn control() {
    use skep::control::{Backup, Context, Control, Decision, Feed, OUTLIVED, Watch, certificate_warning,
        certificate_warnings, clock_skew_ms, clock_words, decide_write, encode, even_managers, http, joining_status,
        locked_status, no_majority, nodes_attempt_id, object_id, query, root_warning};
    let _ = (Backup::new,);
    |it: &Context| { let Context { node_id: _, cluster_id: _, hostname: _, data_dir: _, version: _, sync_us: _, raft: _,
        links: _, full_disks: _, certificate: _, notices: _ } = it; };
    let _ = (Context::joining, Context::leader);
    |it: &Control| { let Control { context: _, .. } = it; };
    let _ = (Control::new, Control::store, Control::decide, Control::ended, Control::news, Control::pull);
    |it: &Decision| match it { Decision::Remembered(_) | Decision::Step(_) => {} };
    |it: &Feed| match it { Feed::Watch(_) | Feed::Backup(_) => {} };
    let _ = (Feed::holds, Feed::can_wait, Feed::has_news);
    let _ = (Watch::begin, Watch::has_snapshot, Watch::has_news, Watch::can_wait, Watch::pull);
}

#[rustfmt::skip]
fn control_redact() {
    use skep::control::redact::{is_internal, redact};
}

#[rustfmt::skip]
fn dispatcher() {
    use skep::dispatcher::{Session, item, report, reported, session};
    let _ = (Session::pull,);
}

#[rustfmt::skip]
fn dispatcher_presence() {
    use skep::dispatcher::presence::{Attendance, MISSED, Place, Presence, VOUCH};
    let _ = (Attendance::enter, Attendance::here, Attendance::led, Attendance::refusal, Attendance::vouch);
    let _ = (Place::refusal,);
    let _ = (Presence::new,);
}

#[rustfmt::skip]
fn net() {
    use skep::net::{Config, Credentials, Limits, NetHandle, NetInbox, channel, spawn};
    |it: &Config| { let Config { listen: _, unix: _, socket_group: _, http: _, node_id: _, cluster_id: _,
        credentials: _, limits: _, seed: _, metrics: _ } = it; };
    let _ = (Credentials::new, Credentials::replace);
    |it: &Limits| { let Limits { handshake: _, unauthenticated: _, unauthenticated_per_source: _, per_worker: _,
        local: _, http: _, accept_burst: _, streams: _, passed_on: _, queue_bytes: _, urgent_queue_bytes: _, ping: _,
        missed_pings: _, session_silence: _, unread: _ } = it; };
}

#[rustfmt::skip]
fn net_fuzz() {
    use skep::net::fuzz::{Frames, http_head};
    let _ = (Frames::next,);
}

#[rustfmt::skip]
fn net_handler() {
    use skep::net::handler::{Command, ConnectionId, Demotion, Handler, Incoming, Outbox, Reply, Shown, StreamId,
        Target};
    |it: &Command| match it { Command::Answer { stream: _, body: _, end: _ } | Command::Parts { stream: _, bodies: _ } |
        Command::Refuse { stream: _, status: _ } | Command::Call { token: _, to: _, call: _, deadline_ms: _,
        forwarded: _, body: _ } | Command::Grant { token: _, bytes: _ } | Command::Abandon { token: _ } | Command::Raft
        { to: _, body: _, urgent: _ } | Command::Peers(_) | Command::Redial | Command::Disconnect(_) | Command::TurnOut
        { node: _, raft_id: _, status: _ } | Command::Judge(_) | Command::Shutdown => {} };
    |it: &Demotion| match it { Demotion::None | Demotion::Perhaps | Demotion::Certain => {} };
    |it: &Incoming| { let Incoming { stream: _, caller: _, addr: _, forwarded: _, call: _, deadline: _, body: _ } = it;
        };
    |it: &Outbox| { let Outbox { commands: _ } = it; };
    let _ = (Outbox::refuse,);
    |it: &Reply| match it { Reply::Answer { body: _, end: _ } | Reply::Refused(_) | Reply::Lost { sent: _ } => {} };
    |it: &Shown| { let Shown { certificate_ends_ms: _, raft_id: _ } = it; };
    |it: &StreamId| { let StreamId { connection: _, stream: _ } = it; };
    |it: &Target| match it { Target::Node(_) | Target::Address(_, _) => {} };
}

#[rustfmt::skip]
fn net_requests() {
    use skep::net::requests::{Effect, Event, Leadership, Limits, Load, MAX_REBUILDS, NotProposed, Order, ProposalResult,
        Pull, Requests, Service, Step, Token, is_unreachable_joiner};
    |it: &Effect| match it { Effect::Answer { stream: _, body: _ } | Effect::Parts { stream: _, bodies: _ } |
        Effect::Refuse { stream: _, status: _ } | Effect::Propose { token: _, command: _ } | Effect::Read { token: _ } |
        Effect::Raft { token: _, order: _ } | Effect::Forward { token: _, to: _, call: _, deadline_ms: _, forwarded: _,
        body: _ } | Effect::Abandon { token: _ } | Effect::BackDial { token: _, node: _, addr: _ } |
        Effect::Elsewhere(_) => {} };
    |it: &Event| match it { Event::Request(_) | Event::Cancelled(_) | Event::Credit(_, _) | Event::Replied { token: _,
        reply: _ } | Event::Outcome { token: _, result: _ } | Event::ReadReady { token: _ } | Event::ReadFailed {
        token: _ } | Event::RaftResult { token: _, result: _ } | Event::Leadership(_) | Event::StoreMoved |
        Event::WrittenNearby(_) | Event::TurnEnded => {} };
    |it: &Leadership| { let Leadership { leader: _, serving: _, no_majority: _ } = it; };
    |it: &Limits| { let Limits { held: _, held_bytes: _, queued_bytes: _, requests: _, strangers: _, streams: _,
        sessions: _ } = it; };
    |it: &Load| { let Load { held: _, requests: _, streams: _ } = it; };
    let _ = (Load::show,);
    |it: &NotProposed| match it { NotProposed::NotLeader | NotProposed::Overloaded => {} };
    |it: &Order| match it { Order::Transfer { to: _ } | Order::Snapshot | Order::Join { node_id: _, addr: _,
        feature_level: _ } | Order::Leave { node_id: _, force: _, for_good: _ } | Order::SetAddress { node_id: _,
        addr: _ } => {} };
    |it: &ProposalResult| match it { ProposalResult::Applied(_) | ProposalResult::NotProposed(_) |
        ProposalResult::Refused(_) | ProposalResult::Lost | ProposalResult::Uncertain => {} };
    |it: &Pull| match it { Pull::Part(_) | Pull::Full | Pull::Searching | Pull::Idle(_) | Pull::Done | Pull::End(_) =>
        {} };
    |it: &Step<()>| match it { Step::Answer(_) | Step::Refuse(_) | Step::RefuseIfConfirmed(_) | Step::Barrier |
        Step::Propose(_) | Step::Rebuild | Step::Raft(_) | Step::Stream(_) | Step::Elsewhere => {} };
}

#[rustfmt::skip]
fn net_routes() {
    use skep::net::routes::{MAX_DEADLINE, Route, Served, check, check_forwarded, deadline, is_stranger, name, route};
    |it: &Route| { let Route { served: _, body_limit: _, deadline: _, forwardable: _, before_joining: _, repeatable: _,
        changes: _, .. } = it; };
    |it: &Served| match it { Served::Here | Served::Leader => {} };
}

#[rustfmt::skip]
fn net_run() {
    use skep::net::run::{Config, Credentials, Limits, NetHandle, NetInbox, channel, spawn};
}

#[rustfmt::skip]
fn node() {
    use skep::node::{Config, Node, NodeFile, Phase, StartError, StartFailure, Stopped, first_advertised, is_locked,
        is_member, is_worker, retired_logs};
    |it: &NodeFile| { let NodeFile { format: _, min_reader: _, phase: _, node_id: _, cluster_id: _, raft_id: _,
        advertise: _, lineage: _, parent_lineage: _, boot: _, profile: _, request: _, join: _, repaired: _, fenced: _,
        replaced_log: _, replaced_certificate: _, left: _ } = it; };
    let _ = (NodeFile::new,);
    |it: &Phase| match it { Phase::Founding | Phase::Joining | Phase::Restoring | Phase::Member | Phase::Worker => {} };
    |it: &StartFailure| match it { StartFailure::Internal | StartFailure::Refused | StartFailure::Unavailable |
        StartFailure::Damaged => {} };
    |it: &Stopped| match it { Stopped::Asked | Stopped::Removed | Stopped::Demoted | Stopped::Outlived(_) |
        Stopped::Fenced(_) | Stopped::Twice(_) | Stopped::Outvoted(_) | Stopped::Rotten(_) => {} };
}

#[rustfmt::skip]
fn node_fuzz() {
    use skep::node::fuzz::{DataDir, Greeting, Greetings, NodeFile, Phase, Verdict};
    let _ = (DataDir::retire, DataDir::forget_retired, DataDir::retired, DataDir::open, DataDir::open_on,
        DataDir::rescue, DataDir::path, DataDir::disk, DataDir::raft, DataDir::read, DataDir::write, DataDir::replace,
        DataDir::wipe_unfinished, DataDir::create_keys, DataDir::open_keys, DataDir::keys, DataDir::write_certificate,
        DataDir::renew_identity, DataDir::recover_identity, DataDir::read_text);
    |it: &Greeting| { let Greeting { hello: _, is_heard: _ } = it; };
    let _ = (Greetings::load, Greetings::judge, Greetings::meaning);
    |it: &Verdict| match it { Verdict::Welcome | Verdict::WelcomeNew(_) | Verdict::Refused(_) => {} };
}

#[rustfmt::skip]
fn node_greeting() {
    use skep::node::greeting::{Greeting, Greetings, Verdict, demotion, is_demoted, same_history, taken_out};
}

#[rustfmt::skip]
fn node_rebuild() {
    use skep::node::rebuild::{Heir, NEXT_LOG, ReplaceError, WriteError, finish, read_all, replace_log, succeed,
        write_log, write_next};
    |it: &Heir| { let Heir { node_id: _, addr: _, node: _, lock: _, voted: _, known: _ } = it; };
    |it: &ReplaceError| match it { ReplaceError::Undecided(_) | ReplaceError::Decided(_) => {} };
    |it: &WriteError| match it { WriteError::Io(_) | WriteError::Log(_) => {} };
}

#[rustfmt::skip]
fn node_recover() {
    use skep::node::recover::{Basis, Found, Recovered, Recovery};
    |it: &Basis| match it { Basis::Log | Basis::Snapshot => {} };
    |it: &Found| { let Found { node_id: _, cluster_id: _, lineage: _, last: _, uncommitted: _, unfinished: _,
        from_snapshot: _, left_out: _, revision: _, members: _, objects: _, addr: _ } = it; };
    |it: &Recovered| { let Recovered { lineage: _, parent: _, raft_id: _, addr: _, revision: _, aside: _, relocked: _,
        rerooted: _ } = it; };
    let _ = (Recovery::open, Recovery::found, Recovery::carry_out);
}

#[rustfmt::skip]
fn node_repair() {
    use skep::node::repair::{Repair, data_keys};
    let _ = (Repair::plan, Repair::what, Repair::carry_out);
}

#[rustfmt::skip]
fn node_restore() {
    use skep::node::restore::{NOT_TOLD, Restored, check, restore};
    |it: &Restored| { let Restored { node_id: _, raft_id: _, cluster_id: _, lineage: _, revision: _, addr: _ } = it; };
}

#[rustfmt::skip]
fn pki() {
    use skep::pki::{BACKDATED_MS, CLOCKS, Class, Identity, JoinToken, KeyFile, Keyring, LinkSettings, NodeIdentity,
        PkiError, PrivateKey, RootCa, RootFacts, TokenError, Trust, UNKNOWN_ROOT, UNLOCK_KEY_PREFIX, UnlockKey,
        UnlockKeyError, check_protocol, check_request, classify, client_config, clock_words, concerns_time, explain,
        generate_key, identity_of, identity_of_pem, issuer_of, manager_name, root_digest, root_facts, same_secret,
        server_config, server_name, signing_request};
    |it: &Class| match it { Class::None | Class::Valid(_) | Class::Expired(_) => {} };
    let _ = (Class::valid,);
    |it: &Identity| { let Identity { node_id: _, role: _, cluster_id: _, not_before_ms: _, not_after_ms: _ } = it; };
    let _ = (Identity::is_expired,);
    let _ = (JoinToken::generate, JoinToken::digest, JoinToken::secret_digest, JoinToken::object_id,
        JoinToken::verify_root);
    |it: &KeyFile| { let KeyFile { node_key: _, data_keys: _, rotate: _, renew: _, lock: _ } = it; };
    let _ = (KeyFile::new, KeyFile::follow, KeyFile::encode);
    let _ = (Keyring::newest, Keyring::of, Keyring::add, Keyring::is_held);
    |it: &LinkSettings| { let LinkSettings { server: _, client: _, issuer: _, .. } = it; };
    let _ = (LinkSettings::new, LinkSettings::trust_all_of, LinkSettings::check);
    let _ = (NodeIdentity::new, NodeIdentity::verify, NodeIdentity::verify_signed_by, NodeIdentity::verify_at_its_time,
        NodeIdentity::identity, NodeIdentity::chain_pem, NodeIdentity::key);
    |it: &PkiError| match it { PkiError::Token(_) | PkiError::RootMismatch { expected: _, found: _ } |
        PkiError::Unreadable { what: _ } | PkiError::TooLarge { what: _, limit: _ } | PkiError::UnsupportedKey {
        what: _, found: _ } | PkiError::RequestSignature | PkiError::KeyMismatch { what: _ } | PkiError::NotAnAuthority
        | PkiError::NoSuccessor | PkiError::UnfitRoot(_) | PkiError::UnknownIssuer | PkiError::RootExpired(_) |
        PkiError::NoIdentity(_) | PkiError::OtherSwarm | PkiError::OtherProtocol | PkiError::Tls(_) |
        PkiError::Signing(_) => {} };
    let _ = (PkiError::hint,);
    let _ = (PrivateKey::from_pem, PrivateKey::to_pem, PrivateKey::public);
    let _ = (RootCa::cross_sign, RootCa::succeeding, RootCa::rehearse, RootCa::generate, RootCa::load,
        RootCa::certificate_pem, RootCa::key, RootCa::issuer, RootCa::sign_request);
    |it: &RootFacts| { let RootFacts { pem: _, subject: _, not_before_ms: _, not_after_ms: _, issuer: _, path_length: _
        } = it; };
    |it: &TokenError| match it { TokenError::Prefix | TokenError::Version | TokenError::Parts | TokenError::Digest |
        TokenError::Secret => {} };
    let _ = (TokenError::hint,);
    |it: &Trust| match it { Trust::Roots(_) | Trust::Anything => {} };
    let _ = (UnlockKey::generate, UnlockKey::from_bytes, UnlockKey::expose, UnlockKey::to_text, UnlockKey::id);
    |it: &UnlockKeyError| match it { UnlockKeyError::Prefix | UnlockKeyError::Digits => {} };
}

#[rustfmt::skip]
fn pki_ca() {
    use skep::pki::ca::{BACKDATED_MS, ROOT_NAME, RootCa, RootFacts, check_request, root_facts};
}

#[rustfmt::skip]
fn pki_identity() {
    use skep::pki::identity::{Class, Identity, NodeIdentity, classify, identity_of, identity_of_pem, issuer_of};
}

#[rustfmt::skip]
fn pki_keyfile() {
    use skep::pki::keyfile::{KeyFile, KeyFileError, Lock, Locked, Read, Word, read};
    |it: &KeyFileError| match it { KeyFileError::Damaged(_) | KeyFileError::Newer { min_reader: _ } |
        KeyFileError::WrongKey => {} };
    |it: &Lock| { let Lock { key: _, version: _ } = it; };
    let _ = (Lock::judge,);
    let _ = (Locked::unlock,);
    |it: &Read| match it { Read::Open(_) | Read::Locked(_) => {} };
    |it: &Word| match it { Word::Old | Word::New | Word::Contradiction => {} };
}

#[rustfmt::skip]
fn pki_keys() {
    use skep::pki::keys::{PrivateKey, PublicKey, generate_key, signing_request};
}

#[rustfmt::skip]
fn pki_seal() {
    use skep::pki::seal::{DataKey, SALT_BYTES, SealBroken, SegmentKey, TAG_BYTES};
    let _ = (DataKey::generate, DataKey::from_bytes, DataKey::from_passphrase, DataKey::expose, DataKey::id);
    let _ = (SegmentKey::derive, SegmentKey::seal_in_place, SegmentKey::seal_slice, SegmentKey::open_in_place);
}

#[rustfmt::skip]
fn pki_tls() {
    use skep::pki::tls::{LinkSettings, PROTOCOL, Trust, check_protocol, client_config, manager_name, server_config,
        server_name};
}

#[rustfmt::skip]
fn pki_token() {
    use skep::pki::token::{JoinToken, TokenError, root_digest, same_secret};
}

#[rustfmt::skip]
fn raft() {
    use skep::raft::{Applied, Effects, Event, Fetch, FetchSnapshot, Leadership, Order, OrderResult, Outgoing,
        Replicated, Reply, Report, SnapshotMark, Stop, Timing, Token};
    |it: &Applied| { let Applied { position: _, members: _, mark: _, replicated: _, state_bytes: _ } = it; };
    |it: &Effects| { let Effects { messages: _, persist: _, install: _, apply: _, replies: _, fetch: _,
        create_snapshot: _, fetch_snapshot: _, compact: _, leadership: _, peers: _, stop: _, happened: _ } = it; };
    |it: &Event| match it { Event::Tick | Event::Peer { from: _, message: _ } | Event::Propose { token: _, command: _ }
        | Event::Read { token: _ } | Event::Order { token: _, order: _ } | Event::Persisted { number: _ } |
        Event::Applied(_) | Event::Fetched { fetch: _, entries: _ } | Event::SnapshotCreated { mark: _ } |
        Event::SnapshotFailed | Event::SnapshotFetched { position: _, bytes: _ } | Event::SnapshotNotFetched {
        position: _ } | Event::SnapshotServing { node: _ } | Event::Link { node: _, up: _, refused: _ } |
        Event::Unreachable { node: _ } | Event::Measured { node: _, rtt_us: _, sync_us: _, mark: _ } | Event::PeerDisk {
        node: _, level: _ } | Event::Retire { upto: _ } | Event::SnapshotUnreadable { position: _ } | Event::Unreadable
        { upto: _ } | Event::DiskSpace(_) | Event::OwnSync { sync_us: _ } | Event::Rotten { what: _ } | Event::Stopping
        => {} };
    |it: &Fetch| { let Fetch { low: _, high: _, max_bytes: _, .. } = it; };
    |it: &FetchSnapshot| { let FetchSnapshot { from: _, mark: _ } = it; };
    |it: &Leadership| { let Leadership { leader: _, serving: _, term: _ } = it; };
    |it: &OrderResult| match it { OrderResult::Done(_) | OrderResult::Refused(_) | OrderResult::Uncertain |
        OrderResult::Again => {} };
    |it: &Outgoing| { let Outgoing { to: _, message: _ } = it; };
    |it: &Replicated| { let Replicated { members: _, next_raft_id: _, settings: _ } = it; };
    |it: &Reply| match it { Reply::NotLeader(_) | Reply::Overloaded(_) | Reply::Refused(_, _) | Reply::Lost(_) |
        Reply::Uncertain(_) | Reply::ReadReady(_) | Reply::ReadFailed(_) | Reply::Order(_, _) => {} };
    |it: &SnapshotMark| { let SnapshotMark { position: _, configuration: _, bytes: _ } = it; };
    |it: &Stop| match it { Stop::Removed | Stop::Fenced(_) | Stop::Outvoted(_) | Stop::Rotten(_) => {} };
    |it: &Timing| { let Timing { tick_ms: _, election_ticks: _ } = it; };
    let _ = (Timing::of,);
}

#[rustfmt::skip]
fn raft_failover() {
    use skep::raft::failover::{Failover, Timeout, election_timeout, spread, turn};
    let _ = (Failover::leader_died, Failover::majority_returned, Failover::has_forgotten, Failover::timed_out,
        Failover::cause, Failover::duel_lost, Failover::cancel, Failover::deadline);
    let _ = (Timeout::get,);
}

#[rustfmt::skip]
fn raft_journal() {
    use skep::raft::journal::{Cause, Happened, Journal, KEPT};
    |it: &Cause| match it { Cause::Timeout | Cause::LeaderGone | Cause::Refused | Cause::MajorityBack | Cause::Alone =>
        {} };
    |it: &Happened| match it { Happened::Campaigned { term: _, cause: _ } | Happened::BecameLeader { term: _ } |
        Happened::Follows { leader: _, term: _ } | Happened::LostLeader { term: _ } | Happened::HandsOver { to: _ } |
        Happened::LinkUp { node: _ } | Happened::LinkDown { node: _, refused: _ } | Happened::Member { index: _,
        accepted: _, voters: _ } | Happened::SnapshotWritten { index: _, bytes: _ } | Happened::SnapshotFailed |
        Happened::SnapshotOffered { index: _ } | Happened::SnapshotNotFetched { index: _ } | Happened::SnapshotInstalled
        { index: _ } | Happened::SlowSync { times: _, ms: _ } | Happened::DiskStalled | Happened::HashesDiffer {
        index: _ } | Happened::Fenced => {} };
    let _ = (Happened::kind,);
    let _ = (Journal::show,);
}

#[rustfmt::skip]
fn raft_logger() {
    use skep::raft::logger::{logger};
}

#[rustfmt::skip]
fn raft_machine() {
    use skep::raft::machine::{Durable, Machine, Options, Pace};
    |it: &Durable| { let Durable { hard_state: _, last: _ } = it; };
    let _ = (Machine::new, Machine::step, Machine::finish, Machine::deadline, Machine::tick_interval,
        Machine::leadership, Machine::durable, Machine::last_mark, Machine::members, Machine::report,
        Machine::update_indexes);
    |it: &Options| { let Options { raft_id: _, node_id: _, lineage: _, profile: _, pace: _, seed: _, nonce: _, log: _,
        applied: _, replicated: _, log_bytes: _, log_ends: _, hard_state: _, persist_number: _ } = it; };
    |it: &Pace| { let Pace { busy_entries: _, window: _, batch: _, linger: _, lag: _ } = it; };
}

#[rustfmt::skip]
fn raft_orders() {
    use skep::raft::orders::{Orders, Proposed, Transfer, Wanted, WantedKind};
    |it: &Orders| { let Orders { waiting: _, proposed: _, transfer: _, snapshots: _, addresses: _ } = it; };
    let _ = (Orders::want, Orders::concerns, Orders::leadership_ended);
    |it: &Proposed| { let Proposed { token: _, index: _, term: _, change: _, node_id: _ } = it; };
    |it: &Transfer| { let Transfer { token: _, to: _, term: _, ended: _ } = it; };
    |it: &Wanted| { let Wanted { token: _, node_id: _, kind: _, force: _ } = it; };
    |it: &WantedKind| match it { WantedKind::Join(_) | WantedKind::Promote(_) | WantedKind::Remove | WantedKind::Leave
        => {} };
}

#[rustfmt::skip]
fn raft_reads() {
    use skep::raft::reads::{Reads, Token};
    let _ = (Reads::new, Reads::add, Reads::is_empty, Reads::len, Reads::can_begin, Reads::begin, Reads::confirm,
        Reads::ready, Reads::expire, Reads::next_retry);
}

#[rustfmt::skip]
fn raft_recover() {
    use skep::raft::recover::{RecoverError, Recovery, Snapshots, bootstrap, open, recover, replay};
    |it: &RecoverError| match it { RecoverError::Wal(_) | RecoverError::Read(_) | RecoverError::Snapshot { index: _,
        source: _ } | RecoverError::Mismatch { index: _ } | RecoverError::Apply(_) => {} };
    let _ = (RecoverError::is_rot,);
    |it: &Recovery| { let Recovery { applier: _, applied: _, log: _, hard_state: _, log_bytes: _, log_ends: _ } = it; };
    |it: &Snapshots| { let Snapshots { disk: _, dir: _, keys: _, lineage: _ } = it; };
    let _ = (Snapshots::load, Snapshots::is_whole, Snapshots::save);
}

#[rustfmt::skip]
fn raft_run() {
    use skep::raft::run::{Handle, Inbox, Input, Outlet, STOP_LIMIT, Workers, on_applied, on_durable, queues, replicated,
        spawn};
    let _ = (Handle::peer, Handle::request, Handle::turn, Handle::turn_before_log, Handle::wake_log, Handle::internal,
        Handle::link, Handle::report, Handle::durable, Handle::mark, Handle::events, Handle::turns, Handle::stop);
    |it: &Input| match it { Input::Event(_) | Input::Fetched { position: _, bytes: _, state: _ } => {} };
    |it: &Workers| { let Workers { wal: _, apply: _, reader: _ } = it; };
}

#[rustfmt::skip]
fn raft_storage() {
    use skep::raft::storage::{Fetch, LogView, SnapshotMark, entry_bytes};
    let _ = (LogView::new, LogView::first_in_memory, LogView::reaches, LogView::last, LogView::first,
        LogView::snapshot_mark, LogView::append, LogView::install, LogView::snapshot_created,
        LogView::set_configuration, LogView::compact, LogView::evict, LogView::term_at, LogView::take_fetches,
        LogView::fetched, LogView::drop_fetched, LogView::take_snapshot_wanted);
}

#[rustfmt::skip]
fn raft_validate() {
    use skep::raft::validate::{Invalid, Log, check};
    |it: &Invalid| match it { Invalid::Addressee | Invalid::LocalKind | Invalid::NoTerm | Invalid::Term |
        Invalid::Entries | Invalid::ContradictsCommitted | Invalid::AcknowledgesTooMuch | Invalid::Snapshot |
        Invalid::ReadContext | Invalid::LogLost => {} };
}

#[rustfmt::skip]
fn roles() {
    use skep::roles::{RETRY_MS, Roles, phase};
    let _ = (Roles::new,);
}

#[rustfmt::skip]
fn store() {
    use skep::store::{Cursor, ERA, Event, EventBatch, MAX_CANDIDATES, News, Prepared, ResolveError,
        SNAPSHOT_CHUNK_BYTES, Search, SnapshotDecoder, SnapshotEncoder, SnapshotError, State, Store, Stored,
        WatchError};
    let _ = (Cursor::lineage, Cursor::seen);
    |it: &Event| { let Event { action: _, object: _, old: _ } = it; };
    let _ = (Event::to_watch_event,);
    |it: &EventBatch| { let EventBatch { revision: _, events: _, encoded: _, bytes: _ } = it; };
    let _ = (EventBatch::new,);
    let _ = (News::revision, News::bytes_after, News::pass);
    let _ = (Prepared::new,);
    |it: &ResolveError| match it { ResolveError::NotFound | ResolveError::Ambiguous(_) => {} };
    |it: &Search| match it { Search::Few(_) | Search::Range(_, _) => {} };
    let _ = (SnapshotDecoder::new, SnapshotDecoder::push, SnapshotDecoder::finish);
    let _ = (SnapshotEncoder::new,);
    |it: &SnapshotError| match it { SnapshotError::Decode(_) | SnapshotError::Malformed(_) | SnapshotError::Truncated |
        SnapshotError::Count { expected: _, found: _ } | SnapshotError::ObjectChanged { kind: _, id: _ } |
        SnapshotError::Hash { expected: _, found: _ } => {} };
    let _ = (State::new, State::get, State::by_name, State::resolve, State::find, State::find_some, State::search,
        State::candidates, State::iter, State::count, State::is_large, State::bytes, State::all_bytes, State::cluster,
        State::revision, State::applied, State::lineage, State::members, State::member_of, State::configuration,
        State::next_raft_id, State::standing, State::is_revoked, State::revocations, State::is_removed_raft_id,
        State::floors, State::remembered, State::horizon, State::covers, State::hash, State::has_hash,
        State::recompute_hash, State::advance, State::is_out_of_cache, State::apply_change, State::defer, State::settle,
        State::apply_member_change, State::mark_leaving, State::set_address, State::mark);
    let _ = (Store::new, Store::snapshot, Store::revision, Store::ring_bytes, Store::most_watched, Store::install,
        Store::view_and_watch, Store::watch_from, Store::poll, Store::news);
    |it: &Stored| { let Stored { object: _, hash: _, bytes: _ } = it; };
    let _ = (Stored::new,);
    |it: &WatchError| match it { WatchError::TooOld { oldest: _ } | WatchError::OtherLineage => {} };
}

#[rustfmt::skip]
fn store_scrub() {
    use skep::store::scrub::{Pace, Pass, Progress, Rot, Scrub, Scrubber, spawn};
    |it: &Pace| { let Pace { slice_bytes: _, pause: _, rest: _, every: _ } = it; };
    let _ = (Pace::PRODUCT,);
    |it: &Progress| match it { Progress::More | Progress::Passed => {} };
    |it: &Rot| match it { Rot::Object { kind: _, id: _ } | Rot::Place { kind: _, key: _, found: _ } | Rot::Changes {
        expected: _, found: _ } | Rot::Sum { expected: _, found: _ } => {} };
    let _ = (Scrubber::step, Scrubber::checked);
}

#[rustfmt::skip]
fn store_watch() {
    use skep::store::watch::{Cursor, Event, EventBatch, Events, News, Unseen, WatchError};
    |it: &Events| match it { Events::One(_) | Events::Others(_) => {} };
    let _ = (Unseen::all, Unseen::named);
}

#[rustfmt::skip]
fn store_watch_check() {
    use skep::store::watch::check::{CHECKS, History, Violation, Watched, all, atomic, bookmarked, filtered, old_value,
        ordered, reliable, resumable, told_apart, unique};
    let _ = (History::new, History::record, History::revision);
    |it: &Violation| { let Violation { promise: _, revision: _, detail: _ } = it; };
    |it: &Watched| { let Watched { from: _, wants: _, shows: _, include_old: _, items: _ } = it; };
}

#[rustfmt::skip]
fn sys_entropy() {
    use skep::sys::entropy::{Entropy, OsEntropy, SeededEntropy};
    let _ = (SeededEntropy::new, SeededEntropy::below);
}

#[rustfmt::skip]
fn sys_faults() {
    use skep::sys::faults::{Fault, Planted, plant, planted};
    |it: &Fault| match it { Fault::WriteNotSynced | Fault::VoteNotWritten | Fault::SegmentNameNotSynced |
        Fault::SnapshotNameNotSynced | Fault::CommitBeyondEntries | Fault::TornTailLeft | Fault::DamageCutOff |
        Fault::TruncationForgotten | Fault::SnapshotUnrecorded | Fault::LeaderCountsUnsynced |
        Fault::LeaderOfUnsyncedTerm | Fault::AppendAnsweredBeforeSync | Fault::VoteAnsweredBeforeSync |
        Fault::HeartbeatOfUnsyncedTerm | Fault::SnapshotWithoutHardState | Fault::MembershipBeforeCommitSynced |
        Fault::MembershipAtProposal | Fault::NoPreVote | Fault::NoCheckQuorum | Fault::StaleRead |
        Fault::LeaderReadsAlone | Fault::ReadBeforeApplied | Fault::LateReadInRound | Fault::ServesBeforeOwnTerm |
        Fault::StrangersNotHeard | Fault::EmptyLogVotes | Fault::EarlyVotesTaken | Fault::LostLogUnnoticed |
        Fault::RolledBackWelcome | Fault::SnapshotWithoutReceiver | Fault::SnapshotFailureUntold |
        Fault::SameElectionTimeouts | Fault::LostDuelWaits | Fault::LeaderDeathUnnoticed | Fault::StalledLeaderStays |
        Fault::DivergenceUnnoticed | Fault::QuorumUnguarded | Fault::WorkerWhileMember | Fault::LineageKept |
        Fault::RevisionNotRaised | Fault::TailNotRaised | Fault::RecoveredToCommit | Fault::RecoveryForgetsChanges |
        Fault::ClockInApply | Fault::AppliedTwice | Fault::RepeatedChangeApplied | Fault::ChangeForgottenEarly |
        Fault::SnapshotForgetsChanges | Fault::RefusalTakesRevision | Fault::RefusedChangeHalfDone |
        Fault::VersionUnchecked | Fault::RequireUnchecked | Fault::NameUnchecked | Fault::NameIndexStale |
        Fault::TermUnchecked | Fault::RaftIdReused | Fault::EventsOutOfOrder | Fault::EventsMissing |
        Fault::WatchGapAtInstall => {} };
    let _ = (Fault::ALL,);
}

#[rustfmt::skip]
fn sys_files() {
    use skep::sys::files::{DIRECT_ALIGN, Disk, File, RealDisk, read, replace};
}

#[rustfmt::skip]
fn sys_heavy() {
    use skep::sys::heavy::{Heavy};
}

#[rustfmt::skip]
fn sys_limits() {
    use skep::sys::limits::{allow_open_files, forbid_core_dumps};
}

#[rustfmt::skip]
fn sys_memory() {
    use skep::sys::memory::{grown};
}

#[rustfmt::skip]
fn sys_metrics() {
    use skep::sys::metrics::{Counter, Gauge, Histogram, Metrics};
    let _ = (Counter::add, Counter::get);
    let _ = (Gauge::set_limit, Gauge::limit, Gauge::set, Gauge::add, Gauge::sub, Gauge::get);
    let _ = (Histogram::record, Histogram::recent_median_us, Histogram::count, Histogram::quantile_us);
    let _ = (Metrics::counter, Metrics::gauge, Metrics::queue, Metrics::queues, Metrics::histogram, Metrics::remove,
        Metrics::render);
}

#[rustfmt::skip]
fn sys_queue() {
    use skep::sys::queue::{Bell, Full, Latest, Received, Receiver, Sender, Waiter, Waker, bell, bounded};
    let _ = (Bell::ring,);
    |it: &Received<()>| match it { Received::Item(_) | Received::TimedOut | Received::Closed => {} };
    let _ = (Waiter::wait_until,);
    let _ = (Waker::wake,);
}

#[rustfmt::skip]
fn sys_stage() {
    use skep::sys::stage::{Stage};
}

#[rustfmt::skip]
fn sys_thread() {
    use skep::sys::thread::{Thread, abort, last_words, pipe, spawn, spawn_background};
    let _ = (Thread::join, Thread::name, Thread::is_finished);
}

#[rustfmt::skip]
fn sys_time() {
    use skep::sys::time::{Instant, distrust_before, monotonic, set_floor, unset, wall_ms, wind};
    let _ = (Instant::from_nanos, Instant::as_nanos, Instant::since);
}

#[rustfmt::skip]
fn term() {
    use skep::term::{Effect, Ended, Event, MAX_UNDER_WAY, Machine, News, Request, Service, View, Work};
    |it: &Effect| match it { Effect::Propose { token: _, change: _ } | Effect::RemoveMember { token: _, node_id: _ } |
        Effect::Transfer { token: _, to: _ } => {} };
    let _ = (Effect::token,);
    |it: &Ended| match it { Ended::Committed(_) | Ended::Refused(_) | Ended::Done | Ended::Declined(_) |
        Ended::Uncertain => {} };
    |it: &Event| match it { Event::Look { state: _, here: _, reachable: _ } | Event::Outcome { token: _, result: _ } =>
        {} };
    let _ = (Machine::new, Machine::next_token, Machine::concerns, Machine::next_deadline, Machine::notices,
        Machine::look, Machine::ended);
    |it: &News| { let News { everything: _, kinds: _ } = it; };
    |it: &Request| { let Request { token: _, work: _ } = it; };
    |it: &View| { let View { now_ms: _, state: _, here: _, reachable: _ } = it; };
    |it: &Work| match it { Work::Propose(_) | Work::RemoveMember(_) | Work::Transfer(_) => {} };
}

#[rustfmt::skip]
fn types() {
    use skep::types::{Caller, Change, ChangeId, ClusterId, Code, Expect, Index, Kind, Lineage, Member, MemberChange,
        MemberRole, NodeId, Object, ObjectId, Operation, Outcome, Position, RaftId, Refusal, Revision, Role, Selector,
        Standing, Status, Term, Timestamp};
    |it: &Caller| match it { Caller::Local | Caller::Anonymous | Caller::Node { node_id: _, role: _, cluster_id: _,
        expired: _ } => {} };
    let _ = (Caller::node_id, Caller::acting, Caller::is_manager);
    |it: &Change| { let Change { id: _, after: _, time: _, term: _, operations: _ } = it; };
    let _ = (Change::written,);
    let _ = (ChangeId::ordered,);
    |it: &Code| match it { Code::InvalidArgument | Code::NotFound | Code::AlreadyExists | Code::Aborted |
        Code::FailedPrecondition | Code::PermissionDenied | Code::Unauthenticated | Code::ResourceExhausted |
        Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::OutOfRange | Code::Unimplemented |
        Code::Internal => {} };
    let _ = (Code::name, Code::is_transient);
    |it: &Expect| match it { Expect::Present | Expect::Version(_) | Expect::Absent => {} };
    let _ = (Index::next,);
    |it: &Kind| match it { Kind::Node | Kind::Service | Kind::Task | Kind::Network | Kind::Cluster | Kind::Secret |
        Kind::Config | Kind::Extension | Kind::Resource | Kind::Volume | Kind::Token => {} };
    let _ = (Kind::ALL, Kind::name, Kind::parse, Kind::has_unique_names);
    |it: &Member| { let Member { raft_id: _, node_id: _, addr: _, role: _ } = it; };
    |it: &MemberChange| match it { MemberChange::AddLearner { raft_id: _, node_id: _, addr: _ } | MemberChange::Promote
        { raft_id: _ } | MemberChange::Remove { raft_id: _ } | MemberChange::Leave { raft_id: _ } => {} };
    |it: &MemberRole| match it { MemberRole::Voter | MemberRole::Learner => {} };
    |it: &Object| match it { Object::Node(_) | Object::Service(_) | Object::Task(_) | Object::Network(_) |
        Object::Cluster(_) | Object::Secret(_) | Object::Config(_) | Object::Extension(_) | Object::Resource(_) |
        Object::Volume(_) | Object::Token(_) => {} };
    let _ = (Object::kind, Object::id, Object::meta, Object::meta_mut, Object::name, Object::name_bytes,
        Object::has_name, Object::has_name_prefix, Object::has_id_prefix, Object::is_resource_of, Object::labels,
        Object::indices, Object::task_spec, Object::referenced_networks, Object::referenced_secrets,
        Object::referenced_configs);
    |it: &Operation| match it { Operation::Create(_) | Operation::Update(_) | Operation::Remove { kind: _, id: _,
        version: _ } | Operation::Require { kind: _, id: _, expect: _ } | Operation::RequireNone { kind: _, any_of: _ }
        | Operation::UseToken(_) | Operation::Revoke { node: _, until: _ } => {} };
    |it: &Outcome| match it { Outcome::Committed(_) | Outcome::Refused(_) | Outcome::Forgotten => {} };
    |it: &Position| { let Position { term: _, index: _ } = it; };
    let _ = (RaftId::next,);
    |it: &Refusal| match it { Refusal::OutOfSequence { kind: _, id: _, found: _ } | Refusal::Exists { kind: _, id: _ } |
        Refusal::NameConflict { kind: _, holder: _ } | Refusal::NotFound { kind: _, id: _ } | Refusal::Referenced {
        kind: _, by: _ } | Refusal::TermChanged | Refusal::Invalid(_) | Refusal::TokenSpent { id: _ } => {} };
    let _ = (Revision::next,);
    |it: &Role| match it { Role::Worker | Role::Manager => {} };
    let _ = (Role::organizational_unit, Role::name);
    |it: &Selector| match it { Selector::All | Selector::IdPrefix(_) | Selector::Name(_) | Selector::NamePrefix(_) |
        Selector::Service(_) | Selector::Node(_) | Selector::Slot(_, _) | Selector::DesiredState(_) |
        Selector::TaskState(_) | Selector::Role(_) | Selector::Membership(_) | Selector::Kind(_) |
        Selector::ReferencedNetwork(_) | Selector::ReferencedSecret(_) | Selector::ReferencedConfig(_) |
        Selector::Custom { index: _, value: _ } | Selector::CustomPrefix { index: _, prefix: _ } => {} };
    let _ = (Selector::matches,);
    |it: &Standing| match it { Standing::Unknown | Standing::Worker | Standing::Manager | Standing::Removed => {} };
    |it: &Status| { let Status { code: _, message: _, hint: _, hopeless: _ } = it; };
    let _ = (Status::removed, Status::is_removal, Status::demoted, Status::is_demotion);
    let _ = (Term::next,);
}

#[rustfmt::skip]
fn types_api() {
    use skep::types::api::{Action, Admin, Answer, Autolock, BackupInfo, BackupRequest, Call, CertificateReport,
        ChangeReport, Diagnosis, DiskLevel, DiskSpace, FEATURE_LEVEL, FORGOTTEN, Filter, Forwarded, Hello, IssueRequest,
        JoinAnswer, JoinRequest, LeaveRequest, LinkReport, MAX_ROTATION_NODES, MemberReport, NewRoot, PAGE_BYTES,
        PAGE_OBJECTS, PROTOCOL, Progress, Query, QueryKind, QueueReport, RaftEvent, RaftReport, RaftState,
        ReportRequest, ResolveAddress, RootCaReport, RootCertificate, RotationNode, RotationReport, SessionItem,
        SessionRequest, SetAddressRequest, SnapshotRequest, StatusReport, UnlockRequest, WatchEvent, WatchItem,
        WatchRequest, Write, WriteRequest};
    |it: &Action| match it { Action::Create | Action::Update | Action::Remove => {} };
    |it: &Admin| match it { Admin::Transfer { to: _ } | Admin::Snapshot | Admin::Leave { force: _ } |
        Admin::RotateDataKey => {} };
    |it: &Answer| match it { Answer::Done | Answer::Written { id: _, revision: _ } | Answer::Status(_) |
        Answer::Members(_) | Answer::Raft(_) | Answer::Objects { objects: _, more: _ } | Answer::Object(_) |
        Answer::Token(_) | Answer::Change(_) | Answer::Address(_) | Answer::Leader(_) | Answer::SnapshotWritten {
        position: _, bytes: _ } | Answer::Root { root: _ } | Answer::Certificate { node_id: _, chain: _, role: _ } |
        Answer::Joined(_) | Answer::Diagnosis(_) | Answer::RootCa(_) | Answer::UnlockKey { key: _, version: _ } |
        Answer::Searched { objects: _, after: _ } => {} };
    |it: &Autolock| match it { Autolock::Off | Autolock::On { key: _ } => {} };
    |it: &BackupInfo| { let BackupInfo { created_at: _, version: _, node_id: _, cluster_id: _, lineage: _, position: _,
        revision: _, members: _, feature_level: _, hash: _ } = it; };
    |it: &BackupRequest| { let BackupRequest { stale: _ } = it; };
    |it: &Call| match it { Call::Query | Call::Write | Call::Watch | Call::Admin | Call::Backup | Call::Diagnose |
        Call::Unlock | Call::Snapshot | Call::ResolveAddress | Call::Health | Call::Join | Call::Leave |
        Call::SetAddress | Call::GetRoot | Call::Issue | Call::CertificateStatus | Call::Report | Call::Session |
        Call::Vouch | Call::GetUnlockKey => {} };
    let _ = (Call::ALL, Call::from_number, Call::is_stream);
    |it: &CertificateReport| { let CertificateReport { role: _, expires_at: _, renews_at: _, trouble: _ } = it; };
    |it: &ChangeReport| match it { ChangeReport::Committed(_) | ChangeReport::Refused(_) | ChangeReport::NotApplied |
        ChangeReport::Forgotten => {} };
    |it: &Diagnosis| { let Diagnosis { pid: _, version: _, node_id: _, boot: _, uptime_ms: _, joined: _, raft: _,
        sync_count: _, sync_p50_us: _, sync_p99_us: _, queues: _, events: _, metrics: _ } = it; };
    |it: &DiskLevel| match it { DiskLevel::Ok | DiskLevel::Low | DiskLevel::Full => {} };
    |it: &DiskSpace| { let DiskSpace { level: _, free_bytes: _, reserve_bytes: _, segments: _, needed_bytes: _, dir: _ }
        = it; };
    |it: &Filter| { let Filter { names: _, name_prefixes: _, id_prefixes: _, labels: _, kinds: _ } = it; };
    |it: &Forwarded| { let Forwarded { caller: _, addr: _ } = it; };
    |it: &Hello| { let Hello { protocol: _, cluster_id: _, node_id: _, raft_id: _, lineage: _, boot: _, nonce: _,
        last: _, advertise: _, feature_level: _, revision: _ } = it; };
    |it: &IssueRequest| { let IssueRequest { change: _, after: _, csr: _, token: _, role: _, description: _,
        availability: _ } = it; };
    |it: &JoinAnswer| { let JoinAnswer { raft_id: _, advertise: _, lineage: _, profile: _, members: _ } = it; };
    |it: &JoinRequest| { let JoinRequest { advertise: _, feature_level: _ } = it; };
    |it: &LeaveRequest| { let LeaveRequest { node_id: _, force: _ } = it; };
    |it: &LinkReport| { let LinkReport { node_id: _, addr: _, alive: _, rtt_us: _, clock_offset_ms: _, sync_us: _,
        disk_low: _ } = it; };
    |it: &MemberReport| { let MemberReport { node_id: _, raft_id: _, name: _, addr: _, role: _, leader: _, reachable: _,
        matched: _, rtt_us: _ } = it; };
    |it: &NewRoot| { let NewRoot { certificate: _, key: _, join_tokens: _ } = it; };
    |it: &Progress| { let Progress { raft_id: _, matched: _, state: _, heard_ms: _ } = it; };
    |it: &Query| { let Query { stale: _, what: _ } = it; };
    let _ = (Query::list_is_stale, Query::is_for_report);
    |it: &QueryKind| match it { QueryKind::Status | QueryKind::Members | QueryKind::Raft | QueryKind::List(_, _, _) |
        QueryKind::Inspect(_, _) | QueryKind::Token(_) | QueryKind::Change(_, _) | QueryKind::RootCa |
        QueryKind::UnlockKey => {} };
    |it: &QueueReport| { let QueueReport { name: _, depth: _, capacity: _ } = it; };
    |it: &RaftEvent| { let RaftEvent { age_ms: _, kind: _, text: _ } = it; };
    |it: &RaftReport| { let RaftReport { raft_id: _, state: _, leader: _, last_leader: _, leaderless_ms: _, serving: _,
        term: _, commit: _, applied: _, first: _, last: _, snapshot: _, log_bytes: _, elections: _, members: _,
        progress: _, reachable: _, alarms: _, unsynced_ms: _, disk: _ } = it; };
    |it: &RaftState| match it { RaftState::Leader | RaftState::Follower | RaftState::Candidate | RaftState::Learner |
        RaftState::Joining | RaftState::Worker => {} };
    |it: &ReportRequest| { let ReportRequest { change: _, after: _, description: _, issuer: _, addr: _ } = it; };
    |it: &ResolveAddress| { let ResolveAddress { raft_id: _ } = it; };
    |it: &RootCaReport| { let RootCaReport { digest: _, roots: _, has_key: _, rotation: _ } = it; };
    |it: &RootCertificate| { let RootCertificate { digest: _, issuer: _, subject: _, not_before: _, not_after: _,
        certificate: _ } = it; };
    |it: &RotationNode| { let RotationNode { node_id: _, name: _, role: _, standing: _, since: _, connected: _,
        error: _, in_skip_list: _ } = it; };
    |it: &RotationReport| { let RotationReport { root: _, started_at: _, total: _, converged: _, waiting: _,
        waiting_for: _, skipped: _ } = it; };
    |it: &SessionItem| { let SessionItem { role: _, desired_role: _, member: _, renew: _, roots: _, managers: _ } = it;
        };
    |it: &SessionRequest| { let SessionRequest { description: _, issuer: _ } = it; };
    |it: &SetAddressRequest| { let SetAddressRequest { addr: _ } = it; };
    |it: &SnapshotRequest| { let SnapshotRequest { position: _, offset: _ } = it; };
    |it: &StatusReport| { let StatusReport { node_id: _, name: _, cluster_id: _, state: _, role: _, leader: _,
        leader_name: _, term: _, commit: _, applied: _, revision: _, voters: _, reachable: _, tolerates: _,
        leaderless_ms: _, version: _, warnings: _, links: _, manager: _, certificate: _ } = it; };
    |it: &UnlockRequest| { let UnlockRequest { key: _ } = it; };
    |it: &WatchEvent| { let WatchEvent { action: _, object: _, old: _ } = it; };
    |it: &WatchItem| match it { WatchItem::Snapshot { objects: _ } | WatchItem::Begin { lineage: _, revision: _ } |
        WatchItem::Change { revision: _, events: _ } | WatchItem::Mark { revision: _ } => {} };
    |it: &WatchRequest| { let WatchRequest { from: _, skip_snapshot: _, kinds: _, filter: _, include_old: _ } = it; };
    |it: &Write| match it { Write::CreateConfig { name: _, labels: _, data: _ } | Write::CreateSecret { name: _,
        labels: _, data: _ } | Write::UpdateLabels { kind: _, object: _, set: _, remove: _, if_version: _ } |
        Write::CreateExtension { name: _, description: _, labels: _ } | Write::CreateResource { name: _, kind: _,
        labels: _, indices: _, payload: _ } | Write::UpdateResource { object: _, payload: _, labels: _, indices: _,
        if_version: _ } | Write::Remove { kind: _, object: _, if_version: _ } | Write::UpdateCluster {
        snapshot_bytes: _, keep_bytes: _, node_certificate_expiry_ms: _, expired_grace_ms: _, approve_joins: _,
        if_version: _, autolock: _ } | Write::RotateToken { role: _, token: _ } | Write::CreateToken { role: _,
        labels: _, ttl_ms: _, uses: _, token: _ } | Write::RemoveToken { token: _ } | Write::ApproveNode { node: _ } |
        Write::UpdateNode { node: _, role: _, availability: _, set: _, remove: _, if_version: _ } | Write::RemoveNode {
        node: _, force: _ } | Write::RotateRoot { root: _, skip: _, resume: _ } | Write::RotateUnlockKey { key: _ } =>
        {} };
    |it: &WriteRequest| { let WriteRequest { change: _, after: _, write: _ } = it; };
}

#[rustfmt::skip]
fn types_base64() {
    use skep::types::base64::{capacity, decode, decode_into, encode, encode_into};
}

#[rustfmt::skip]
fn types_change() {
    use skep::types::change::{Change, Expect, InvalidChange, Operation, Outcome, Refusal};
    |it: &InvalidChange| match it { InvalidChange::Empty | InvalidChange::LabelsTooLarge | InvalidChange::NameMissing =>
        {} };
}

#[rustfmt::skip]
fn types_error() {
    use skep::types::error::{Code, Status};
}

#[rustfmt::skip]
fn types_ids() {
    use skep::types::ids::{ChangeId, ClusterId, ID_LENGTH, Index, Lineage, NodeId, ObjectId, ParseIdError, RaftId,
        Revision, Term, Timestamp, base36, parse_base36, prefix_range};
}

#[rustfmt::skip]
fn types_limits() {
    use skep::types::limits::{MAX_CHANGE_BYTES, MAX_CONFIG_BYTES, MAX_FRAME_BYTES, MAX_LABEL_BYTES,
        MAX_REMEMBERED_BYTES, MAX_REMEMBERED_CHANGES, MAX_SECRET_BYTES, MAX_UNAUTHENTICATED_FRAME_BYTES,
        WATCH_RING_BYTES, WATCH_RING_BYTES_SDCARD};
}

#[rustfmt::skip]
fn types_log() {
    use skep::types::log::{Command, Configuration, Position, StateHash};
    |it: &Command| match it { Command::Change(_) | Command::SetAddress { raft_id: _, node_id: _, addr: _ } |
        Command::Mark { floors: _ } => {} };
    |it: &Configuration| { let Configuration { voters: _, learners: _ } = it; };
    |it: &StateHash| { let StateHash { index: _, revision: _, sum: _ } = it; };
}

#[rustfmt::skip]
fn types_member() {
    use skep::types::member::{Caller, Member, MemberChange, MemberRole, Role, Standing};
}

#[rustfmt::skip]
fn types_object() {
    use skep::types::object::{AcceptancePolicy, AddressFamily, Annotations, Apparmor, Availability, BindOptions,
        CaSettings, CapacityRange, Certificate, Cluster, ClusterSpec, Config, ConfigReference, ConfigSpec,
        ContainerSpec, ContainerStatus, CredentialSpec, DnsConfig, Driver, EncryptionKey, Endpoint, EndpointSpec,
        Extension, ExternalCa, FailureAction, FileTarget, GenericResource, HealthConfig, Ipam, IpamConfig, Isolation,
        IssuanceState, JobStatus, JoinTokens, Kind, MANAGER_SUBSYSTEM, MembershipState, Meta, Mount, MountConsistency,
        MountKind, MountPropagation, Network, NetworkAttachment, NetworkAttachmentConfig, NetworkSpec, Node,
        NodeCsiInfo, NodeDescription, NodeSpec, NodeState, NodeStatus, Object, PackedResource, Placement, Platform,
        PortConfig, Privileges, Profile, Protocol, PublishMode, RaftSettings, ResolutionMode, Resource, ResourceLimits,
        ResourceReference, ResourceReferenceKind, ResourceRequirements, ResourceReservations, RestartCondition,
        RestartPolicy, RootCa, RootRotation, RotationProgress, Runtime, Seccomp, Secret, SecretReference, SecretSpec,
        SelinuxContext, Sensitive, Service, ServiceMode, ServiceSpec, Standing, Task, TaskSpec, TaskState, TaskStatus,
        TmpfsOptions, Token, TokenEnd, TopologyRequirement, Ulimit, UpdateConfig, UpdateOrder, UpdateState,
        UpdateStatus, VirtualIp, Volume, VolumeAccess, VolumeAccessMode, VolumeAttachment, VolumeAvailability,
        VolumeInfo, VolumeOptions, VolumePublishState, VolumePublishStatus, VolumeScope, VolumeSecret, VolumeSharing,
        VolumeSpec, leaves_majority};
    |it: &AcceptancePolicy| { let AcceptancePolicy { role: _, autoaccept: _ } = it; };
    |it: &AddressFamily| match it { AddressFamily::Unknown | AddressFamily::Ipv4 | AddressFamily::Ipv6 => {} };
    |it: &Annotations| { let Annotations { name: _, labels: _, indices: _ } = it; };
    |it: &Apparmor| match it { Apparmor::Default | Apparmor::Disabled => {} };
    |it: &Availability| match it { Availability::Active | Availability::Pause | Availability::Drain => {} };
    |it: &BindOptions| { let BindOptions { propagation: _, non_recursive: _, create_mountpoint: _,
        read_only_non_recursive: _, read_only_force_recursive: _ } = it; };
    |it: &CaSettings| { let CaSettings { node_certificate_expiry_ms: _, external_cas: _, signing_ca_certificate: _,
        signing_ca_key: _, force_rotate: _, expired_grace_ms: _ } = it; };
    let _ = (CaSettings::VALIDITY, CaSettings::EXPIRED_GRACE);
    |it: &CapacityRange| { let CapacityRange { required_bytes: _, limit_bytes: _ } = it; };
    |it: &Certificate| { let Certificate { role: _, csr: _, state: _, error: _, certificate: _, issuer: _,
        expires_at: _, reported_issuer: _, in_use: _, approved_until: _ } = it; };
    let _ = (Certificate::none,);
    |it: &Cluster| { let Cluster { id: _, meta: _, spec: _, root_ca: _, network_bootstrap_keys: _,
        encryption_key_lamport_clock: _, unlock_keys: _, fips: _, default_address_pool: _, subnet_size: _,
        vxlan_udp_port: _, feature_level: _ } = it; };
    let _ = (Cluster::new, Cluster::unlock_key, Cluster::set_unlock_key);
    |it: &ClusterSpec| { let ClusterSpec { annotations: _, task_history_retention_limit: _, raft: _,
        heartbeat_period_ms: _, ca: _, default_log_driver: _, auto_lock_managers: _, acceptance_policies: _ } = it; };
    |it: &Config| { let Config { id: _, meta: _, spec: _ } = it; };
    |it: &ConfigReference| { let ConfigReference { config_id: _, config_name: _, target: _ } = it; };
    |it: &ConfigSpec| { let ConfigSpec { annotations: _, data: _, templating: _ } = it; };
    |it: &ContainerSpec| { let ContainerSpec { image: _, labels: _, command: _, args: _, hostname: _, env: _, dir: _,
        user: _, groups: _, privileges: _, init: _, tty: _, open_stdin: _, read_only: _, stop_signal: _, mounts: _,
        stop_grace_period_ms: _, registry_auth: _, secrets: _, configs: _, hosts: _, dns: _, healthcheck: _,
        isolation: _, pids_limit: _, sysctls: _, capability_add: _, capability_drop: _, ulimits: _, oom_score_adj: _ } =
        it; };
    |it: &ContainerStatus| { let ContainerStatus { container_id: _, pid: _, exit_code: _ } = it; };
    |it: &CredentialSpec| match it { CredentialSpec::File(_) | CredentialSpec::Registry(_) | CredentialSpec::Config(_)
        => {} };
    |it: &DnsConfig| { let DnsConfig { nameservers: _, search: _, options: _ } = it; };
    |it: &Driver| { let Driver { name: _, options: _ } = it; };
    |it: &EncryptionKey| { let EncryptionKey { subsystem: _, algorithm: _, key: _, lamport_time: _ } = it; };
    |it: &Endpoint| { let Endpoint { spec: _, ports: _, virtual_ips: _ } = it; };
    |it: &EndpointSpec| { let EndpointSpec { mode: _, ports: _ } = it; };
    |it: &Extension| { let Extension { id: _, meta: _, annotations: _, description: _ } = it; };
    |it: &ExternalCa| { let ExternalCa { url: _, options: _, certificate: _ } = it; };
    |it: &FailureAction| match it { FailureAction::Pause | FailureAction::Continue | FailureAction::Rollback => {} };
    |it: &FileTarget| { let FileTarget { name: _, uid: _, gid: _, mode: _ } = it; };
    |it: &GenericResource| match it { GenericResource::Discrete { kind: _, value: _ } | GenericResource::Named {
        kind: _, value: _ } => {} };
    |it: &HealthConfig| { let HealthConfig { test: _, interval_ms: _, timeout_ms: _, retries: _, start_period_ms: _,
        start_interval_ms: _ } = it; };
    |it: &Ipam| { let Ipam { driver: _, configs: _ } = it; };
    |it: &IpamConfig| { let IpamConfig { family: _, subnet: _, range: _, gateway: _, reserved: _ } = it; };
    |it: &Isolation| match it { Isolation::Default | Isolation::Process | Isolation::Hyperv => {} };
    |it: &IssuanceState| match it { IssuanceState::Unknown | IssuanceState::Renew | IssuanceState::Pending |
        IssuanceState::Issued | IssuanceState::Failed | IssuanceState::Rotate => {} };
    |it: &JobStatus| { let JobStatus { iteration: _, last_execution: _ } = it; };
    |it: &JoinTokens| { let JoinTokens { worker: _, manager: _ } = it; };
    |it: &MembershipState| match it { MembershipState::Pending | MembershipState::Accepted | MembershipState::Leaving =>
        {} };
    |it: &Meta| { let Meta { version: _, created_at: _, updated_at: _ } = it; };
    |it: &Mount| { let Mount { kind: _, source: _, target: _, read_only: _, consistency: _ } = it; };
    |it: &MountConsistency| match it { MountConsistency::Default | MountConsistency::Consistent |
        MountConsistency::Cached | MountConsistency::Delegated => {} };
    |it: &MountKind| match it { MountKind::Bind(_) | MountKind::Volume(_) | MountKind::Tmpfs(_) | MountKind::Npipe |
        MountKind::Cluster => {} };
    |it: &MountPropagation| match it { MountPropagation::Rprivate | MountPropagation::Private |
        MountPropagation::Rshared | MountPropagation::Shared | MountPropagation::Rslave | MountPropagation::Slave => {}
        };
    |it: &Network| { let Network { id: _, meta: _, spec: _, driver_state: _, ipam: _, pending_delete: _ } = it; };
    |it: &NetworkAttachment| { let NetworkAttachment { network_id: _, addresses: _, aliases: _, driver_options: _ } =
        it; };
    |it: &NetworkAttachmentConfig| { let NetworkAttachmentConfig { target: _, aliases: _, addresses: _,
        driver_options: _ } = it; };
    |it: &NetworkSpec| { let NetworkSpec { annotations: _, driver: _, ipv6: _, internal: _, ipam: _, attachable: _,
        ingress: _, config_from: _ } = it; };
    |it: &Node| { let Node { id: _, meta: _, spec: _, description: _, status: _, certificate: _, role: _,
        attachments: _, vxlan_udp_port: _, manager_until: _ } = it; };
    let _ = (Node::new, Node::revoked_until);
    |it: &NodeCsiInfo| { let NodeCsiInfo { plugin: _, node_id: _, max_volumes_per_node: _, accessible_topology: _ } =
        it; };
    |it: &NodeDescription| { let NodeDescription { hostname: _, architecture: _, os: _, nano_cpus: _, memory_bytes: _,
        generic_resources: _, engine_version: _, engine_labels: _, plugins: _, trust_root_digest: _,
        certificate_issuer: _, certificate_issuer_public_key: _, fips: _, csi: _ } = it; };
    let _ = (NodeDescription::problem,);
    |it: &NodeSpec| { let NodeSpec { annotations: _, desired_role: _, membership: _, availability: _ } = it; };
    |it: &NodeState| match it { NodeState::Unknown | NodeState::Down | NodeState::Ready | NodeState::Disconnected => {}
        };
    |it: &NodeStatus| { let NodeStatus { state: _, message: _, addr: _ } = it; };
    |it: &PackedResource| { let PackedResource { id: _, meta: _, .. } = it; };
    let _ = (PackedResource::new, PackedResource::name, PackedResource::name_bytes, PackedResource::kind,
        PackedResource::kind_bytes, PackedResource::payload, PackedResource::labels, PackedResource::indices,
        PackedResource::changed, PackedResource::unpacked);
    |it: &Placement| { let Placement { constraints: _, preferences: _, platforms: _, max_replicas: _ } = it; };
    |it: &Platform| { let Platform { architecture: _, os: _ } = it; };
    |it: &PortConfig| { let PortConfig { name: _, protocol: _, target_port: _, published_port: _, publish_mode: _ } =
        it; };
    |it: &Privileges| { let Privileges { credential_spec: _, selinux: _, seccomp: _, apparmor: _, no_new_privileges: _ }
        = it; };
    |it: &Profile| match it { Profile::Lan | Profile::Wan | Profile::Sdcard => {} };
    |it: &Protocol| match it { Protocol::Tcp | Protocol::Udp | Protocol::Sctp => {} };
    |it: &PublishMode| match it { PublishMode::Ingress | PublishMode::Host => {} };
    |it: &RaftSettings| { let RaftSettings { snapshot_bytes: _, keep_bytes: _, profile: _ } = it; };
    let _ = (RaftSettings::for_profile,);
    |it: &ResolutionMode| match it { ResolutionMode::VirtualIp | ResolutionMode::DnsRoundRobin => {} };
    |it: &Resource| { let Resource { id: _, meta: _, annotations: _, kind: _, payload: _ } = it; };
    |it: &ResourceLimits| { let ResourceLimits { nano_cpus: _, memory_bytes: _, pids: _ } = it; };
    |it: &ResourceReference| { let ResourceReference { kind: _, id: _ } = it; };
    |it: &ResourceReferenceKind| match it { ResourceReferenceKind::Task | ResourceReferenceKind::Secret |
        ResourceReferenceKind::Config => {} };
    |it: &ResourceRequirements| { let ResourceRequirements { limits: _, reservations: _, swap_bytes: _,
        memory_swappiness: _ } = it; };
    |it: &ResourceReservations| { let ResourceReservations { nano_cpus: _, memory_bytes: _, generic: _ } = it; };
    |it: &RestartCondition| match it { RestartCondition::None | RestartCondition::OnFailure | RestartCondition::Any =>
        {} };
    |it: &RestartPolicy| { let RestartPolicy { condition: _, delay_ms: _, max_attempts: _, window_ms: _ } = it; };
    |it: &RootCa| { let RootCa { key: _, certificate: _, digest: _, join_tokens: _, rotation: _, last_forced_rotation: _
        } = it; };
    |it: &RootRotation| { let RootRotation { certificate: _, key: _, cross_signed_certificate: _, issuer: _,
        join_tokens: _, started_at: _, skip: _ } = it; };
    let _ = (RootRotation::standing,);
    |it: &RotationProgress| { let RotationProgress { total: _, converged: _, waiting: _, skipped: _ } = it; };
    |it: &Runtime| match it { Runtime::Container(_) | Runtime::Attachment { container_id: _ } | Runtime::Generic {
        kind: _, payload: _ } => {} };
    |it: &Seccomp| match it { Seccomp::Default | Seccomp::Unconfined | Seccomp::Custom(_) => {} };
    |it: &Secret| { let Secret { id: _, meta: _, spec: _, internal: _ } = it; };
    |it: &SecretReference| { let SecretReference { secret_id: _, secret_name: _, target: _ } = it; };
    |it: &SecretSpec| { let SecretSpec { annotations: _, data: _, templating: _, driver: _ } = it; };
    |it: &SelinuxContext| { let SelinuxContext { disable: _, user: _, role: _, kind: _, level: _ } = it; };
    |it: &Service| { let Service { id: _, meta: _, spec: _, spec_version: _, previous_spec: _, previous_spec_version: _,
        endpoint: _, update_status: _, job_status: _, pending_delete: _ } = it; };
    |it: &ServiceMode| match it { ServiceMode::Replicated { replicas: _ } | ServiceMode::Global |
        ServiceMode::ReplicatedJob { max_concurrent: _, total_completions: _ } | ServiceMode::GlobalJob => {} };
    |it: &ServiceSpec| { let ServiceSpec { annotations: _, task: _, mode: _, update: _, rollback: _, networks: _,
        endpoint: _ } = it; };
    |it: &Standing| match it { Standing::NotAsked | Standing::Asked | Standing::Signing | Standing::Issued |
        Standing::Failed | Standing::Converged => {} };
    |it: &Task| { let Task { id: _, meta: _, spec: _, spec_version: _, service_id: _, slot: _, node_id: _,
        annotations: _, service_annotations: _, status: _, desired_state: _, networks: _, endpoint: _, log_driver: _,
        assigned_generic_resources: _, job_iteration: _, volumes: _ } = it; };
    |it: &TaskSpec| { let TaskSpec { runtime: _, resources: _, restart: _, placement: _, log_driver: _, networks: _,
        force_update: _, resource_references: _ } = it; };
    |it: &TaskState| match it { TaskState::New | TaskState::Pending | TaskState::Assigned | TaskState::Accepted |
        TaskState::Preparing | TaskState::Ready | TaskState::Starting | TaskState::Running | TaskState::Complete |
        TaskState::Shutdown | TaskState::Failed | TaskState::Rejected | TaskState::Remove | TaskState::Orphaned => {} };
    let _ = (TaskState::ALL, TaskState::number, TaskState::is_terminal);
    |it: &TaskStatus| { let TaskStatus { timestamp: _, state: _, message: _, error: _, container: _, ports: _,
        applied_by: _, applied_at: _ } = it; };
    |it: &TmpfsOptions| { let TmpfsOptions { size_bytes: _, mode: _, options: _ } = it; };
    |it: &Token| { let Token { id: _, meta: _, annotations: _, role: _, expires_at: _, uses_left: _, root_digest: _,
        secret_digest: _ } = it; };
    let _ = (Token::is_spent,);
    |it: &TokenEnd| match it { TokenEnd::Expired(_) | TokenEnd::UsedUp => {} };
    |it: &TopologyRequirement| { let TopologyRequirement { requisite: _, preferred: _ } = it; };
    |it: &Ulimit| { let Ulimit { name: _, hard: _, soft: _ } = it; };
    |it: &UpdateConfig| { let UpdateConfig { parallelism: _, delay_ms: _, failure_action: _, monitor_ms: _,
        max_failure_ratio: _, order: _ } = it; };
    |it: &UpdateOrder| match it { UpdateOrder::StopFirst | UpdateOrder::StartFirst => {} };
    |it: &UpdateState| match it { UpdateState::Unknown | UpdateState::Updating | UpdateState::Paused |
        UpdateState::Completed | UpdateState::RollbackStarted | UpdateState::RollbackPaused |
        UpdateState::RollbackCompleted => {} };
    |it: &UpdateStatus| { let UpdateStatus { state: _, started_at: _, completed_at: _, message: _ } = it; };
    |it: &VirtualIp| { let VirtualIp { network_id: _, addr: _ } = it; };
    |it: &Volume| { let Volume { id: _, meta: _, spec: _, publish_status: _, info: _, pending_delete: _ } = it; };
    |it: &VolumeAccess| match it { VolumeAccess::Mount { fs_type: _, mount_flags: _ } | VolumeAccess::Block => {} };
    |it: &VolumeAccessMode| { let VolumeAccessMode { scope: _, sharing: _, access: _ } = it; };
    |it: &VolumeAttachment| { let VolumeAttachment { volume_id: _, source: _, target: _ } = it; };
    |it: &VolumeAvailability| match it { VolumeAvailability::Active | VolumeAvailability::Pause |
        VolumeAvailability::Drain => {} };
    |it: &VolumeInfo| { let VolumeInfo { capacity_bytes: _, context: _, volume_id: _, accessible_topology: _ } = it; };
    |it: &VolumeOptions| { let VolumeOptions { no_copy: _, labels: _, driver: _, subpath: _ } = it; };
    |it: &VolumePublishState| match it { VolumePublishState::PendingPublish | VolumePublishState::Published |
        VolumePublishState::PendingNodeUnpublish | VolumePublishState::PendingUnpublish => {} };
    |it: &VolumePublishStatus| { let VolumePublishStatus { node_id: _, state: _, context: _, message: _ } = it; };
    |it: &VolumeScope| match it { VolumeScope::SingleNode | VolumeScope::MultiNode => {} };
    |it: &VolumeSecret| { let VolumeSecret { key: _, secret: _ } = it; };
    |it: &VolumeSharing| match it { VolumeSharing::None | VolumeSharing::ReadOnly | VolumeSharing::OneWriter |
        VolumeSharing::All => {} };
    |it: &VolumeSpec| { let VolumeSpec { annotations: _, group: _, driver: _, access_mode: _, secrets: _,
        accessibility: _, capacity: _, availability: _ } = it; };
}

#[rustfmt::skip]
fn types_object_readable() {
    use skep::types::object::readable::{borrow, deserialize, serialize};
}

#[rustfmt::skip]
fn types_selector() {
    use skep::types::selector::{Selector};
}

#[rustfmt::skip]
fn wal() {
    use skep::wal::{BatchHeader, Cut, Found, HardState, Inspect, LogReader, NamedKeys, Options, Persist, ReadError,
        Record, Recovered, Reserve, SEGMENT_BYTES, SEGMENT_BYTES_SDCARD, SegmentHeader, SnapshotFile, SnapshotMark,
        SnapshotMeta, SnapshotReader, SnapshotWriter, Wal, WalError, Written, abandon_reserve, committed_at_least,
        inspect, is_full, lineage_of, list_snapshots, look, named_keys, remove_snapshots_before,
        remove_unfinished_snapshots, report_media_errors, with_reserve};
    |it: &BatchHeader| { let BatchHeader { length: _, epoch: _, number: _, first: _, entries: _, previous: _,
        payload_crc: _ } = it; };
    |it: &Cut| { let Cut { segment: _, offset: _, bytes: _, kept: _ } = it; };
    |it: &Found| match it { Found::Segment { file: _, header: _ } | Found::Batch { file: _, offset: _, header: _,
        records: _ } | Found::End { file: _, offset: _ } | Found::Snapshot { file: _, meta: _, lineage: _, key_id: _ } |
        Found::Problem { file: _, offset: _, what: _, harmless: _ } => {} };
    |it: &HardState| { let HardState { term: _, vote: _, commit: _ } = it; };
    let _ = (Inspect::failure,);
    let _ = (LogReader::read, LogReader::replayed, LogReader::needs_from, LogReader::first, LogReader::last,
        LogReader::snapshot, LogReader::bytes_since_snapshot, LogReader::segment_ends);
    |it: &NamedKeys| { let NamedKeys { ids: _, unknown: _, newest_snapshot: _ } = it; };
    |it: &Options| { let Options { segment_bytes: _, lineage: _ } = it; };
    |it: &Persist| { let Persist { number: _, entries: _, hard_state: _, snapshot: _, must_sync: _ } = it; };
    |it: &ReadError| match it { ReadError::Compacted | ReadError::Unavailable | ReadError::Damaged { file: _, offset: _,
        what: _ } | ReadError::Io { path: _, source: _ } => {} };
    |it: &Record| match it { Record::Entry(_) | Record::HardState(_) | Record::Truncate(_) | Record::Created(_) |
        Record::Installed(_) => {} };
    |it: &Recovered| { let Recovered { hard_state: _, snapshot: _, first: _, last: _, terms: _, bytes_since_snapshot: _,
        cut: _ } = it; };
    let _ = (Reserve::new, Reserve::check);
    |it: &SegmentHeader| { let SegmentHeader { lineage: _, key_id: _, salt: _, sequence: _, epoch: _, bytes: _,
        first_number: _, previous: _, hard_state: _, snapshot: _, last: _ } = it; };
    |it: &SnapshotFile| { let SnapshotFile { meta: _, lineage: _, key_id: _, .. } = it; };
    let _ = (SnapshotFile::open,);
    |it: &SnapshotMark| match it { SnapshotMark::Created(_) | SnapshotMark::Installed(_) => {} };
    |it: &SnapshotMeta| { let SnapshotMeta { position: _, configuration: _, bytes: _ } = it; };
    let _ = (SnapshotReader::meta, SnapshotReader::next_chunk, SnapshotReader::skip_to);
    let _ = (SnapshotWriter::uncached, SnapshotWriter::write_chunk, SnapshotWriter::plain_bytes_written,
        SnapshotWriter::finish, SnapshotWriter::suspend);
    let _ = (Wal::write, Wal::compact, Wal::relief, Wal::reader, Wal::pulse, Wal::close);
    |it: &WalError| match it { WalError::Io { doing: _, path: _, source: _ } | WalError::Damaged { file: _, offset: _,
        what: _ } | WalError::Newer { file: _, version: _, min_reader: _, ours: _ } | WalError::WrongKey { file: _,
        found: _, expected: _ } | WalError::ForeignLineage { file: _, found: _, expected: _ } | WalError::EntryTooLarge
        { bytes: _, limit: _ } | WalError::Failed => {} };
    let _ = (WalError::hint, WalError::is_damage);
    |it: &Written| { let Written { number: _, bytes: _, batches: _ } = it; };
}

#[rustfmt::skip]
fn wal_fuzz() {
    use skep::wal::fuzz::{batch_header, encode_batch_header, encode_records, encode_segment_header, records, segment,
        segment_header};
}

#[rustfmt::skip]
fn wal_repair() {
    use skep::wal::repair::{CutOff, Plan, RepairError, carry_out, plan};
    |it: &CutOff| { let CutOff { file: _, from: _, bytes: _ } = it; };
    |it: &Plan| { let Plan { file: _, offset: _, what: _, cuts: _, covered: _, last: _, snapshot: _, .. } = it; };
    |it: &RepairError| match it { RepairError::Wal(_) | RepairError::Hopeless { file: _, offset: _, what: _, why: _ } =>
        {} };
}

#[rustfmt::skip]
fn wal_run() {
    use skep::wal::run::{Durable, Pulse, Request, spawn};
    |it: &Durable| { let Durable { number: _, bytes: _, took: _ } = it; };
    let _ = (Pulse::oldest_unsynced, Pulse::progress, Pulse::give_up);
    |it: &Request<()>| match it { Request::Persist { batch: _, release: _ } | Request::Compact { keep_from: _ } => {} };
}
