services:
  db:
    image: postgres
    stop_signal: SIGINT
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 1s, start_period: 3m }
    volumes: ["data:/data"]
  web:
    image: shop
    user: root
    command: [httpd, -f, -h, /www]
    stop_grace_period: 0s
    restart: always
    secrets: [motto]
    volumes: ["uploads:/uploads"]
    labels: { skep.route: "shop.test:80" }
    depends_on: { db: { condition: service_healthy } }
secrets: { motto: { file: motto.txt } }
volumes: { data: {}, uploads: {} }
