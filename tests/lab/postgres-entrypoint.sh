#!/bin/sh
# The entry point of the stand-in for postgres:17. Like the official image, it passes leading options to the server,
# initializes an empty data directory, trusts local connections, and checks all others.
set -eu
case $1 in -*) set -- postgres "$@" ;; esac
[ "$1" = postgres ] || exec "$@"
as_postgres="chroot --userspec=postgres:postgres /"
install -d -o postgres -g postgres -m 700 "$PGDATA"
chown postgres:postgres /var/run/postgresql
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    method=${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256} user=${POSTGRES_USER:-postgres}
    database=${POSTGRES_DB:-$user}
    [ -z "${POSTGRES_PASSWORD_FILE:-}" ] || POSTGRES_PASSWORD=$(cat "$POSTGRES_PASSWORD_FILE")
    [ "$method" = trust ] || : "${POSTGRES_PASSWORD:?the database is uninitialized, and no password is given}"
    echo "${POSTGRES_PASSWORD:-unused}" >/tmp/password
    # shellcheck disable=SC2086
    $as_postgres initdb --auth trust --encoding UTF8 --username "$user" --pwfile /tmp/password ${POSTGRES_INITDB_ARGS:-}
    rm /tmp/password
    printf "listen_addresses = '*'\njit = off\n" >>"$PGDATA/postgresql.conf"
    echo "host all all all $method" >>"$PGDATA/pg_hba.conf"
    [ "$database" = postgres ] || echo "create database \"$database\"" | $as_postgres postgres --single postgres
    for file in /docker-entrypoint-initdb.d/*.sql; do
        [ -e "$file" ] || continue
        $as_postgres pg_ctl start --wait -o "-c listen_addresses="
        $as_postgres psql -v ON_ERROR_STOP=1 -U "$user" -d "$database" -f "$file"
        $as_postgres pg_ctl stop --wait
    done
fi
exec $as_postgres "$@"
