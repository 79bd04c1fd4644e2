"""Compares the declared gates with the reference rules of protocol 12, on values generated from the field types.

A newer feature hides every older one in the same value. So each value first differs from the plainest one in one place
only, and then in a few.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import cache
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

import attrs
import pytest

import swarm.wire.messages.all  # noqa: F401
from swarm.model import versions
from swarm.model.changes import Change
from swarm.model.codec.plain_class import get_stored_fields, is_enum, unwrap_newtype
from swarm.model.features import CLASS_GATES
from swarm.model.gates import list_field_gates
from swarm.model.objects import Network
from swarm.model.specs import ServiceSpec, TaskSpec
from swarm.wire.registry import list_declarations
from tests.model import reference_versions as reference

REFERENCE_VERSION = 12
MIXTURES_PER_CLASS = 60
SCALARS = {NoneType: [None], bool: [False, True], int: [0, 7], float: [0.0, 7.0], bytes: [b"", b"{{if 1}}{{end}}"]}
TEXTS = {
    "devices": ["/dev/fuse", "vendor.com/gpu=all"],
    "driver_options": ["type", "credentials"],
    "env": ["A={{.Task.Slot}}", "A={{if 1}}{{end}}"],
    "gpu_driver": ["nvidia", "amd"],
    "options": ["external", "anywhere", "nonrecursive", "created"],
    "subnet": ["10.0.0.0/22", "10.0.0.0/23", "10.0.0.0/28"],
    "subnet_ipv6": ["fd00::/64"],
    "times": ["@daily", "@every 5m", "* * * * * *"],
}


@cache
def list_values(type_: Any, name: str = "") -> list[Any]:
    """Return values for a field of this type and name, the plainest first."""
    type_ = unwrap_newtype(type_)
    origin, arguments = get_origin(type_), get_args(type_)
    if origin in (Union, UnionType):
        return [value for member in arguments for value in list_values(member, name)]
    if origin is dict:
        return [{key: value} for key in list_values(arguments[0], name) for value in list_values(arguments[1])]
    if origin is tuple and arguments[-1] is Ellipsis:
        items = list_values(arguments[0], name)
        return [(), *((items[0], item) for item in items)]
    if origin is tuple:
        return [tuple(list_values(member)[0] for member in arguments)]
    if attrs.has(type_):
        return list_objects(type_)
    if is_enum(type_):
        return list(type_)
    return TEXTS.get(name, ["", "x"]) if type_ is str else SCALARS[type_]


@cache
def list_objects(cls: type) -> list[Any]:
    if any(gate.feature > REFERENCE_VERSION and not gate.when for gate in CLASS_GATES.get(cls, ())):
        return []
    fields = [
        it for it in get_stored_fields(cls) if all(gate.feature <= REFERENCE_VERSION for gate in list_field_gates(it))
    ]
    choices = {it.name: values for it in fields if (values := list_values(it.type, it.name))}
    required = {
        it.name: list_values(it.type, it.name)[0] for it in get_stored_fields(cls) if it.default is attrs.NOTHING
    }
    changes = [{}, *({name: value} for name, values in choices.items() for value in values)]
    rng = random.Random(cls.__name__)
    for _ in range(MIXTURES_PER_CLASS if len(choices) > 1 else 0):
        changes.append({name: rng.choice(choices[name]) for name in rng.choices(list(choices), k=len(choices))})
    return [cls(**required | change) for change in changes]


@pytest.mark.parametrize(
    ("function", "list_inputs"),
    [
        ("compute_task_version", lambda: list_values(TaskSpec)),
        ("compute_spec_version", lambda: list_values(ServiceSpec)),
        ("compute_network_version", lambda: list_values(Network)),
        ("compute_transaction_version", lambda: [(change,) for change in list_values(Change)]),
        ("compute_message_version", lambda: [it for message in list_declarations() for it in list_values(message.cls)]),
    ],
)
def test_gates_agree_with_the_reference(function: str, list_inputs: Callable[[], list[Any]]) -> None:
    found = set()
    for value in list_inputs():
        version = getattr(versions, function)(value)
        assert version == getattr(reference, function)(value), value
        found.add(version)
    assert len(found) > 3
