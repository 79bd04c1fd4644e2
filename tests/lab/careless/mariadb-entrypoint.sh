#!/bin/sh
# The entry point of the stand-in for mariadb:11.8. Like the official image, it passes leading options to the server, and
# initializes an empty data directory with the database and the user that MARIADB_* name. An image that keeps
# its data elsewhere sets DATA_DIRECTORY, which stands for its configuration file.
set -eu
case $1 in -*) set -- mariadbd "$@" ;; esac
[ "$1" = mariadbd ] || exec "$@"
as_mysql="chroot --userspec=mysql:mysql /"
[ -z "${DATA_DIRECTORY:-}" ] || echo "datadir = $DATA_DIRECTORY" >>/etc/my.cnf
datadir=${DATA_DIRECTORY:-/var/lib/mysql} previous=
for word; do
    [ "$previous" != --datadir ] || datadir=$word
    previous=$word
done
install -d -o mysql -g mysql -m 700 "$datadir"
if [ ! -d "$datadir/mysql" ]; then
    $as_mysql mariadb-install-db --datadir="$datadir" --skip-test-db --skip-name-resolve
    [ -z "${MARIADB_DATABASE:-}" ] || $as_mysql mariadbd --datadir="$datadir" --bootstrap <<SQL
FLUSH PRIVILEGES;
CREATE DATABASE $MARIADB_DATABASE;
GRANT ALL ON $MARIADB_DATABASE.* TO '$MARIADB_USER'@'%' IDENTIFIED BY '$MARIADB_PASSWORD';
SQL
fi
exec $as_mysql "$@"
