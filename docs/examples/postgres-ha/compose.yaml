name: ha
services:
  # Clients connect to db:5432, where HAProxy passes them to the primary.
  db:
    build: .
    command: haproxy -W -db -f /etc/haproxy.cfg
    restart: always
    networks: [default, members]
    deploy:
      replicas: 2
    healthcheck:
      test: busybox wget -qO- http://127.0.0.1:8404/ready
      interval: 30s
      retries: 10
      start_period: 5m
    depends_on:
      pg: {condition: service_healthy}
  pg:
    build: .
    command: start-patroni
    restart: always
    networks: [members]
    environment:
      PATRONI_NAME: "pg{{.Task.Slot}}"
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: "pg.{{.Task.Slot}}:5432"
    secrets: [db_password, replication_password]
    volumes: ["pg:/data"]
    stop_grace_period: 60s
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
      # Patroni needs a moment to count a restarted standby before the next member stops.
      update_config: {delay: 20s}
      labels: {skep.volumes.replicated: "true"}
    healthcheck:
      test: busybox wget -qO- 'http://127.0.0.1:8008/readiness?lag=16MB&mode=write'
      # A standby fails this check during a failover, and must not be replaced for that.
      interval: 30s
      retries: 10
      # A new member copies the whole database first.
      start_period: 6h
    depends_on:
      etcd: {condition: service_healthy}
  etcd:
    build: .
    command: start-etcd
    restart: always
    networks: [members]
    environment:
      SLOT: "{{.Task.Slot}}"
    volumes: ["etcd:/data"]
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
      # Patroni fills an empty etcd again from PostgreSQL's volumes, so etcd needs no backup.
      labels: {skep.volumes.replicated: "true", skep.backup: none}
    healthcheck:
      test: etcdctl endpoint health
      interval: 30s
      retries: 10
      start_period: 10m
networks:
  # etcd and Patroni's API ask for no password. Keep your own services off this network.
  members:
volumes:
  pg: {name: "${COMPOSE_PROJECT_NAME}-pg-{{.Task.Slot}}"}
  etcd: {name: "${COMPOSE_PROJECT_NAME}-etcd-{{.Task.Slot}}"}
secrets:
  db_password: {environment: DB_PASSWORD}
  replication_password: {environment: REPLICATION_PASSWORD}
