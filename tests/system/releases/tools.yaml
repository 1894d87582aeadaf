# A stack of processes, in Swarm's format.
services:
  clock:
    image: host
    command: [sh, -c, 'cat "$$SKEP_SECRETS_DIR/password"; exec sleep 100000']
    environment: {ZONE: UTC}
    secrets: [password]
    configs: [settings]
    stop_grace_period: 2s
    deploy:
      replicas: 2
      placement: {constraints: [node.hostname != lost], max_replicas_per_node: 1}
      update_config: {parallelism: 2, monitor: 1s}
secrets:
  password: {external: true}
configs:
  settings: {file: ./settings}
