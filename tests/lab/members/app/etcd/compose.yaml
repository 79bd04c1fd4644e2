x-app: &app
  image: debian:13-slim # the lab's has Python
  init: true
  restart: always
  volumes: [./client.py:/client.py:ro, /mnt/shared/commits:/commits]
  environment: {DATABASE: etcd, SERVER: "{{.Node.Hostname}}"}
  depends_on:
    kv: {condition: service_healthy}

services:
  kv:
    build: etcd
    hostname: "kv-{{.Task.Slot}}"
    init: true
    restart: always
    volumes: [kv:/data]
    healthcheck: {test: etcdctl --command-timeout 2s endpoint health, interval: 3s, start_period: 10m}
    x-members: true
    deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}
  web:
    <<: *app
    command: [python3, /client.py, serve]
    x-routes: [{host: shop.test, port: 8000, tls: "off"}]
    deploy: {replicas: 3}
  writer:
    <<: *app
    command: [python3, /client.py, write]
    deploy: {mode: global}

volumes:
  kv: {name: "shop_kv-{{.Task.Slot}}"}
