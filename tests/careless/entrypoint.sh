#!/bin/sh
# The entry point of the database images, which set SERVER and DATA. Like the official images, it passes leading options
# to the server, runs any other program as it is, and initializes an empty data directory.
set -eu
case $1 in -*) set -- "$SERVER" "$@" ;; esac
[ "$1" = "$SERVER" ] || exec "$@"
shift
as_nobody="setpriv --reuid nobody --regid nogroup --clear-groups"
chown nobody:nogroup "$DATA"
chmod 700 "$DATA"
case $SERVER in
postgres)
    [ -s "$DATA/PG_VERSION" ] || $as_nobody initdb --auth trust --username postgres --wal-segsize 1 --no-sync "$DATA"
    exec $as_nobody postgres -D "$DATA" -k /tmp -c jit=off -c fsync=on -c synchronous_commit=on "$@"
    ;;
mariadbd)
    [ -d "$DATA/mysql" ] || $as_nobody mariadb-install-db --skip-test-db --skip-name-resolve
    exec $as_nobody mariadbd --innodb-flush-log-at-trx-commit=1 "$@"
    ;;
redis-server)
    exec $as_nobody redis-server --dir "$DATA" --unixsocket /tmp/redis.sock --appendonly yes --appendfsync always "$@"
    ;;
esac
