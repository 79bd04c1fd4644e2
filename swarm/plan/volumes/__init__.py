"""Local volumes: where their data is, which tasks may use it, and how it is migrated, replicated and failed over."""
