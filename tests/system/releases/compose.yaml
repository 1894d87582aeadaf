# A Compose project of containers. The images have no program, so each container mounts the machine's busybox.
name: shop
x-service: &service
  image: app:1
  restart: always
  stop_signal: KILL
  entrypoint: [/busybox]
  command: [sleep, 1d]
  deploy: {placement: {constraints: [node.hostname == w]}, update_config: {monitor: 1s}}
services:
  migrate:
    <<: *service
    restart: "no"
    command: ["true"]
    volumes: ["/bin/busybox:/busybox:ro"]
  web:
    <<: *service
    command: [httpd, -f, -p, "80", -h, /www]
    environment: [VERSION]
    ports: ["8080:80"]
    volumes: ["/bin/busybox:/busybox:ro", "www:/www"]
    healthcheck: {test: [CMD, /busybox, sh, -c, "echo shop >/www/index.html"], interval: 1s}
    depends_on: {migrate: {condition: service_completed_successfully}}
  db:
    <<: *service
    volumes: ["/bin/busybox:/busybox:ro", "db:/data"]
  # Its image comes from a registry, and has the VOLUME /data.
  cache:
    <<: *service
    image: registry.test:5000/cache
    volumes: ["/bin/busybox:/busybox:ro"]
volumes:
  db:
  www:
