# A member's own configuration, to which member.py adds its name, addresses and passwords.
# Without a `bootstrap` section, Patroni never creates a database. member.py decides that.
scope: db
log: {level: WARNING} # INFO prints a line every two seconds
watchdog: {mode: "off"}
restapi:
  listen: 0.0.0.0:8008
etcd3:
  # Only the etcd in this container: Patroni would cache the others' addresses, which change.
  host: localhost:2379
  use_proxies: true
  protocol: https
  cacert: /run/member/tls.crt
  cert: /run/member/tls.crt
  key: /run/member/tls.key
postgresql:
  listen: 0.0.0.0:5432
  use_unix_socket: true
  use_unix_socket_repl: true
  data_dir: /data/postgres
  custom_conf: /recipe/config/postgresql.conf
  pgpass: /run/member/pgpass
  parameters: {unix_socket_directories: /run/postgresql}
  bin_name: {pg_basebackup: /recipe/bin/pg_basebackup, pg_rewind: /recipe/bin/pg_rewind}
  pg_hba:
    - local all all trust
    - local replication all trust
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
