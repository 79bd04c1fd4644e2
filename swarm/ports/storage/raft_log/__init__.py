"""A Raft member's log on disk: hard state, entries and the newest snapshot.

`store` is the port. `sqlite_store` implements it in the event loop, and `database` is the SQLite file that a thread uses.
Each other module has one part of that: `opening` the file's settings and format, `records` the format of a row, `rows`
what each row is still needed for, `tail` the newest rows, `snapshot_files` the snapshots, `rekey` a new data key. `wal`
and `end` tell damage from a write that a crash cut short, and `refusals` words the errors.
"""
