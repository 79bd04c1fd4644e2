#!/bin/sh
# The entry point of the stand-in for mariadb:11.8. Like the official image, it passes leading options to the server, and
# initializes an empty data directory with the database and the user that MARIADB_* name.
set -eu
case $1 in -*) set -- mariadbd "$@" ;; esac
[ "$1" = mariadbd ] || exec "$@"
as_mysql="chroot --userspec=mysql:mysql /"
install -d -o mysql -g mysql -m 700 /var/lib/mysql
if [ ! -d /var/lib/mysql/mysql ]; then
    $as_mysql mariadb-install-db --skip-test-db --skip-name-resolve
    [ -z "${MARIADB_DATABASE:-}" ] || $as_mysql mariadbd --bootstrap <<SQL
FLUSH PRIVILEGES;
CREATE DATABASE $MARIADB_DATABASE;
GRANT ALL ON $MARIADB_DATABASE.* TO '$MARIADB_USER'@'%' IDENTIFIED BY '$MARIADB_PASSWORD';
SQL
fi
exec $as_mysql "$@"
