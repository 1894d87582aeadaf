services:
  web:
    image: app
    deploy: { mode: global, resources: { limits: { memory: 256M } } }
  db:
    image: postgres
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 1s, start_period: 3m }
    deploy: { placement: { constraints: [node.hostname==h2] } }
