# Patroni's dynamic configuration. Each member stores it in etcd when it starts, which undoes `patronictl edit-config`.
ttl: 20 # the least that Patroni accepts
loop_wait: 2
retry_timeout: 9
primary_start_timeout: 20
synchronous_mode: quorum
synchronous_mode_strict: true
# The quorum decides which standby has all acknowledged commits. A limit in bytes would only block a failover in a bulk load.
maximum_lag_on_failover: 1099511627776
postgresql:
  use_pg_rewind: true
  parameters:
    max_connections: 100
