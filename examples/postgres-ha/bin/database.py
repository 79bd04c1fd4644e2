"""Works on this member's PostgreSQL: creates it, makes a copy the primary, and finds a standby that cannot catch up."""

import os
import shutil
import signal
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path

import psycopg2
from credentials import derive_key, read_secret
from processes import run_child, wait_until
from psycopg2.extensions import encrypt_password
from psycopg2.sql import SQL, Identifier

DIRECTORY = Path(os.environ["PGDATA"])
INCOMPLETE = Path("/data/incomplete")
"""While this file exists, the directory is not a usable database. See copy.sh."""
SEGMENT_BYTES = 16 << 20


def query(statement, *values, **connection):
    """Run a statement as the superuser, by default on this member, and return the first value of its result."""
    with closing(psycopg2.connect(user="postgres", connect_timeout=3, tcp_user_timeout=5000, **connection)) as session:
        session.autocommit = True
        cursor = session.cursor()
        cursor.execute(statement, values or None)
        row = cursor.description and cursor.fetchone()
        return row[0] if row else None


def exists():
    return (DIRECTORY / "PG_VERSION").exists() and not INCOMPLETE.exists()


def discard_incomplete():
    if INCOMPLETE.exists():
        if DIRECTORY.exists():
            shutil.rmtree(DIRECTORY)
        subprocess.run(["sync", "--file-system", "/data"], check=True)
        INCOMPLETE.unlink()


def initialize():
    subprocess.run(["sh", "/recipe/bin/copy.sh", "initdb", "--data-checksums", "--auth-local=trust"], check=True)


@contextmanager
def run_alone():
    """Run the database as a primary without a network, whether its files were those of a primary or a standby."""
    (DIRECTORY / "postmaster.pid").unlink(missing_ok=True)
    DIRECTORY.chmod(0o700)
    command = "postgres --listen_addresses=localhost --primary_conninfo= --synchronous_standby_names="
    with run_child(command.split(), signal.SIGINT) as child:
        wait_until(lambda: subprocess.run(["pg_isready", "--quiet"]).returncode == 0, child)
        # A promotion first replays all the WAL that the standby had received.
        query("select pg_promote(wait => false) where pg_is_in_recovery()")
        wait_until(lambda: not query("select pg_is_in_recovery()"), child)
        yield child


def prepare_primary():
    """Create whichever of the roles and the database are missing, and give the roles the current passwords."""
    user, name = os.environ["POSTGRES_USER"], os.environ["POSTGRES_DB"]
    roles = {
        "postgres": ("superuser", read_secret("db-admin-password")),
        "replicator": ("replication", derive_key("replicator").hex()),
        user: ("nosuperuser", read_secret("db-password")),
    }
    with run_alone():
        for role, (option, password) in roles.items():
            with closing(psycopg2.connect(user="postgres")) as session:  # The statement below may be logged.
                verifier = encrypt_password(password, role, session, "scram-sha-256")
            verb = "alter" if query("select true from pg_roles where rolname = %s", role) else "create"
            query(SQL(f"{verb} role {{}} login {option} password %s").format(Identifier(role)), verifier)
        if not query("select true from pg_database where datname = %s", name):
            query(SQL("create database {} owner {}").format(Identifier(name), Identifier(user)))


def drop_lost_slots():
    """Drop the slots that have exceeded their limit. They retain no WAL again, and Patroni replaces only missing ones."""
    lost = "wal_status = 'lost' and slot_type = 'physical' and not active"
    query(f"select pg_drop_replication_slot(slot_name) from pg_replication_slots where {lost}")


def read_waiting_segment():
    """Return the number of the WAL segment that this standby is waiting for, or None unless it is waiting."""
    position = query("""
        select greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0'
        where pg_is_in_recovery() and not exists (select from pg_stat_wal_receiver where status = 'streaming')
    """)
    return None if position is None else int(position) // SEGMENT_BYTES


def read_oldest_segment(host):
    """Return the number of the oldest WAL segment that another member has."""
    statement = "select min(substr(name, 9)) from pg_ls_waldir() where name ~ '^[0-9A-F]{24}$'"
    name = query(statement, host=host, password=read_secret("db-admin-password"))
    return (int(name[:8], 16) << 32) // SEGMENT_BYTES + int(name[8:], 16)
