# The stack that the emulated server keeps running. Its programs are in shop.sh.
x-program: &program
  image: busybox:lab
  entrypoint: [sh, /srv/shop/shop.sh]
  volumes: [/srv/shop:/srv/shop]

services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: lab}
    volumes: [pgdata:/var/lib/postgresql/data]
    ports: ["5432:5432"]
    stop_grace_period: 2m
    x-at-most-one: true

  web:
    <<: *program
    command: [web]
    depends_on: [db]
    stop_signal: SIGUSR1
    stop_grace_period: 5m
    x-routes: [{host: shop.test, port: 8000, tls: "off"}]

  worker:
    <<: *program
    command: [worker]
    restart: on-failure

  migrate:
    <<: *program
    command: [migrate]

  report:
    <<: *program
    command: [report]
    depends_on:
      migrate: {condition: service_completed_successfully}

volumes:
  pgdata:
