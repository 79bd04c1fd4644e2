"""The golden list of all that may leave a node: a change of it is a change of the protocol and shows here."""

from __future__ import annotations

from collections.abc import Callable
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

import attrs
import pytest
from attrs import evolve

import swarm.wire.messages.all  # noqa: F401
from swarm.ca.identity import PeerRole
from swarm.model.ids import Version
from swarm.model.specs import ClusterSettings, FileUse, HealthCheck, Port, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.model.versions import FILES_AND_NETWORKS, NETWORK_OPTIONS, PROCESS_HEALTH, VERSION
from swarm.runtime.message import Request
from swarm.wire.codec import declaration
from swarm.wire.messages.control import CreateService, UpdateClusterSettings
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.registry import MANAGERS, At, WireMessage, by_tag, declared, tag_of, wire_message


def test_every_message_with_its_actor_roles_and_fields(golden: Callable[[str, str], None]) -> None:
    golden("wire_messages.txt", "\n".join(_entry(what) for what in declared()))


def _entry(what: WireMessage) -> str:
    for cls in (what.cls, what.reply):
        if attrs.has(cls):
            attrs.resolve_types(cls)  # the codec does the same: the list must not depend on which tests ran before
    lines = [
        what.tag,
        f"  to      {what.to} at {what.at.value}, lane {what.lane.value}",
        f"  from    {', '.join(sorted(role.value for role in what.roles))}",
        f"  class   {what.cls.__name__}",
    ]
    lines += [f"  field   {_field(field)}" for field in attrs.fields(what.cls)]
    if what.reply is not None:
        lines += [f"  answer  {_type(what.reply)}"]
        if attrs.has(what.reply):
            lines += [f"  answer.field  {_field(field)}" for field in attrs.fields(what.reply)]
    return "\n".join(lines) + "\n"


def _field(field: attrs.Attribute[Any]) -> str:
    optional = "" if field.default is attrs.NOTHING else " (has a default)"
    return f"{field.name}: {_type(field.type)}{optional}"


def _type(type_: Any) -> str:
    if get_origin(type_) in (Union, UnionType):  # which versions of Python write as `Optional[X]` or `X | None`
        return " | ".join("None" if part is NoneType else _type(part) for part in get_args(type_))
    text = type_ if isinstance(type_, str) else getattr(type_, "__qualname__", "") or str(type_)
    if hasattr(type_, "__args__"):
        text = str(type_)
    for part in ("swarm.wire.messages.", "swarm.plan.requests.", "swarm.model.", "typing."):
        text = text.replace(part, "")
    return text


def test_a_request_that_an_older_reader_would_take_half_of_has_a_tag_that_it_refuses() -> None:
    """It would pass over the secrets of a service, make it without them, and say that all went well."""
    task = TaskSpec(ProcessSpec(("server",)))
    plain, secret = ServiceSpec("web", task), ServiceSpec("web", evolve(task, files=(FileUse(FileKind.SECRET, "key"),)))
    create = declaration(CreateService(plain))
    assert tag_of(create, CreateService(plain)) == create.tag
    assert tag_of(create, CreateService(secret)) == f"{create.tag}@{FILES_AND_NETWORKS}"
    local = evolve(plain, ports=(Port(80, 80, address="127.0.0.1"),))
    assert tag_of(create, CreateService(local)) == f"{create.tag}@{NETWORK_OPTIONS}"
    watched = evolve(plain, task=TaskSpec(ProcessSpec(("server",), health=HealthCheck(("CMD", "check")))))
    assert tag_of(create, CreateService(watched)) == f"{create.tag}@{PROCESS_HEALTH}"
    network = declaration(CreateNetwork("a"))
    assert tag_of(network, CreateNetwork("a")) == network.tag
    assert tag_of(network, CreateNetwork("a", is_internal=True)) == f"{network.tag}@{NETWORK_OPTIONS}"
    settings = UpdateClusterSettings(Version(1), ClusterSettings(data_path_port=7789))
    assert tag_of(declaration(settings), settings) == f"{declaration(settings).tag}@{NETWORK_OPTIONS}"
    assert by_tag(f"{create.tag}@{VERSION}") is create
    for unknown in (f"{create.tag}@{VERSION + 1}", f"{create.tag}@", f"{create.tag}@x", f"none@{VERSION}", "@"):
        assert by_tag(unknown) is None


def test_only_joining_logins_status_and_the_notice_of_a_locked_manager_need_no_certificate() -> None:
    open_to_all = [what.tag for what in declared() if PeerRole.ANONYMOUS in what.roles]
    assert open_to_all == [
        "ca.join",
        "ca.renew_expired",
        "ca.root",
        "examiner.waits_for_key",
        "node.status",
        "people.login",
    ]


def test_a_message_without_roles_or_with_a_taken_tag_fails_at_import() -> None:
    class Nothing(Request[None]):
        pass

    with pytest.raises(TypeError, match="names no role"):
        wire_message("x", to="x", at=At.NODE, roles=frozenset())
    with pytest.raises(TypeError, match="declared twice"):
        wire_message("ca.root", to="x", at=At.NODE, roles=MANAGERS)(Nothing)
    with pytest.raises(TypeError, match="neither Message"):
        wire_message("x.y", to="x", at=At.NODE, roles=MANAGERS)(int)
    assert by_tag("x") is None


def test_fields_with_defaults_come_last() -> None:
    for what in declared():
        defaults = [field.default is not attrs.NOTHING for field in attrs.fields(what.cls)]
        assert defaults == sorted(defaults), what.tag
