name: queue
services:
  rabbitmq:
    image: registry.test:5000/rabbitmq:${VERSION:-1}
    container_name: rabbitmq
    restart: unless-stopped
    volumes: [data:/var/lib/rabbitmq]
    labels: {skep.route: "queue.internal:15672"}
    healthcheck: {test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/5672"], interval: 3s, start_period: 3m}
volumes:
  data:
