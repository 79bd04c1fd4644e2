# Serves PostgreSQL. In an empty directory, it sets POSTGRES_PASSWORD and runs the files in /docker-entrypoint-initdb.d.
set -eu
export PGDATA=/var/lib/postgresql/data
as_postgres="setpriv --reuid postgres --regid postgres --clear-groups"
install -d -o postgres -g postgres -m 700 "$PGDATA"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    $as_postgres initdb --auth trust --encoding UTF8 --wal-segsize 1
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
    $as_postgres pg_ctl start --wait -o "-c listen_addresses= -c jit=off"
    $as_postgres psql -c "ALTER USER postgres PASSWORD '$POSTGRES_PASSWORD'"
    for file in /docker-entrypoint-initdb.d/*.sql; do $as_postgres psql -v ON_ERROR_STOP=1 -f "$file"; done
    $as_postgres pg_ctl stop --wait
fi
exec $as_postgres postgres -c 'listen_addresses=*' -c jit=off
