services:
  db:
    image: postgres
    restart: always
    shm_size: 128m
    stop_signal: SIGINT
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 1s, start_period: 3m }
    volumes: ["data:/data"]
  migrate:
    image: postgres
    command: [psql, -h, db, -c, "${MIGRATION}", postgres]
    depends_on: { db: { condition: service_healthy } }
  app:
    image: busybox
    restart: always
    command: [sleep, "100000"]
    stop_grace_period: 0s
    environment: [VERSION]
    depends_on: { migrate: { condition: service_completed_successfully } }
volumes: { data: {} }
