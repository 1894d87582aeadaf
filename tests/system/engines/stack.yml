version: "3.8"
x-server: &server
  image: box
  command: [sh, -c, 'echo $$NAME > /www/index.html; trap "exit 0" TERM; httpd -f -h /www & wait']
  healthcheck: { test: [CMD, wget, -qO-, 127.0.0.1], interval: 1s, timeout: 10s, retries: 10 }
x-idle: &idle
  image: box
  command: [sleep, "100000"]
  stop_grace_period: 1s
services:
  web:
    <<: *server
    hostname: "replica{{.Task.Slot}}"
    environment: { NAME: "web{{.Task.Slot}}" }
    networks: { front: { aliases: [www] }, back: {} }
    ports: ["8080:80"]
    secrets: [password]
    deploy: { replicas: 3 }
  db:
    <<: *server
    hostname: db
    environment: { NAME: db }
    networks: [back]
    deploy: { endpoint_mode: dnsrr, placement: { constraints: [node.hostname == h2] } }
  client:
    <<: *idle
    networks: [front]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    deploy: { placement: { constraints: [node.hostname == h1] } }
  far:
    <<: *idle
    stop_grace_period: 10s
    networks: [front]
    dns: [10.90.0.253]
    deploy: { placement: { constraints: [node.hostname == h2] } }
networks:
  front: { attachable: true, ipam: { config: [{ subnet: 10.77.0.0/24 }] } }
  back: { internal: true }
secrets:
  password: { file: ./password }
