# PostgreSQL on three servers. Applications connect to `db`. See README.md.
services:
  pg:
    build: .
    image: ${COMPOSE_PROJECT_NAME}-postgres-ha
    hostname: "pg-{{.Task.Slot}}"
    init: true
    restart: always
    environment:
      POSTGRES_USER: ${POSTGRES_USER:-${COMPOSE_PROJECT_NAME}}
      POSTGRES_DB: ${POSTGRES_DB:-${POSTGRES_USER:-${COMPOSE_PROJECT_NAME}}}
    secrets: [db-password, db-admin-password]
    volumes: [pg:/data]
    networks: [pg]
    shm_size: 256mb
    stop_grace_period: 2m
    # This fails only if Patroni hangs. Exit code 7 means that it is not listening yet, as while the member waits for its peers.
    healthcheck:
      test: curl -fsS -m 4 http://127.0.0.1:8008/liveness || [ $$? = 7 ]
      interval: 5s
      retries: 6
    x-members:
      ready: [sh, /recipe/bin/ready.sh]
      verify: [python3, /recipe/bin/verify.py]
    deploy:
      replicas: 3
      endpoint_mode: dnsrr
      placement: {max_replicas_per_node: 1}

  db:
    image: ${COMPOSE_PROJECT_NAME}-postgres-ha
    command: [haproxy, -db, -f, /recipe/config/haproxy.cfg]
    init: true
    restart: always
    networks: [default, pg]
    # Healthy means that the primary has a synchronous standby, and so takes writes. The retries outlast a failover.
    healthcheck:
      test: |
        curl -fsS -m 4 http://127.0.0.1:8008/primary | grep -q '"state": "streaming", "sync_state": "quorum"'
      interval: 5s
      retries: 18
      start_period: 1h
      start_interval: 2s
    deploy:
      mode: global

networks:
  pg:

volumes:
  pg:
    name: "${COMPOSE_PROJECT_NAME}_pg-{{.Task.Slot}}"
    x-backup: {to: "${POSTGRES_BACKUP_TARGET:-offsite}"}

secrets:
  db-password: {external: true, name: "${COMPOSE_PROJECT_NAME}_db-password"}
  db-admin-password: {external: true, name: "${COMPOSE_PROJECT_NAME}_db-admin-password"}
