//! Every label that a user sets on a service, in the order of the help. Durations are in milliseconds, and sizes in bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use jiff::tz::TimeZone;

use super::schedule::{self, Schedule};
use super::{Label, OnChange, Reader, duration};
use crate::types::api::OLDEST_LEVEL;
use crate::types::duration::any_duration;
use crate::types::workload::backup::database::Database;
use crate::types::workload::backup::labels::Choice;
use crate::types::workload::backup::{self, Retention};
use crate::types::workload::defaults::ProcessUser;
use crate::types::workload::devices::{self, Device, PortAddress};
use crate::types::workload::host_ports::{self, Port};
use crate::types::workload::https::{mounted, route};
use crate::types::workload::outside::CONFINEMENT_LEVEL;
use crate::types::workload::{docker_socket, exclusive, volumes};
use crate::types::{map, size};

/// Declares a constant for each row, and lists them, so that no row can be left out.
///
/// A row may leave out `level` and `node`. A label that a peer of [`OLDEST_LEVEL`] does not know states them after `reader`.
macro_rules! table {
    ($($name:ident: $value:ty = Label {
        key: $key:expr,
        reader: $reader:expr,
        $(level: $level:expr,)?
        $(node: $node:expr,)?
        on_change: $($rest:tt)*
    };)*) => {
        $(pub const $name: Label<Reader<$value>> = Label {
            key: $key,
            reader: $reader,
            level: first!($($level,)? OLDEST_LEVEL),
            node: first!($($node,)? None),
            on_change: $($rest)*
        };)*
        pub const ALL: &[&Label] = &[$(&$name),*];
    };
}

/// Expands to the first of one or two expressions.
macro_rules! first {
    ($first:expr $(, $second:expr)?) => {
        $first
    };
}

table! {
    ROUTE: Vec<route::HttpRoute> = Label {
        key: route::LABEL,
        reader: Reader::family(route::syntax::parse, Vec::new),
        on_change: OnChange::ReplacesIfPortIsNew,
        syntax: "HOST:PORT|host=HOST,port=PORT[,path=PATH][,OPTION=VALUE]...",
        example: "shop.example.com:80",
        default: "no route",
        help: "Entry nodes forward HTTPS requests for `HOST` to `PORT` on the service's tasks.",
        set_by: Some("`--route`"),
        page: Some("reference/https.md#routes"),
    };

    PROBE: route::ProbePath = Label {
        key: "skep.probe",
        reader: Reader::new(route::ProbePath::parse, route::ProbePath::default),
        on_change: OnChange::Keeps,
        syntax: "PATH|off",
        example: "/healthz",
        default: "the path of each route",
        help: "Entry nodes request this path regularly to check that the service's routes work. With `off`, they only check that they can connect.",
        set_by: None,
        page: Some("reference/https.md#how-sites-are-watched"),
    };

    CERTIFICATE: Option<mounted::Options> = Label {
        key: mounted::LABEL,
        reader: Reader::family(|text| mounted::Options::parse(text).map(Some), || None),
        on_change: OnChange::Replaces,
        syntax: "HOST[,chain=FILE][,key=FILE][,uid=UID][,gid=GID]",
        example: "mail.example.com",
        default: "no certificate",
        help: "The tasks get the certificate for `HOST` as the secrets `tls.crt` and `tls.key`. Each renewal replaces the tasks.",
        set_by: None,
        page: Some("reference/certificates.md#mounted-certificates"),
    };

    DISCONNECT_WAIT: u64 = Label {
        key: "skep.disconnect.wait",
        reader: Reader::new(duration::label_ms, || 0),
        on_change: OnChange::Keeps,
        syntax: "DURATION|never",
        example: "10m",
        default: "0s",
        help: "When a node is down, skep waits this long for it to return before it replaces the service's tasks on that node.",
        set_by: None,
        page: Some("reference/services.md#nodes"),
    };

    EXCLUSIVE: Option<u64> = Label {
        key: "skep.exclusive",
        reader: Reader::new(|text| permit_ms(text).map(Some), || None),
        level: exclusive::LEVEL,
        node: Some((exclusive::LEVEL, "skep.exclusive")),
        on_change: OnChange::Replaces,
        syntax: "DURATION",
        example: "10s",
        default: "a task on a lost node may run beside its successor",
        help: "A task never runs beside its successor. It is killed when its node has not reached a majority of the managers for this long.",
        set_by: None,
        page: Some("reference/services.md#exclusive-tasks"),
    };

    MAPS: BTreeMap<String, map::Access> = Label {
        key: "skep.maps",
        reader: Reader::new(map::Access::parse_list, BTreeMap::new),
        level: exclusive::LEVEL,
        node: Some((exclusive::LEVEL, "skep.maps")),
        on_change: OnChange::Replaces,
        syntax: "NAME[:ro],...",
        example: "doors,badges:ro",
        default: "no maps",
        help: "The tasks read and write these maps over HTTP, through the socket whose path is in `SKEP_MAPS`.",
        set_by: None,
        page: Some("reference/services.md#the-socket-for-maps"),
    };

    UPDATE_DEADLINE: u64 = Label {
        key: "skep.update.deadline",
        reader: Reader::new(deadline_ms, || 600_000),
        on_change: OnChange::Keeps,
        syntax: "DURATION|never",
        example: "30m",
        default: "10m",
        help: "During an update, a new task counts as failed if it is not running within this time. A database gets as long to start in a restore or a trial.",
        set_by: None,
        page: Some("reference/services.md#updates"),
    };

    SCHEDULE: Option<Schedule> = Label {
        key: "skep.schedule",
        reader: Reader::new(|text| Schedule::parse(text).map(Some), || None),
        on_change: OnChange::Keeps,
        syntax: "MINUTE HOUR DAY MONTH WEEKDAY",
        example: "30 3 * * *",
        default: "no schedule",
        help: "Runs a job on a schedule, written as the five fields of a crontab entry.",
        set_by: None,
        page: Some("reference/services.md#schedules"),
    };

    TIME_ZONE: TimeZone = Label {
        key: "skep.schedule.timezone",
        reader: Reader::new(|text| Ok(schedule::time_zone(text)?), || TimeZone::UTC),
        on_change: OnChange::Keeps,
        syntax: "ZONE",
        example: "Europe/Berlin",
        default: "UTC",
        help: "The time zone for `skep.schedule`.",
        set_by: None,
        page: Some("reference/services.md#schedules"),
    };

    RUN_AT_CREATION: bool = Label {
        key: "skep.schedule.run-at-creation",
        reader: Reader::new(boolean, || true),
        on_change: OnChange::Keeps,
        syntax: "true|false",
        example: "false",
        default: "a new job gets false",
        help: "Whether a job with a schedule also runs when it is created.",
        set_by: Some("the swarm, for a new job"),
        page: Some("reference/services.md#schedules"),
    };

    JOB_TIMEOUT: u64 = Label {
        key: "skep.job.timeout",
        reader: Reader::new(deadline_ms, || u64::MAX),
        on_change: OnChange::Keeps,
        syntax: "DURATION|never",
        example: "1h",
        default: "never",
        help: "Stops a job's task that runs for longer, and fails the run.",
        set_by: None,
        page: Some("reference/services.md#schedules"),
    };

    VOLUMES: bool = Label {
        key: volumes::LABEL,
        reader: Reader::protection(|text| keyword(text, volumes::PIN)),
        on_change: OnChange::Keeps,
        syntax: "pin",
        example: "pin",
        default: "a new service gets the label",
        help: "Pins each local named volume to one node. A task that uses the volume runs only there, and waits if the node is down.",
        set_by: Some("`stack deploy --compose`, and the swarm's setting `--pin-volumes`"),
        page: Some("reference/volumes.md#pinned-volumes"),
    };

    SHARED_PATHS: BTreeSet<String> = Label {
        key: "skep.volumes.shared",
        reader: Reader::new(|text| mount_list(text, false), BTreeSet::new),
        on_change: OnChange::Keeps,
        syntax: "PATH,...",
        example: "/mnt/media",
        default: "a Compose service with a bind mount runs on only one node",
        help: "Lists bind mounts that are available on every node, so that the service may run on any node. Name each by its path on the node or in the container.",
        set_by: None,
        page: Some("reference/compose.md#where-a-service-runs"),
    };

    BACKUP: Choice = Label {
        key: "skep.backup",
        reader: Reader::new(Choice::parse, || Choice::Unset),
        on_change: OnChange::Keeps,
        syntax: "freeze|stop|live|dump|none",
        example: "stop",
        default: "freeze, or dump if the service has dump and load commands",
        help: "How skep keeps the service's writable volumes consistent during a backup.",
        set_by: None,
        page: Some("reference/volumes.md#backups"),
    };

    BACKUP_DATABASE: Option<Database> = Label {
        key: "skep.backup.database",
        reader: Reader::new(Database::parse, || None),
        on_change: OnChange::Keeps,
        syntax: "postgres|mysql|redis|none",
        example: "postgres",
        default: "a new service gets it from its image",
        help: "Chooses the recipe with which skep flushes, dumps, loads and counts the service's database.",
        set_by: None,
        page: Some("reference/volumes.md#databases"),
    };

    BACKUP_DUMP: Option<String> = Label {
        key: "skep.backup.dump",
        reader: Reader::new(backup::labels::command, || None),
        on_change: OnChange::Keeps,
        syntax: "COMMAND",
        example: "pg_dump -U postgres -Fc shop",
        default: "the recipe's, with `skep.backup=dump`",
        help: "The dump command, which runs in the task with `sh -c`. skep backs up the command's output instead of the volume's files.",
        set_by: None,
        page: Some("reference/volumes.md#backups"),
    };

    BACKUP_LOAD: Option<String> = Label {
        key: "skep.backup.load",
        reader: Reader::new(backup::labels::command, || None),
        on_change: OnChange::Keeps,
        syntax: "COMMAND",
        example: "pg_restore -h 127.0.0.1 -U postgres -d shop --clean --if-exists --single-transaction",
        default: "none; required with `skep.backup.dump`",
        help: "The command that loads a dump from standard input. A restore empties the volume, and then runs this command in the task with `sh -c`.",
        set_by: None,
        page: Some("reference/volumes.md#backups"),
    };

    BACKUP_TEST: Option<String> = Label {
        key: "skep.backup.test",
        reader: Reader::new(backup::labels::command, || None),
        on_change: OnChange::Keeps,
        syntax: "COMMAND|off",
        example: "psql -U postgres -d shop -c 'table orders limit 1'",
        default: "no test",
        help: "The command that must succeed in a trial's copy of the service. It runs with `sh -c`, after a dump was loaded. With `off`, a trial starts no copy.",
        set_by: None,
        page: Some("reference/volumes.md#trials"),
    };

    BACKUP_DUMP_VOLUME: Option<String> = Label {
        key: "skep.backup.dump.volume",
        reader: Reader::new(|text| mount(text, true).map(Some), || None),
        on_change: OnChange::Keeps,
        syntax: "NAME|TARGET",
        example: "/var/lib/postgresql/data",
        default: "the only volume that the service writes to",
        help: "Names the volume that the dump backs up, if the service has several. The service's other volumes are backed up with the method `freeze`.",
        set_by: None,
        page: Some("reference/volumes.md#backups"),
    };

    BACKUP_SCHEDULE: Option<String> = Label {
        key: "skep.backup.schedule",
        reader: Reader::new(|text| Schedule::parse(text).map(|_| Some(text.to_owned())), || None),
        on_change: OnChange::Keeps,
        syntax: "MINUTE HOUR DAY MONTH WEEKDAY",
        example: "0 * * * *",
        default: "the swarm's backup schedule",
        help: "When to back up the service's volumes. The times are in the time zone of the swarm's backup schedule.",
        set_by: None,
        page: Some("reference/volumes.md#backups"),
    };

    BACKUP_KEEP: Option<Retention> = Label {
        key: "skep.backup.keep",
        reader: Reader::new(|text| text.parse().map(Some), || None),
        on_change: OnChange::Keeps,
        syntax: "last|hourly|daily|weekly|monthly|yearly=COUNT,...",
        example: "daily=7,weekly=4",
        default: "as many backups as the swarm's backup settings keep",
        help: "How many successful backups of the service's volumes to keep.",
        set_by: None,
        page: Some("reference/volumes.md#backups"),
    };

    BACKUP_MAX_PAUSE: Option<u64> = Label {
        key: "skep.backup.max-pause",
        reader: Reader::new(backup::labels::pause_ms, || None),
        on_change: OnChange::Keeps,
        syntax: "DURATION",
        example: "2m",
        default: "15s, or 5m if the backup method is `stop`",
        help: "The longest time that a backup may freeze or stop the service. A backup that needs more time fails.",
        set_by: None,
        page: Some("reference/volumes.md#backups"),
    };

    BACKUP_PATHS: BTreeSet<String> = Label {
        key: "skep.backup.paths",
        reader: Reader::new(|text| mount_list(text, false), BTreeSet::new),
        on_change: OnChange::Keeps,
        syntax: "PATH,...",
        example: "/srv/uploads",
        default: "a pinned bind mount is backed up, unless it was left out before",
        help: "Lists pinned bind mounts to back up that were left out before. Name each by its path on the node or in the container.",
        set_by: None,
        page: Some("reference/volumes.md#backups"),
    };

    BACKUP_EXCLUDE: BTreeSet<String> = Label {
        key: "skep.backup.exclude",
        reader: Reader::new(|text| mount_list(text, true), BTreeSet::new),
        on_change: OnChange::Keeps,
        syntax: "NAME|PATH,...",
        example: "/var/cache/app",
        default: "nothing is left out",
        help: "Lists volumes and bind mounts to leave out of backups. Give the volume's name, the path on the node, or the path in the container.",
        set_by: None,
        page: Some("reference/volumes.md#backups"),
    };

    SECRET_ARCHIVES: bool = Label {
        key: "skep.secret-archives",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Replaces,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "A deploy sends a mounted directory as an archive, in secrets with the target `PATH/.skep-archive-N`. This label makes the node unpack the archive at `PATH` in the container.",
        set_by: Some("`stack deploy --compose`"),
        page: Some("reference/compose.md#mounted-files"),
    };

    FILES_OWNER: Option<(u32, u32)> = Label {
        key: "skep.files.owner",
        reader: Reader::new(|text| owner(text).map(Some), || None),
        on_change: OnChange::Keeps,
        syntax: "UID:GID",
        example: "0:0",
        default: "each file keeps the owner that it has on the machine that you deploy from",
        help: "Sets the owner of the mounted files that a deploy copies from a Compose project. The files then have the same owner no matter who deploys.",
        set_by: None,
        page: Some("reference/compose.md#mounted-files"),
    };

    CONCURRENT_VOLUMES: BTreeSet<String> = Label {
        key: "skep.volumes.concurrent",
        reader: Reader::new(|text| mount_list(text, true), BTreeSet::new),
        on_change: OnChange::Keeps,
        syntax: "NAME|TARGET,...",
        example: "/app/uploads",
        default: "an old and a new task never write to pinned data at the same time",
        help: "Lists pinned volumes and paths that two tasks may write to at the same time. The manager then accepts a second writer, and an update can start the new task before it stops the old task.",
        set_by: None,
        page: Some("reference/deploying.md#starting-first-with-a-volume"),
    };

    DISPOSABLE_VOLUMES: BTreeSet<String> = Label {
        key: "skep.volumes.disposable",
        reader: Reader::new(|text| mount_list(text, true), BTreeSet::new),
        on_change: OnChange::Keeps,
        syntax: "NAME|TARGET,...",
        example: "/var/cache/nginx",
        default: "no volume is disposable",
        help: "Lists volumes whose data may be lost when a task is replaced. These volumes are not pinned.",
        set_by: None,
        page: Some("reference/compose.md#where-a-service-runs"),
    };

    REPLICATED_VOLUMES: bool = Label {
        key: "skep.volumes.replicated",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Keeps,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Tells skep that the replicas copy their data from each other, so that it restores all their volumes together. If a replica's node is lost, `volume release` lets that replica start with an empty volume.",
        set_by: None,
        page: Some("guides/replication.md"),
    };

    DOCKER_SOCKET: bool = Label {
        key: docker_socket::LABEL,
        reader: Reader::protection(|text| keyword(text, docker_socket::READ_ONLY)),
        on_change: OnChange::Replaces,
        syntax: "read-only",
        example: "read-only",
        default: "full access",
        help: "Limits a task that mounts the Docker socket to read-only API requests.",
        set_by: None,
        page: Some("reference/security.md#a-read-only-docker-socket"),
    };

    SOCKET_RO: bool = Label {
        key: "skep.docker-socket.ro",
        reader: Reader::protection(|text| keyword(text, docker_socket::ENFORCE)),
        level: 10,
        node: Some((10, "a Docker socket that is mounted with :ro")),
        on_change: OnChange::Replaces,
        syntax: "enforce",
        example: "enforce",
        default: "a new service gets the label",
        help: "A Docker socket that is mounted with `:ro` allows every read and no write.",
        set_by: Some("the swarm, for a new service"),
        page: Some("reference/security.md#a-read-only-docker-socket"),
    };

    PROCESS_USER: Option<ProcessUser> = Label {
        key: "skep.process-user",
        reader: Reader::new(|text| ProcessUser::parse(text).map(Some), || None),
        level: 10,
        node: Some((10, "a process with a user of its own")),
        on_change: OnChange::Replaces,
        syntax: "own",
        example: "own",
        default: "a new service gets the label",
        help: "Processes without `user` run as a user of their stack, or of their service outside a stack. The swarm replaces `own` with that user's uid.",
        set_by: Some("the swarm, for a new service"),
        page: Some("reference/containers.md#users"),
    };

    FILTERS_TASK_PORTS: bool = Label {
        key: "skep.task-ports",
        reader: Reader::protection(|text| keyword(text, "filter")),
        level: 10,
        node: Some((10, "filtering the task ports of a process")),
        on_change: OnChange::Replaces,
        syntax: "filter",
        example: "filter",
        default: "a new service gets the label",
        help: "Only the swarm's nodes and the addresses of `--task-ports-allow` reach the task ports of the service's processes.",
        set_by: Some("the swarm, for a new service"),
        page: Some("reference/networking.md#task-ports"),
    };

    DEVICES: Vec<Device> = Label {
        key: "skep.devices",
        reader: Reader::new(devices::parse_list, Vec::new),
        on_change: OnChange::Replaces,
        syntax: "PATH[:TARGET][:rwm],...",
        example: "/dev/dri,/dev/ttyUSB0",
        default: "no devices",
        help: "Gives the containers access to these devices. Tasks run only on nodes that have all the listed devices.",
        set_by: Some("`--device`; `devices` with `--compose`"),
        page: Some("reference/volumes.md#devices-and-privileges"),
    };

    PRIVILEGED: bool = Label {
        key: "skep.privileged",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Replaces,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Makes a container privileged, which gives it root access to its node.",
        set_by: Some("`--privileged`; `privileged` with `--compose`"),
        page: Some("reference/volumes.md#devices-and-privileges"),
    };

    SHM_SIZE: Option<u64> = Label {
        key: "skep.shm-size",
        reader: Reader::new(|text| size_bytes(text).map(Some), || None),
        on_change: OnChange::Replaces,
        syntax: "SIZE",
        example: "256m",
        default: "64 MiB, unless the node's Docker or Podman is set to another size",
        help: "The size of a container's `/dev/shm`.",
        set_by: Some("`--shm-size`; `shm_size` with `--compose`"),
        page: Some("reference/volumes.md#devices-and-privileges"),
    };

    PORT_ADDRESSES: BTreeSet<PortAddress> = Label {
        key: "skep.port-addresses",
        reader: Reader::new(devices::parse_addresses, BTreeSet::new),
        on_change: OnChange::Replaces,
        syntax: "IP:PUBLISHED:TARGET[/udp],...",
        example: "127.0.0.1:8080:80",
        default: "the same addresses as the node's other published ports",
        help: "Makes a port that is published in host mode listen on only one of the node's IP addresses.",
        set_by: Some("an address in `ports` with `--compose`"),
        page: Some("reference/compose.md"),
    };

    FIREWALL: BTreeSet<Port> = Label {
        key: "skep.firewall",
        reader: Reader::new(host_ports::parse_list, BTreeSet::new),
        on_change: OnChange::Replaces,
        syntax: "PORT[-PORT][/udp],...|none",
        example: "5432,53/udp",
        default: "each new port is added to the list",
        help: "Applies the node's firewall rules to the listed host-mode ports. With `none`, a container's ports bypass the firewall.",
        set_by: Some("the swarm, for a new port"),
        page: Some("reference/networking.md#ports-in-host-mode"),
    };

    INTERNAL: bool = Label {
        key: "skep.internal",
        reader: Reader::protection(|text| keyword(text, "strict")),
        level: CONFINEMENT_LEVEL,
        node: Some((CONFINEMENT_LEVEL, "a port or a route on internal networks")),
        on_change: OnChange::Replaces,
        syntax: "strict",
        example: "strict",
        default: "a new service gets the label if it needs it",
        help: "If all networks of the service are internal, its ports and routes give it no way out.",
        set_by: Some("the swarm"),
        page: Some("reference/networking.md#internal-networks"),
    };

    DRAIN: Option<u64> = Label {
        key: "skep.drain",
        reader: Reader::new(|text| drain_ms(text).map(Some), || None),
        on_change: OnChange::Replaces,
        syntax: "DURATION",
        example: "30s",
        default: "the node's own limit, which is 2s",
        help: "How long skep waits for a task's open TCP connections to close before it stops the task. The maximum is 1h.",
        set_by: None,
        page: Some("reference/services.md#open-connections"),
    };

    PROXY_PROTOCOL: Option<u8> = Label {
        key: "skep.proxy-protocol",
        reader: Reader::new(|text| proxy_version(text).map(Some), || None),
        on_change: OnChange::ReplacesIfProxied,
        syntax: "v1|v2",
        example: "v2",
        default: "no header",
        help: "Ingress ports pass the client's address to the task in a PROXY protocol header.",
        set_by: None,
        page: Some("reference/services.md#published-ports"),
    };

    DNS_UNREADY: bool = Label {
        key: "skep.dns.unready",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Keeps,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Whether a DNS lookup of the service's tasks on an overlay also returns the tasks that are still starting.",
        set_by: None,
        page: Some("reference/networking.md#names"),
    };

    DNS_SELF: bool = Label {
        key: "skep.dns.self",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Replaces,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Whether the service's name resolves to the container's own address inside each of the service's containers.",
        set_by: Some("`stack deploy --compose`"),
        page: Some("reference/networking.md#names"),
    };

    VIRTUAL_IPS: BTreeSet<Ipv4Addr> = Label {
        key: "skep.virtual-ips",
        reader: Reader::new(addresses, BTreeSet::new),
        on_change: OnChange::Keeps,
        syntax: "IP,...",
        example: "172.20.0.53",
        default: "any free address",
        help: "Sets fixed virtual IP addresses for the service. Each address is used on the network whose subnet contains it.",
        set_by: Some("`ipv4_address` with `--compose`"),
        page: Some("reference/compose.md#fixed-addresses"),
    };

    KEEPS_UNHEALTHY: bool = Label {
        key: "skep.unhealthy",
        reader: Reader::new(keeps_unhealthy, || false),
        on_change: OnChange::Replaces,
        syntax: "replace|keep",
        example: "keep",
        default: "replace, but a Compose project gets keep",
        help: "With `keep`, an unhealthy task is not replaced. The task gets no traffic until it is healthy again.",
        set_by: Some("`stack deploy --compose`"),
        page: Some("reference/compose.md#health"),
    };

    ASKS_FOR_ROLLBACK: Option<bool> = Label {
        key: "skep.rollback",
        reader: Reader::new(asks_for_rollback, || None),
        on_change: OnChange::Keeps,
        syntax: "ask|allow",
        example: "ask",
        default: "ask, unless `skep up` has built the image",
        help: "Whether a stack rollback asks for confirmation before it runs an older image on the service's current data, which that image may be unable to read. On a job, `allow` says that older code fits its migrations, and `ask` that its failure does not make a site fail.",
        set_by: None,
        page: Some("reference/deploying.md#what-a-rollback-asks"),
    };

    STOPPED: bool = Label {
        key: "skep.stopped",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Keeps,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Stops the service without removing it. A stopped service runs no tasks, not even scheduled jobs.",
        set_by: Some("`stack stop`"),
        page: Some("reference/compose.md#stopping-and-starting"),
    };

    DEPENDS_ON: BTreeMap<String, bool> = Label {
        key: "skep.depends-on",
        reader: Reader::new(dependencies, BTreeMap::new),
        on_change: OnChange::Keeps,
        syntax: "SERVICE[:ready],...",
        example: "shop_db:ready",
        default: "the service starts and stops together with the others",
        help: "Lists the services that this service needs. After `stack start` or a reboot, it starts after them. `stack stop` stops it before them.",
        set_by: Some("`depends_on` with `--compose`"),
        page: Some("reference/compose.md#stopping-and-starting"),
    };

    UP: bool = Label {
        key: "skep.up",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Keeps,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Applies the defaults of `skep up`. If a node is lost, skep replaces its tasks even if their restart policy says not to. The exception is a job's task that may already have run.",
        set_by: Some("`skep up`"),
        page: Some("reference/deploying.md#defaults"),
    };

    COMPOSE_NAME: bool = Label {
        key: "skep.compose-name",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Keeps,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Records that the stack got its name by Compose's rules. skep 0.3.0 named stacks differently, and this label keeps a deploy from mistaking the stack for another project's stack from that version.",
        set_by: Some("`stack deploy --compose`"),
        page: Some("releases/older.md#names-from-030"),
    };

    KEPT_IMAGE: bool = Label {
        key: "skep.kept-image",
        reader: Reader::new(boolean, || false),
        level: 10,
        on_change: OnChange::Keeps,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Records that the service has kept the image that Compose ran. The registry has another image under the same tag, which a deploy takes only if you ask for a pull.",
        set_by: Some("`skep up` and `stack deploy --compose`"),
        page: Some("reference/deploying.md#newer-images"),
    };

    RUN_ONLY: bool = Label {
        key: "skep.run-only",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Keeps,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Marks a service of an inactive profile. While it has no replicas, it is in no revision of its stack.",
        set_by: Some("`service run`"),
        page: Some("reference/services.md#service-run"),
    };

    PINNED_BY_SWARM: bool = Label {
        key: "skep.volumes.by-swarm",
        reader: Reader::new(boolean, || false),
        on_change: OnChange::Keeps,
        syntax: "true|false",
        example: "true",
        default: "false",
        help: "Records that the swarm added `skep.volumes=pin` automatically. If you update the service with a spec that has neither label, skep keeps both.",
        set_by: Some("the swarm's setting `--pin-volumes`"),
        page: Some("reference/volumes.md#pinned-volumes"),
    };
}

fn boolean(text: &str) -> Result<bool, String> {
    text.to_ascii_lowercase().parse().map_err(|_| "it must be true or false".into())
}

fn owner(text: &str) -> Result<(u32, u32), String> {
    let (uid, gid) = text.split_once(':').unwrap_or_default();
    match (uid.parse(), gid.parse()) {
        (Ok(uid), Ok(gid)) => Ok((uid, gid)),
        _ => Err("it must be the numbers of a user and a group".into()),
    }
}

fn keyword(text: &str, word: &str) -> Result<bool, String> {
    if text == word { Ok(true) } else { Err(format!("it must be {word}")) }
}

fn keeps_unhealthy(text: &str) -> Result<bool, String> {
    match text {
        "keep" => Ok(true),
        "replace" => Ok(false),
        _ => Err("it must be replace or keep".into()),
    }
}

fn asks_for_rollback(text: &str) -> Result<Option<bool>, String> {
    match text {
        "ask" => Ok(Some(true)),
        "allow" => Ok(Some(false)),
        _ => Err("it must be ask or allow".into()),
    }
}

fn addresses(text: &str) -> Result<BTreeSet<Ipv4Addr>, String> {
    text.split(',').map(|it| it.trim().parse().map_err(|_| format!("{it:.80?} is not an IPv4 address"))).collect()
}

fn mount_list(text: &str, takes_names: bool) -> Result<BTreeSet<String>, String> {
    text.split(',').map(|item| mount(item.trim(), takes_names)).collect()
}

fn mount(item: &str, takes_names: bool) -> Result<String, String> {
    match item.starts_with('/') || takes_names && volumes::is_name(item) {
        true => Ok(item.to_owned()),
        false => Err(format!("{item:.80?} is not an absolute path; name the mount by its path in the container")),
    }
}

/// For each service, whether it must be healthy or have completed, and not only have started.
fn dependencies(text: &str) -> Result<BTreeMap<String, bool>, String> {
    let dependency = |item: &str| {
        let (name, is_ready) = item.strip_suffix(":ready").map_or((item, false), |name| (name, true));
        let is_name = !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        is_name.then(|| (name.to_owned(), is_ready)).ok_or_else(|| format!("{name:.80?} is not the name of a service"))
    };
    text.split(',').map(str::trim).map(dependency).collect()
}

fn deadline_ms(text: &str) -> Result<u64, String> {
    Some(duration::label_ms(text)?).filter(|ms| *ms > 0).ok_or_else(|| "it must be above 0".into())
}

fn permit_ms(text: &str) -> Result<u64, String> {
    let duration = any_duration(text).and_then(|duration| u64::try_from(duration.as_millis()).ok());
    let duration_ms = duration.filter(|ms| (1..=exclusive::LONGEST_DURATION_MS).contains(ms));
    duration_ms.ok_or_else(|| "it must be a duration of at most 1h, such as 10s".into())
}

fn drain_ms(text: &str) -> Result<u64, String> {
    let limit = any_duration(text).filter(|limit| *limit <= Duration::from_secs(3600));
    Ok(limit.ok_or("it must be a duration of at most 1h, such as 30s")?.as_millis() as u64)
}

fn size_bytes(text: &str) -> Result<u64, String> {
    let bytes = size::parse_binary(text).ok().filter(|bytes| (1..1 << 62).contains(bytes));
    bytes.ok_or_else(|| "it must be a size above 0, such as 256m or 1g".into())
}

fn proxy_version(text: &str) -> Result<u8, String> {
    match text {
        "v1" => Ok(1),
        "v2" => Ok(2),
        _ => Err("it must be v1 or v2".into()),
    }
}
