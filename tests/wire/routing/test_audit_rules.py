"""Every message is classified for the audit log, and a record holds nothing that its rule does not name."""

from __future__ import annotations

import pytest

import swarm.wire.messages.all  # noqa: F401  # declares every message
from swarm.ca.identity import PeerRole
from swarm.executors.exec import Copy, Program
from swarm.model.audit import AuditRecord, sanitize_record
from swarm.model.ids import Instant
from swarm.model.states import FileKind, Role
from swarm.wire.codec import declaration
from swarm.wire.messages.control import GetToken, TakeBackup
from swarm.wire.messages.exec import EngineConnection, FindFile, RunProgram
from swarm.wire.messages.locks import GetUnlockKey
from swarm.wire.messages.secrets import UpdateFile
from swarm.wire.registry import declared
from swarm.wire.routing.audit_rules import AUDITED, DENIALS_ONLY, INTERNAL, Timing, describe_exec, describe_request
from tests.sim.test_features import WRITES

MESSAGES = [one for one in declared() if one.cls.__module__.startswith("swarm.")]


def test_every_message_is_classified_once() -> None:
    """Add a new message to one of the tables in `swarm/wire/routing/audit_rules.py`."""
    assert sorted([*AUDITED, *DENIALS_ONLY, *INTERNAL]) == [one.tag for one in MESSAGES]


def test_no_request_of_an_operator_or_user_is_internal() -> None:
    open_to_people = {one.tag for one in MESSAGES if one.roles & {PeerRole.LOCAL, PeerRole.PERSON}}
    assert open_to_people & INTERNAL == {"examiner.waits_for_key"}  # the notice of a locked daemon


def test_every_write_is_audited() -> None:
    assert WRITES - AUDITED.keys() == {"node.unlock"}


@pytest.mark.parametrize(
    ("message", "action", "timing"),
    [
        (TakeBackup(), "cluster.backup", Timing.BEFORE),
        (GetToken(Role.WORKER), "token.read", Timing.BEFORE),
        (GetToken(Role.WORKER, rotate=True), "token.rotate", Timing.TRANSACTION),
        (GetUnlockKey(), "unlock-key.read", Timing.BEFORE),
        (UpdateFile(FileKind.SECRET, "key", b"hunter2"), "secret.update", Timing.TRANSACTION),
        (UpdateFile(FileKind.SECRET, "key", b"hunter2", plan_only=True), "secret.update", Timing.NEVER),
        (RunProgram("web", Program(("id",), env=("KEY=hunter2",)), ""), "task.exec", Timing.BEFORE),
        (RunProgram("web", Copy("/a", is_written=True), ""), "task.copy-in", Timing.BEFORE),
        (RunProgram("web", EngineConnection(), ""), "task.connect-engine", Timing.BEFORE),
        (RunProgram("web", FindFile("/a"), ""), "task.stat", Timing.NEVER),
    ],
)
def test_arguments_decide_the_action_and_its_timing(message: object, action: str, timing: Timing) -> None:
    operation = describe_request(declaration(message).tag, message)
    assert (operation.action, operation.timing) == (action, timing)
    assert "hunter2" not in repr(operation)


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (("db", "--password=correct horse battery", "-v"), "db '--password=***' -v"),
        (("env", "TOKEN=correct\nhorse", "id"), "env 'TOKEN=***' id"),
        (("sh", "-c", "PASSWORD='correct horse' db"), "sh -c 'PASSWORD=*** db'"),
        (("curl", "https://me:correct/horse@host/a"), "curl 'https://***@host/a'"),
        (("x" * 170, "https://me:" + "horse" * 10 + "@host"), "x" * 170 + " 'https://***@host'"),
        (("curl", "https://me:" + "horse" * 1000 + "@host"), "curl 'https://***...'"),
        (("curl", "https://host/@scope/a"), "curl https://host/@scope/a"),
        (("curl", "http://host:5000/app@sha256:ab"), "curl http://host:5000/app@sha256:ab"),
        (("psql", "postgres://me:2024#Winter@db/a"), "psql 'postgres://***@db/a'"),
        (("curl", "http://me:7/Kq@host/app@sha256:ab"), "curl 'http://***@host/app@sha256:ab'"),
        (("./deploy.sh", "-config", "password=a b"), "./deploy.sh -config 'password=***'"),
        (("mysql", "-c", "-v", "--password=a b"), "mysql -c -v '--password=***'"),
        (("grep", "-ic", "password=a b"), "grep -ic 'password=***'"),
        (("/bin/bash", "-fc", "-e", "TOKEN=x rm -r a"), "/bin/bash -fc -e 'TOKEN=*** rm -r a'"),
        (("sh", "-euc", "PGPASSWORD=x psql"), "sh -euc 'PGPASSWORD=*** psql'"),
        (("sh", "-c", "--", "TOKEN=x rm -r a"), "sh -c -- 'TOKEN=*** rm -r a'"),
    ],
)
def test_arguments_are_masked_before_they_are_joined_and_cut(command: tuple[str, ...], expected: str) -> None:
    detail = describe_exec("task", "web", Program(command)).detail
    assert sanitize_record(AuditRecord(Instant(1.0), "", "", "", detail=detail)).detail == expected
