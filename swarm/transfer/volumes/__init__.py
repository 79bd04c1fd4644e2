"""Volume transfer: the data path of migration, replication and failover."""
