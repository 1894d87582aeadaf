name: shop
x-app: &app
  build: {context: ., args: {VERSION: "${VERSION:-1}"}}
  depends_on:
    migrate: {condition: service_completed_successfully}
    redis: {condition: service_started}
services:
  db:
    image: registry.test:5000/postgres
    restart: unless-stopped
    volumes: [db:/data]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 5s, start_period: 3m}
  redis:
    image: registry.test:5000/redis
    restart: unless-stopped
  migrate:
    <<: *app
    command: django-admin migrate
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *app
    command: ["gunicorn", "--preload", "--workers=2", "--bind=${LISTEN:-0.0.0.0}:8000", "django.core.wsgi:get_wsgi_application()"]
    restart: unless-stopped
    volumes: [./media:/media]
    labels: {skep.route: "shop.internal:8000"}
    deploy: {replicas: 2}
    healthcheck: {test: "curl -fsS 127.0.0.1:8000/version", interval: 5s, start_period: 3m}
  worker:
    <<: *app
    command: python3 -m celery --app shop.tasks worker --pool solo --without-mingle
    restart: unless-stopped
  report:
    <<: *app
    command: python3 -m shop.tasks report
    deploy:
      mode: replicated-job
      labels: {skep.schedule: "* * * * *", skep.schedule.run-at-creation: "false"}
  invoices:
    <<: *app
    command: python3 -m shop.tasks invoices
    deploy:
      mode: replicated-job
      labels: {skep.schedule: "0 6 29 2 *", skep.schedule.run-at-creation: "false"}
volumes:
  db:
