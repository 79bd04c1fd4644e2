"""Stores a Raft member's hard state, entries and latest snapshot on disk.

`store` defines the port. `sqlite_store` implements it for the event loop, and `database` wraps the SQLite file, which
is accessed from a worker thread. The other modules each cover one aspect: `opening` the file's settings and format,
`records` the row format, `rows` which rows are still needed, `tail` the legacy tail file, `snapshot_files` the
snapshots, and `rekey` data key rotation. `wal` and `end_marker` distinguish corruption from a torn write, and `errors`
builds the error messages.
"""
