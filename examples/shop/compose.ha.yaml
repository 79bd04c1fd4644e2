include: [../postgres-ha/compose.yaml]

x-app: &app
  image: shop-web
  env_file: .env
  environment: {DJANGO_SETTINGS_MODULE: shop.settings_ha}
  secrets: [db-password]
  depends_on:
    db: {condition: service_healthy}
    migrate: {condition: service_completed_successfully}

services:
  web:
    <<: *app
    build:
      context: .
      args: {REQUIREMENTS: requirements-ha.txt}
    restart: always
    healthcheck:
      test: [CMD, python, -c, "import urllib.request; urllib.request.urlopen('http://127.0.0.1:8000/health')"]
    x-routes: ["${SHOP_HOST:?}:8000"]
    deploy: {mode: global}

  worker:
    <<: *app
    command: python manage.py handleorders
    init: true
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
