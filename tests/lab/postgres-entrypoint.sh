#!/bin/sh
# The entry point of the stand-in for postgres:17. Like the official image, it initializes an empty data directory,
# requires a password for that, trusts local connections, and checks the password of all others.
set -eu
[ "$1" = postgres ] || exec "$@"
as_postgres="chroot --userspec=postgres:postgres /"
chown postgres:postgres "$PGDATA" /var/run/postgresql
chmod 700 "$PGDATA"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    [ -z "${POSTGRES_PASSWORD_FILE:-}" ] || POSTGRES_PASSWORD=$(cat "$POSTGRES_PASSWORD_FILE")
    : "${POSTGRES_PASSWORD:?the database is uninitialized, and no password is given}" "${POSTGRES_USER:=postgres}"
    echo "$POSTGRES_PASSWORD" >/tmp/password
    $as_postgres initdb --auth trust --encoding UTF8 --username "$POSTGRES_USER" --pwfile /tmp/password
    rm /tmp/password
    printf "listen_addresses = '*'\njit = off\n" >>"$PGDATA/postgresql.conf"
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
    database=${POSTGRES_DB:-$POSTGRES_USER}
    [ "$database" = postgres ] || echo "create database \"$database\"" | $as_postgres postgres --single postgres
fi
exec $as_postgres "$@"
