"""Serves a backup without the other members, after starting it as a restore would. `swarm volume verify` runs this."""

import sys

import database

if not database.exists():
    sys.exit("the backup has no complete database")
with database.run_alone() as server:
    sys.exit(server.wait())
