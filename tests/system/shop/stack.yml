version: "3.8"
x-nginx: &nginx
  image: nginx
  healthcheck: { test: [CMD, wget, -qO-, 127.0.0.1/health], interval: 2s, timeout: 10s, retries: 10 }
  # With this signal nginx drops its connections, so only skep's draining keeps an update from failing requests.
  stop_signal: SIGTERM
services:
  traefik:
    image: traefik
    command: [--entrypoints.web.address=:80, --providers.swarm.exposedbydefault=false, --providers.swarm.refreshseconds=2]
    ports: ["80:80"]
    networks: [public]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    deploy:
      labels: { skep.docker-socket: read-only }
      placement: { constraints: [node.role == manager] }
  web:
    <<: *nginx
    configs: [{ source: web, target: /etc/nginx/conf.d/default.conf }]
    ports: ["8080:80"]
    networks: [public, back]
    deploy:
      mode: global
      labels:
        traefik.enable: "true"
        traefik.swarm.network: app_public
        traefik.swarm.lbswarm: "true"
        traefik.http.routers.web.rule: PathPrefix(`/`)
        traefik.http.services.web.loadbalancer.server.port: "80"
  api:
    <<: *nginx
    hostname: "api-{{.Node.Hostname}}"
    configs: [{ source: api, target: /etc/nginx/conf.d/default.conf }]
    ports: ["8081:80"]
    networks: [back]
    deploy: { mode: global }
  redis:
    image: redis
    networks: [back]
    deploy: { placement: { constraints: [node.hostname == h1] } }
  db:
    image: postgres
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 2s, timeout: 10s, start_period: 2m }
    networks: [back]
    deploy: { placement: { constraints: [node.hostname == h2] } }
networks:
  public: {}
  back: { attachable: true }
configs:
  web: { file: ./web.conf }
  api: { file: ./api.conf }
