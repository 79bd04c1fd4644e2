"""Controls packet routing on this host: nftables tables, conntrack flows, encrypted tunnels, relays and port reservations."""
