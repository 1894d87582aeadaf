name: shop
x-idle: &idle {image: "registry.test:5000/box", command: sleep 1d, stop_signal: KILL, restart: always}
x-web: &web
  image: registry.test:5000/webapp
  restart: always
  healthcheck: {test: webapp check, interval: 5s, start_period: 1m, start_interval: 200ms}
services:
  web:
    <<: *web
    environment: [VERSION]
    labels: {skep.route: "shop.internal:80"}
    volumes: ["./settings:/settings:ro"]
    deploy: {replicas: 2}
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate: {image: "registry.test:5000/box", command: "true"}
  invoices:
    image: registry.test:5000/box
    command: "true"
    deploy:
      mode: replicated-job
      labels: {skep.schedule: "0 6 29 2 *"}
  files:
    <<: *web
    environment: [SETTING]
    labels: {skep.route: "files.internal:80"}
    volumes: [./uploads:/data]
  db:
    <<: *idle
    environment: [SETTING]
    volumes: [db:/data]
  # 0.4.0 stops this one first, although it only reads.
  reader:
    <<: *web
    labels: {skep.route: "reader.internal:80"}
    volumes: ["db:/data:ro"]
  # Its image has the VOLUME /data.
  cache:
    <<: *idle
    image: registry.test:5000/cache
    environment: [SETTING]
volumes:
  db:
