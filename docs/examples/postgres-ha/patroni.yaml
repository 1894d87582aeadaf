scope: ha
log: {deduplicate_heartbeat_logs: true}
restapi: {listen: "0.0.0.0:8008"}
etcd3: {hosts: "etcd.1:2379,etcd.2:2379,etcd.3:2379"}
bootstrap:
  initdb: [data-checksums, {encoding: UTF8}, {locale: C.UTF-8}]
  # Only the first start reads these settings. Change them later with `patronictl edit-config`.
  dcs:
    # A standby takes over after `ttl` seconds. Patroni demands 20 or more, and at least loop_wait + 2 * retry_timeout.
    ttl: 20
    loop_wait: 2
    retry_timeout: 9
    # Each commit waits for one standby, even if there is none.
    synchronous_mode: quorum
    synchronous_mode_strict: true
    # After a restore, all members are behind the position in etcd, and a limit would let none become the primary.
    # The quorum already keeps a standby that lacks a commit from taking over.
    maximum_lag_on_failover: 9223372036854775807
    postgresql: {use_pg_rewind: true}
postgresql:
  listen: "0.0.0.0:5432"
  data_dir: /data/pg
  pgpass: /tmp/pgpass
  basebackup: {checkpoint: fast}
  # After a restore, a standby may be ahead of the former primary, because its backup was made a moment later. pg_rewind
  # then fails. With this setting, the former primary copies the new one. Without it, that member would never start.
  remove_data_directory_on_rewind_failure: true
  parameters: {unix_socket_directories: /tmp}
  pg_hba:
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
