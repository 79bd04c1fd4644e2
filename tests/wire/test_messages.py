"""Checks the golden list of all wire messages, so that every protocol change shows up as a change to that list."""

from __future__ import annotations

from collections.abc import Callable
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

import attrs
import pytest
from attrs import evolve

import swarm.wire.messages.all  # noqa: F401
from swarm.ca.identity import PeerRole
from swarm.model.codec.plain_class import get_stored_fields
from swarm.model.features import VERSION, Feature
from swarm.model.ids import Version
from swarm.model.specs import ClusterSettings, FileReference, HealthCheck, Port, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.runtime.message import Request
from swarm.wire.codec import get_declaration
from swarm.wire.messages.control import CreateService, UpdateClusterSettings
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.registry import (
    MANAGERS,
    At,
    WireMessage,
    find_declaration_by_tag,
    get_wire_tag,
    list_declarations,
    wire_message,
)


def test_wire_messages_match_golden_list(golden: Callable[[str, str], None]) -> None:
    golden("wire_messages.txt", "\n".join(_format_message(what) for what in list_declarations()))


def _format_message(what: WireMessage) -> str:
    for cls in (what.cls, what.reply):
        if attrs.has(cls):
            get_stored_fields(cls)  # as the codec does, so that the list does not depend on test order
    lines = [
        what.tag,
        f"  to      {what.to} at {what.at.value}, lane {what.lane.value}",
        f"  from    {', '.join(sorted(role.value for role in what.roles))}",
        f"  class   {what.cls.__name__}",
    ]
    lines += [f"  field   {_format_field(field)}" for field in attrs.fields(what.cls)]
    if what.reply is not None:
        lines += [f"  answer  {_format_type(what.reply)}"]
        if attrs.has(what.reply):
            lines += [f"  answer.field  {_format_field(field)}" for field in attrs.fields(what.reply)]
    return "\n".join(lines) + "\n"


def _format_field(field: attrs.Attribute[Any]) -> str:
    optional = "" if field.default is attrs.NOTHING else " (has a default)"
    return f"{field.name}: {_format_type(field.type)}{optional}"


def _format_type(type_: Any) -> str:
    if get_origin(type_) in (Union, UnionType):  # printed as `Optional[X]` or `X | None`, by Python version
        return " | ".join("None" if part is NoneType else _format_type(part) for part in get_args(type_))
    text = type_ if isinstance(type_, str) else getattr(type_, "__qualname__", "") or str(type_)
    if hasattr(type_, "__args__"):
        text = str(type_)
    for part in ("swarm.wire.messages.", "swarm.plan.requests.", "swarm.model.", "typing."):
        text = text.replace(part, "")
    return text


def test_request_with_newer_fields_gets_tag_that_older_nodes_reject() -> None:
    """Otherwise an older node would ignore a service's secrets, create the service without them, and report success."""
    task = TaskSpec(ProcessSpec(("server",)))
    plain, secret = (
        ServiceSpec("web", task),
        ServiceSpec("web", evolve(task, files=(FileReference(FileKind.SECRET, "key"),))),
    )
    create = get_declaration(CreateService(plain))
    assert get_wire_tag(create, CreateService(plain)) == create.tag
    assert get_wire_tag(create, CreateService(secret)) == f"{create.tag}@{Feature.FILES_AND_NETWORKS}"
    local = evolve(plain, ports=(Port(80, 80, address="127.0.0.1"),))
    assert get_wire_tag(create, CreateService(local)) == f"{create.tag}@{Feature.NETWORK_OPTIONS}"
    watched = evolve(plain, task=TaskSpec(ProcessSpec(("server",), health=HealthCheck(("CMD", "check")))))
    assert get_wire_tag(create, CreateService(watched)) == f"{create.tag}@{Feature.PROCESS_HEALTH}"
    network = get_declaration(CreateNetwork("a"))
    assert get_wire_tag(network, CreateNetwork("a")) == network.tag
    assert get_wire_tag(network, CreateNetwork("a", is_internal=True)) == f"{network.tag}@{Feature.NETWORK_OPTIONS}"
    settings = UpdateClusterSettings(Version(1), ClusterSettings(data_path_port=7789))
    assert (
        get_wire_tag(get_declaration(settings), settings)
        == f"{get_declaration(settings).tag}@{Feature.NETWORK_OPTIONS}"
    )
    assert find_declaration_by_tag(f"{create.tag}@{VERSION}") is create
    for unknown in (f"{create.tag}@{VERSION + 1}", f"{create.tag}@", f"{create.tag}@x", f"none@{VERSION}", "@"):
        assert find_declaration_by_tag(unknown) is None


def test_only_join_login_status_and_lock_notice_need_no_certificate() -> None:
    open_to_all = [what.tag for what in list_declarations() if PeerRole.ANONYMOUS in what.roles]
    assert open_to_all == [
        "ca.join",
        "ca.renew_expired",
        "ca.root",
        "examiner.waits_for_key",
        "node.status",
        "people.login",
        "people.token.exchange",
    ]


def test_message_without_roles_or_with_duplicate_tag_fails_at_import() -> None:
    class Nothing(Request[None]):
        pass

    with pytest.raises(TypeError, match="at least one role"):
        wire_message("x", to="x", at=At.NODE, roles=frozenset())
    with pytest.raises(TypeError, match="declared twice"):
        wire_message("ca.root", to="x", at=At.NODE, roles=MANAGERS)(Nothing)
    with pytest.raises(TypeError, match="must be a subclass of Message"):
        wire_message("x.y", to="x", at=At.NODE, roles=MANAGERS)(int)
    assert find_declaration_by_tag("x") is None


def test_fields_with_defaults_come_last() -> None:
    for what in list_declarations():
        defaults = [field.default is not attrs.NOTHING for field in attrs.fields(what.cls)]
        assert defaults == sorted(defaults), what.tag
