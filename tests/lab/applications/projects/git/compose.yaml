services:
  app:
    image: gitea:1
    container_name: gitea
    restart: unless-stopped
    environment:
      ADMIN_PASSWORD: ${PASSWORD}
    volumes:
      - ./gitea:/data
      - /etc/localtime:/etc/localtime:ro
  proxy:
    image: nginx:1
    restart: unless-stopped
    depends_on: [app]
    ports: ["8082:80"]
    volumes:
      - ./nginx:/etc/nginx/conf.d:ro
