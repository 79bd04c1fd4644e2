"""What steers packets on this machine: tables of rules, flows, encrypted tunnels, relays and reserved ports."""
