# The stack that the handover scenario keeps running. The old release must accept this file.
services:
  web:
    image: python:lab
    command: [python3, /app.py]
    configs: [{source: app, target: /app.py}]
    environment: {VERSION: "${VERSION}"}
    networks: [front, store]  # DNS queries go to the gateway of the first, and ask for a name on the second
    ports: ["8080:8000"]
    x-routes: [shop.example.com:8000]
    healthcheck:
      test: [CMD, python3, -S, -c, "import socket; socket.create_connection(('127.0.0.1', 8000))"]
      interval: 20s
      start_period: 2m
      start_interval: 2s
    deploy:
      replicas: 3
      update_config: {order: start-first}

  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: lab}
    networks: [store]
    volumes: [pgdata:/var/lib/postgresql/data]
    x-at-most-one: true

volumes:
  pgdata:
    x-copies: {count: 1, every: 1m}
    x-backup: {to: offsite}

networks:
  front:
  store:

configs:
  app: {file: app.py}
