services:
  db:
    image: mariadb:1
    restart: always
    environment:
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD: ${PASSWORD}
    volumes:
      - ./db:/var/lib/mysql
  app:
    image: wordpress:1
    restart: always
    depends_on: [db]
    ports: ["8081:80"]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: wordpress
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD: ${PASSWORD}
    volumes:
      - ./uploads:/var/lib/wordpress/wp-content/uploads
      - ./robots.txt:/usr/share/wordpress/robots.txt
