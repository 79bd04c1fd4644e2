services:
  nginx:
    image: nginx:1.26
    restart: always
    depends_on: [web]
    volumes: [./nginx.conf:/etc/nginx/conf.d/default.conf:ro]
    x-routes: ["${SHOP_HOST:?}:80"]

  web:
    x-routes: !reset []
