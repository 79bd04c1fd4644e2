"""Runs one member: etcd, and Patroni with its PostgreSQL. decisions.py has the rules by which it starts."""

import json
import os
import signal
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

import database
import etcd_member
import psycopg2
import yaml
from credentials import derive_key, read_secret, write_certificate
from decisions import MEMBERS, Answer, Step, choose_step
from etcd_member import NAME
from processes import ChildExited, check_running, log, run_child
from status import Status, find_other_primary

CONFIG = Path("/recipe/config")
STUCK_S = 20
"""How long a standby waits for one WAL segment before it checks whether the primary still has that."""


def main():
    if NAME not in MEMBERS:
        sys.exit(f"{NAME} is not one of {', '.join(MEMBERS)}: keep the service's host name and its three replicas")
    if os.environ["POSTGRES_USER"] in ("postgres", "replicator"):
        sys.exit("the application cannot be the superuser or the replicator: set POSTGRES_USER to another name")
    if os.environ["POSTGRES_DB"] in ("postgres", "template0", "template1"):
        sys.exit("the application cannot own one of PostgreSQL's own databases: set POSTGRES_DB to another name")
    signal.signal(signal.SIGTERM, stop)
    write_certificate(MEMBERS)
    status = Status()
    status.serve()
    while True:
        try:
            take_step(status)
        except etcd_member.Refused as error:  # etcd admits one new member at a time
            log(str(error))
        status.is_changing = False
        time.sleep(1)


def stop(*_):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit()


def take_step(status):
    database.discard_incomplete()
    answers = status.ask_peers()
    step = choose_step(NAME, database.exists(), etcd_member.read_owner(), list(answers.values()))
    own = "has a database" if database.exists() else "has no database"
    log(f"{step.name.lower()}: {NAME} {own}, " + ", ".join(f"{peer} is {answer}" for peer, answer in answers.items()))
    status.is_changing = step is not Step.WAIT
    match step:
        case Step.INITIALIZE:
            database.initialize()
        case Step.FORM:
            database.prepare_primary()
            supervise(status, etcd_member.form(status.has_quorum))
        case Step.JOIN:
            supervise(status, etcd_member.join(next(peer for peer in answers if answers[peer] is Answer.WORKING)))
        case Step.RESUME:
            supervise(status, etcd_member.resume())


def supervise(status, run_etcd):
    """Run etcd and Patroni, and return if the member has to start over. Patroni stops first, to give up its lease."""
    with run_etcd as etcd:
        while not status.has_quorum():
            check_running(etcd)
            if is_alone(status):
                return
            time.sleep(0.5)
        settings = yaml.safe_load((CONFIG / "cluster.yaml").read_text())
        etcd_member.control("localhost", "put", "/service/db/config", json.dumps(settings))
        with run_child(["patroni", write_patroni_config()], signal.SIGTERM) as patroni:
            try:
                watch(status, etcd, patroni)
            finally:
                # Clients wait for the checkpoint of a shutdown. Do most of its work while they can still write.
                with suppress(psycopg2.Error):
                    database.query("checkpoint", options="-c statement_timeout=60s")


def watch(status, etcd, patroni):
    segment, checked_at = None, time.monotonic()
    while status.has_quorum() or not is_alone(status):
        check_running(etcd)
        check_running(patroni)
        if time.monotonic() > checked_at + STUCK_S:
            previous, segment, checked_at = segment, None, time.monotonic()
            with suppress(psycopg2.Error):  # PostgreSQL is starting or stopping
                database.drop_lost_slots()
                segment = database.read_waiting_segment()
                if segment is not None and segment == previous and is_segment_gone(segment):
                    log("the primary no longer has the WAL that this standby needs, so it will be cloned again")
                    database.INCOMPLETE.touch()
                    return
        time.sleep(2)


def is_alone(status):
    return all(answer is Answer.EMPTY for answer in status.ask_peers().values())


def is_segment_gone(segment):
    primary = find_other_primary()
    return primary is not None and segment < database.read_oldest_segment(primary)


def write_patroni_config():
    config = yaml.safe_load((CONFIG / "patroni.yaml").read_text())
    address = socket.gethostbyname(NAME)
    config["name"] = NAME
    config["restapi"]["connect_address"] = f"{address}:8008"
    config["restapi"]["authentication"] = {"username": "patroni", "password": derive_key("patroni").hex()}
    config["postgresql"]["connect_address"] = f"{address}:5432"
    config["postgresql"]["authentication"] = {
        "superuser": {"username": "postgres", "password": read_secret("db-admin-password")},
        "replication": {"username": "replicator", "password": derive_key("replicator").hex()},
    }
    path = Path(os.environ["PATRONICTL_CONFIG_FILE"])
    path.touch(0o600)
    path.write_text(yaml.safe_dump(config))
    return path


if __name__ == "__main__":
    try:
        main()
    except ChildExited as error:
        sys.exit(str(error))
