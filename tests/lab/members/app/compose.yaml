include: [postgres-ha/compose.yaml]

x-app: &app
  image: debian:13-slim # the lab's has Python and psycopg2
  init: true
  restart: always
  secrets: [db-password]
  volumes: [./client.py:/client.py:ro, /mnt/shared/commits:/commits]
  depends_on:
    db: {condition: service_healthy}

services:
  web:
    <<: *app
    command: [python3, /client.py, serve]
    x-routes: [{host: shop.test, port: 8000, tls: "off"}]
    deploy: {replicas: 3}
  writer:
    <<: *app
    command: [python3, /client.py, write]
    environment: {SERVER: "{{.Node.Hostname}}"}
    deploy: {mode: global}
