name: shop

x-server: &server
  deploy:
    labels: {skep.update.deadline: 50s}
    restart_policy: {condition: any, delay: 1s}
x-app: &app
  build: .
  environment: {VARIABLE: "${VARIABLE}", SHARED: "${SHARED}"}
# Frequent checks would take most of the processor time of a life.
x-check: &check
  test: [CMD, wget, -qO-, "http://127.0.0.1:8000/cgi-bin/version"]
  interval: 1m
  start_period: 40s
  start_interval: 500ms

services:
  db:
    <<: *server
    image: registry.test:5000/store:${DATABASE:-1}
    environment: {SHARED: "${SHARED}"}
    deploy:
      labels: {skep.update.deadline: 50s, skep.backup.test: "wget -qO- http://db:8000/cgi-bin/version"}
      restart_policy: {condition: any, delay: 1s}
    volumes: ["db:/var/lib/store/data"]
    healthcheck: *check
  # It names its data after its host name, as RabbitMQ does.
  queue:
    <<: *server
    image: registry.test:5000/store:1
    command: sh -c 'DATA=$$DATA/$$(hostname) exec /store/start'
    environment: {SHARED: "${SHARED}"}
    volumes: ["queue:/var/lib/store/data"]
  migrate:
    <<: *app
    command: /app/migrate
    depends_on: {db: {condition: service_healthy}}
  # Its path makes it stop first. Its check has no start period, and fails during a slow migration.
  web:
    <<: [*server, *app]
    command: /app/start web
    labels: {skep.route: "web.internal:8000"}
    volumes: ["./uploads:/uploads"]
    healthcheck: {test: [CMD, pidof, httpd], interval: 3s, retries: 2}
    depends_on: {migrate: {condition: service_completed_successfully}}
  # It has no data, and starts first. It stays down after an exit with 0.
  api:
    <<: *app
    deploy:
      labels: {skep.update.deadline: 50s}
      restart_policy: {condition: on-failure, delay: 1s}
    command: /app/start api
    labels: {skep.route: "api.internal:8000"}
    # A static file is served even if every page fails.
    healthcheck: {<<: *check, test: [CMD, wget, -qO-, "http://127.0.0.1:8000/release"]}
    depends_on: {migrate: {condition: service_completed_successfully}}
  report:
    <<: *app
    command: /app/job report
    deploy:
      mode: replicated-job
      labels: {skep.schedule: "*/2 * * * *", skep.schedule.run-at-creation: "false"}
  # `project::install` makes its month half a year away, so it runs only when a person asks.
  invoices:
    <<: *app
    command: /app/job invoices
    deploy:
      mode: replicated-job
      labels: {skep.schedule: "0 6 15 MONTH *", skep.schedule.run-at-creation: "false"}

volumes:
  db:
  queue:
