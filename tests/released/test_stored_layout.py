"""Pin the layout of everything that is stored or sent: field order, types, defaults, enum values and union tags.

Fields are encoded by position and trailing defaults are omitted, so a change to any of these makes existing bytes mean
something else. The layout is collected by following types from the roots, so a new class cannot be forgotten.
"""

from __future__ import annotations

from enum import Enum
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

import attrs
import pytest

import swarm.wire.messages.all  # noqa: F401
from swarm.model.changes import TransactionRefusal
from swarm.model.codec import changes
from swarm.model.codec.plain import get_encoder
from swarm.model.codec.plain_class import get_default_factory, get_stored_fields, is_enum, unwrap_newtype
from swarm.model.objects import StoreObject
from swarm.model.union_tags import get_union_tag, union_tag
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.state_dir import TunnelKeyPair
from swarm.raft import codec as raft_codec
from swarm.wire.registry import list_declarations
from tests.released.schema import ROOTS, Labels, Record, Schema, check_pinned, find_breaking_changes, format_schema

LAYOUT = Path(__file__).parents[1] / "testdata" / "stored_layout.txt"


def collect_roots() -> dict[str, Any]:
    """Return the type of each top-level value that is stored or sent, keyed by the code or tag that identifies it."""
    roots: dict[str, Any] = {"stored object": StoreObject, "node file": NodeFile, "tunnel key": TunnelKeyPair}
    roots["refused transaction"] = TransactionRefusal
    roots |= {f"log table {code}": cls for code, cls in sorted(changes._ROW_TYPES.items())}
    roots |= {f"snapshot table {code}": cls for code, cls in changes._OBJECT_TYPES.items()}
    roots |= {f"raft message {code}": cls for code, cls in raft_codec._SCALAR_MESSAGE_TYPES_BY_CODE.items()}
    for message in list_declarations():
        roots[f"message {message.tag}"] = message.cls
        if message.reply not in (None, NoneType):
            roots[f"reply {message.tag}"] = message.reply
    return roots


def describe_layout(roots: dict[str, Any]) -> Schema:
    schema: Schema = {}
    labels = Labels()

    def describe(type_: Any) -> str:
        type_ = unwrap_newtype(type_)
        arguments = get_args(type_)
        if get_origin(type_) in (Union, UnionType):
            return describe_union(arguments)
        if arguments:
            return f"{get_origin(type_).__name__}[{', '.join(map(describe, arguments))}]"
        if not (attrs.has(type_) or is_enum(type_)):
            return {NoneType: "None", Ellipsis: "..."}.get(type_) or type_.__name__
        label = labels.assign(type_)
        if label not in schema:
            schema[label] = record = Record("enum" if is_enum(type_) else "struct", {})
            if is_enum(type_):
                record.entries.update({member.name: repr(member.value) for member in type_})
            else:
                record.entries.update({field.name: describe_field(field) for field in get_stored_fields(type_)})
        return f"<{label}>"

    def describe_union(members: tuple[Any, ...]) -> str:
        classes = [member for member in members if attrs.has(member)]
        if len(classes) < 2:
            return " | ".join(sorted(map(describe, members), key=lambda text: (text == "None", text)))
        label = "_or_".join(labels.assign(cls) for cls in classes[:2])
        record = Record("union", {repr(get_union_tag(cls)): describe(cls) for cls in classes})
        assert schema.setdefault(label, record) == record, f"two different unions would be labeled {label}"
        return f"<{label}> | None" if NoneType in members else f"<{label}>"

    def describe_field(field: attrs.Attribute[Any]) -> str:
        default = get_default_factory(field)
        return describe(field.type) + ("" if default is None else f" = {get_encoder(field.type)(default())!r}")

    schema[ROOTS] = Record(ROOTS, {name: describe(type_) for name, type_ in roots.items()})
    return schema


def test_stored_layout_changes_only_by_additions(request: pytest.FixtureRequest) -> None:
    check_pinned(LAYOUT, describe_layout(collect_roots()), rewrite=request.config.getoption("--rewrite"))


def make_layout(
    fields: str = "name:str source:int=0 target:int=0",
    *,
    name: str = "Inner",
    tag: int = 1,
    states: tuple[tuple[str, int], ...] = (("UP", 1), ("DOWN", 2)),
) -> Schema:
    """Return the layout of a small format. `fields` describes a class that is nested in a tuple and a union."""
    attributes = {}
    for field in fields.split():
        field_name, _, rest = field.partition(":")
        type_name, _, default = rest.partition("=")
        type_ = {"str": str, "int": int, "float": float}[type_name]
        attributes[field_name] = attrs.field(type=type_, default=type_(default) if default else attrs.NOTHING)
    inner = union_tag(tag)(attrs.make_class(name, attributes, frozen=True))
    other = union_tag(9)(attrs.make_class("Other", {"state": attrs.field(type=Enum("State", states))}, frozen=True))
    return describe_layout({"root": tuple[inner | other, ...]})


@pytest.fixture
def pinned(tmp_path: Path) -> Path:
    path = tmp_path / "layout.txt"
    path.write_text(format_schema(make_layout()))
    return path


@pytest.mark.parametrize("rewrite", [False, True])
@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"fields": "name:str target:int=0 source:int=0"}, "source moved from position 1 to 2"),
        ({"fields": "name:str source:int=0"}, "target was removed"),
        ({"fields": "name:str source:int=0 target:float=0"}, "target changed from `int = 0` to `float = 0.0`"),
        ({"fields": "name:str source:int=0 target:int=1"}, "target changed from `int = 0` to `int = 1`"),
        ({"fields": "name:str source:int=0 new:int=0 target:int=0"}, "target moved from position 2 to 3"),
        ({"fields": "name:str source:int target:int new:int"}, "new was added without a default"),
        ({"tag": 2}, "1 was removed"),
        ({"states": (("UP", 2), ("DOWN", 1))}, "UP changed from `1` to `2`"),
        ({"states": (("UP", 1),)}, "DOWN was removed"),
    ],
)
def test_breaking_change_fails_even_with_rewrite(
    pinned: Path, change: dict[str, Any], problem: str, rewrite: bool
) -> None:
    before = pinned.read_text()
    with pytest.raises(pytest.fail.Exception, match=problem):
        check_pinned(pinned, make_layout(**change), rewrite=rewrite)
    assert pinned.read_text() == before


@pytest.mark.parametrize(
    "change",
    [
        {"fields": "name:str source:int=0 target:int=0 new:int=0"},
        {"states": (("UP", 1), ("UNKNOWN", 3), ("DOWN", 2))},
        {"name": "Renamed"},
    ],
)
def test_compatible_change_fails_until_it_is_recorded(pinned: Path, change: dict[str, Any]) -> None:
    with pytest.raises(pytest.fail.Exception, match="Record it with --rewrite"):
        check_pinned(pinned, make_layout(**change), rewrite=False)
    check_pinned(pinned, make_layout(**change), rewrite=True)
    check_pinned(pinned, make_layout(**change), rewrite=False)


@pytest.mark.parametrize(
    ("before", "after", "is_compatible"),
    [(None, int | None, True), (None, int, False), (int, None, False), (int, int | None, False), (int, str, False)],
)
def test_reply_type_may_change_only_from_nothing_to_optional(before: Any, after: Any, is_compatible: bool) -> None:
    old, new = (describe_layout({"message ask": str} | ({"reply ask": it} if it else {})) for it in (before, after))
    assert (find_breaking_changes(old, new) == []) == is_compatible
    assert find_breaking_changes(describe_layout({}), new) == []  # a new request may have any reply
