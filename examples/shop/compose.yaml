x-app: &app
  image: shop-web
  env_file: .env
  depends_on:
    db: {condition: service_healthy}
    redis: {condition: service_healthy}
    migrate: {condition: service_completed_successfully}

services:
  web:
    <<: *app
    build: .
    restart: always
    volumes: [uploads:/app/uploads]
    healthcheck:
      test: [CMD, python, -c, "import urllib.request; urllib.request.urlopen('http://127.0.0.1:8000/health')"]
    x-routes: ["${SHOP_HOST:?}:8000"]

  worker:
    <<: *app
    command: python manage.py rqworker
    restart: always

  migrate:
    <<: *app
    command: python manage.py migrate
    depends_on:
      db: {condition: service_healthy}

  nightly:
    <<: *app
    command: python manage.py clearsessions
    x-schedule: {times: "0 3 * * *"}

  db:
    image: postgres:17
    restart: always
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
    volumes: [pgdata:/var/lib/postgresql/data]
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U shop

  redis:
    image: redis:8.0
    command: redis-server --appendonly yes
    restart: always
    volumes: [queue:/data]
    healthcheck:
      test: redis-cli ping

volumes:
  pgdata:
    x-backup: {to: offsite}
  queue:
    x-backup: {to: offsite}
  uploads:
    x-backup: {to: offsite}
