services:
  db:
    image: postgres:1
    environment:
      POSTGRES_PASSWORD: ${PASSWORD}
    volumes:
      - ./postgres:/var/lib/postgresql/data
      - ./initdb:/docker-entrypoint-initdb.d:ro
    healthcheck:
      test: pg_isready -h db -U postgres
      interval: 5s
      retries: 60
  app:
    image: miniflux:1
    depends_on:
      db: {condition: service_healthy}
    ports: ["8083:8080"]
    environment:
      DATABASE_URL: postgres://postgres:${PASSWORD}@db/miniflux?sslmode=disable
      RUN_MIGRATIONS: 1
      CREATE_ADMIN: 1
      ADMIN_USERNAME: admin
      ADMIN_PASSWORD_FILE: /run/password
    volumes:
      - ./miniflux.conf:/etc/miniflux.conf
      - ./password:/run/password:ro
