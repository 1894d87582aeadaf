name: shop
services:
  db:
    image: registry.test:5000/postgres
    restart: unless-stopped
    volumes: [data:/data]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, start_period: 1m, start_interval: 200ms}
  migrate:
    build: .
    command: psql -h db -U postgres -v ON_ERROR_STOP=1 -f /app/migrate.sql
    depends_on: {db: {condition: service_healthy}}
  web:
    build: .
    labels: {skep.route: "shop.test:80"}
    deploy: {replicas: 2}
    healthcheck: {test: webapp check, interval: 2s, start_period: 1m, start_interval: 100ms}
    depends_on: {migrate: {condition: service_completed_successfully}}
  worker:
    build: .
    command: sh /app/work
    restart: unless-stopped
    depends_on: {web: {condition: service_healthy}}
volumes:
  data:
