"""Tests that every message is classified for the audit log, and that a record contains only what its rule specifies."""

from __future__ import annotations

import pytest

import swarm.wire.messages.all  # noqa: F401  # declares every message
from swarm.ca.identity import PeerRole
from swarm.executors.exec import ExecSpec, FileCopySpec
from swarm.model.audit import AuditRecord, sanitize_record
from swarm.model.ids import Instant
from swarm.model.one_off import OneOffSpec
from swarm.model.states import FileKind, Role
from swarm.wire.audit_rules import AuditScope, AuditTiming, describe_request, find_audit_rule, get_audit_scope
from swarm.wire.codec import get_declaration
from swarm.wire.messages.control import GetToken, TakeBackup
from swarm.wire.messages.exec import EngineConnection, FindFile, PortConnection, RunExec, describe_exec
from swarm.wire.messages.locks import GetUnlockKey
from swarm.wire.messages.secrets import UpdateFile
from swarm.wire.messages.users import WriteUser
from swarm.wire.registry import list_declarations
from tests.sim.test_features import WRITES

MESSAGES = [one for one in list_declarations() if one.cls.__module__.startswith("swarm.")]


def list_tags(scope: AuditScope) -> set[str]:
    return {one.tag for one in MESSAGES if get_audit_scope(one.tag) is scope}


def test_every_message_is_classified() -> None:
    assert [one.tag for one in MESSAGES if find_audit_rule(one.tag) is None] == [], "add @audited to these messages"


def test_operator_and_user_requests_are_not_classified_as_internal() -> None:
    open_to_people = {one.tag for one in MESSAGES if one.roles & {PeerRole.LOCAL, PeerRole.PERSON}}
    assert open_to_people & list_tags(AuditScope.INTERNAL) == {
        "examiner.waits_for_key"
    }  # the notification that a locked daemon sends


def test_every_write_is_audited() -> None:
    assert WRITES - list_tags(AuditScope.ALL) == {"node.unlock", "uploads.chunk", "uploads.complete"}
    assert "uploads.open" in list_tags(AuditScope.ALL), "the later steps of an upload are accepted only after this one"


@pytest.mark.parametrize(
    ("message", "action", "timing"),
    [
        (TakeBackup(), "cluster.backup", AuditTiming.BEFORE),
        (GetToken(Role.WORKER), "token.read", AuditTiming.BEFORE),
        (GetToken(Role.WORKER, rotate=True), "token.rotate", AuditTiming.TRANSACTION),
        (GetUnlockKey(), "unlock-key.read", AuditTiming.BEFORE),
        (UpdateFile(FileKind.SECRET, "key", b"hunter2"), "secret.update", AuditTiming.TRANSACTION),
        (UpdateFile(FileKind.SECRET, "key", b"hunter2", plan_only=True), "secret.update", AuditTiming.NEVER),
        (RunExec("web", ExecSpec(("id",), env=("KEY=hunter2",)), ""), "task.exec", AuditTiming.BEFORE),
        (RunExec("web", FileCopySpec("/a", is_written=True), ""), "task.copy-in", AuditTiming.BEFORE),
        (RunExec("web", EngineConnection(), ""), "task.connect-engine", AuditTiming.BEFORE),
        (RunExec("web", OneOffSpec(("id",), env=("KEY=hunter2",)), ""), "service.one-off", AuditTiming.BEFORE),
        (RunExec("web", PortConnection(80), ""), "task.port-forward", AuditTiming.BEFORE),
        (WriteUser("anna"), "user.create", AuditTiming.TRANSACTION),
        (WriteUser("anna", is_new=False, revokes=True), "user.update", AuditTiming.TRANSACTION),
        (RunExec("web", FindFile("/a"), ""), "task.stat", AuditTiming.NEVER),
    ],
)
def test_arguments_decide_the_action_and_its_timing(message: object, action: str, timing: AuditTiming) -> None:
    operation = describe_request(get_declaration(message).tag, message)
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
def test_arguments_are_masked_before_joining_and_truncation(command: tuple[str, ...], expected: str) -> None:
    detail = describe_exec("task", "web", ExecSpec(command)).detail
    assert sanitize_record(AuditRecord(Instant(1.0), "", "", "", detail=detail)).detail == expected
