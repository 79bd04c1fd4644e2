"""Provides `audited`, with which a message declares when it is recorded, as which action, and about which objects. Pure.

    @audited(lambda m: describe_change("volume.backup", m.name))
    @frozen
    class BackUpVolume(Request[...]): ...

A record is built only from the fields that the rule names, so the content of secrets, tokens, specs and registry logins
cannot reach it. Only a message between daemons may omit the declaration; a test fails for any other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import Enum, auto
from typing import Any, Final, Literal, TypeAlias, TypeVar

from swarm.classes import frozen
from swarm.model.audit import Retention
from swarm.wire.registry import NODES, find_declaration_by_tag

C = TypeVar("C", bound=type)

COMMAND_ARGS_MAX: Final = 100
"""The maximum number of command arguments that are examined. A record keeps fewer."""


class AuditScope(Enum):
    """The uses of a message that the audit log records."""

    ALL = auto()
    """Every use, as the message's rule describes it."""
    DENIALS = auto()
    """Only denials. This is the scope of reads."""
    INTERNAL = auto()
    """Only denials because of the sender's role. This is the scope of messages between daemons."""


class AuditTiming(Enum):
    """The point at which an authorized request is recorded."""

    TRANSACTION = auto()
    """The record is part of the request's transaction."""
    BEFORE = auto()
    """The record is committed before the request runs, because the request's effect is outside the store and so has no
    transaction.
    """
    NEVER = auto()
    """The request changes nothing and reveals no credential, so only a denial is recorded."""


@frozen
class AuditOperation:
    """The audit log's description of a request: its action, objects and timing."""

    action: str
    objects: tuple[str, ...] = ()
    detail: str = ""
    timing: AuditTiming = AuditTiming.TRANSACTION
    retention: Retention = Retention.CHANGES
    is_repetitive: bool = False
    """Whether one command sends this request many times, so that a recent record from the same client is enough."""


AuditRule: TypeAlias = Callable[[Any], AuditOperation]

_RULES: dict[type, AuditRule | AuditScope] = {}


def audited(rule: AuditRule | Literal[AuditScope.DENIALS, AuditScope.INTERNAL]) -> Callable[[C], C]:
    """Declare the function that describes the decorated message for the audit log, or a scope that needs no function."""

    def declare(cls: C) -> C:
        assert "__attrs_attrs__" in vars(cls), "put @audited above @frozen, which replaces the class"
        _RULES[cls] = rule
        return cls

    return declare


def find_audit_rule(tag: str) -> AuditRule | AuditScope | None:
    """Return what the message has declared with `audited`. The default for a message between daemons is INTERNAL."""
    declared = find_declaration_by_tag(tag)
    if declared is None:
        return None
    return _RULES.get(declared.cls) or (AuditScope.INTERNAL if declared.roles <= NODES else None)


def get_audit_scope(tag: str) -> AuditScope:
    """Return the uses of a message that the audit log records."""
    rule = find_audit_rule(tag)
    return AuditScope.ALL if callable(rule) else rule or AuditScope.DENIALS


def format_object_names(kind: str, names: Iterable[str]) -> tuple[str, ...]:
    """Return each name that is not empty as `kind/name`."""
    return tuple([f"{kind}/{name}" for name in names if name])


def describe_change(action: str, *names: str, detail: str = "", is_dry_run: bool = False) -> AuditOperation:
    """Return the audit operation for a request that changes the store. The kind of the affected objects is taken from
    the first part of the action name.
    """
    timing = AuditTiming.NEVER if is_dry_run else AuditTiming.TRANSACTION
    return AuditOperation(
        action, format_object_names(action.partition(".")[0], names), "dry run" if is_dry_run else detail, timing
    )


def describe_host_change(action: str, *names: str, detail: str = "", is_dry_run: bool = False) -> AuditOperation:
    """Describe a change to a host, outside the store."""
    timing = AuditTiming.NEVER if is_dry_run else AuditTiming.BEFORE
    return AuditOperation(
        action, format_object_names(action.partition(".")[0], names), "dry run" if is_dry_run else detail, timing
    )


def describe_access(action: str, *names: str, detail: str = "") -> AuditOperation:
    """Return the audit operation for a request that accesses a task or container, or reads a credential."""
    return AuditOperation(
        action, format_object_names(action.partition(".")[0], names), detail, AuditTiming.BEFORE, Retention.ACCESS
    )


def join_details(parts: Mapping[str, object]) -> str:
    """Return the keys whose values are true, separated by semicolons."""
    return "; ".join(text for text, applies in parts.items() if applies)


def describe_credential_request(kind: str, is_rotated: bool, *names: str) -> AuditOperation:
    """Describe a request that either rotates or reads a credential."""
    return describe_change(f"{kind}.rotate", *names) if is_rotated else describe_access(f"{kind}.read", *names)


def describe_request(tag: str, message: object) -> AuditOperation:
    """Return the audit operation for a request. `message` is None if the request was rejected before it was decoded."""
    rule = find_audit_rule(tag)
    if callable(rule):
        return AuditOperation(tag) if message is None else rule(message)
    name = getattr(message, "who", "") or getattr(message, "name", "")
    kind = getattr(message, "kind", "object")
    return AuditOperation(tag, format_object_names(kind, [name]), timing=AuditTiming.NEVER)
