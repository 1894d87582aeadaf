name: blog
services:
  db:
    image: registry.test:5000/mariadb:1
    restart: always
    environment: {MARIADB_DATABASE: wordpress, MARIADB_USER: wordpress, MARIADB_PASSWORD: secret}
    volumes: [db:/var/lib/mysql]
    healthcheck: {test: mariadb-admin ping -h 127.0.0.1 -u wordpress -psecret, interval: 5s, start_period: 3m}
  wordpress:
    image: registry.test:5000/wordpress:${VERSION:-1}
    restart: always
    environment: {WORDPRESS_DB_HOST: db, WORDPRESS_DB_NAME: wordpress, WORDPRESS_DB_USER: wordpress, WORDPRESS_DB_PASSWORD: secret}
    volumes: [./uploads:/var/www/html/wp-content/uploads]
    labels: {skep.route: "blog.internal:80"}
    depends_on: {db: {condition: service_healthy}}
volumes:
  db:
