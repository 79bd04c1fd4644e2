services:
  web:
    image: notes:${TAG:-1}
    ports: ["8080:8000"]
    environment:
      DATABASE_HOST: db
    volumes: [uploads:/uploads]
    depends_on:
      migrate: {condition: service_completed_successfully}
  worker:
    image: notes-worker:1
    volumes: [uploads:/uploads:ro]
  migrate:
    image: notes-migrate:1
    depends_on: [db]
  db:
    image: postgres:17
    volumes: [rows:/var/lib/postgresql/data]
volumes:
  rows:
  uploads:
