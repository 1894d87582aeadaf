name: notes
services:
  web:
    build: .
    labels:
      skep.route: ${SITE:?the site's host name}:8000
    deploy:
      replicas: 2
    restart: always
    secrets: [db_password]
    healthcheck:
      test: wget -qO- http://127.0.0.1:8000/health
      start_period: 1m
    depends_on:
      db: {condition: service_healthy}
  db:
    image: postgres:17
    restart: always
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready -h 127.0.0.1
      start_period: 1m
volumes:
  data:
secrets:
  db_password: {environment: DB_PASSWORD}
