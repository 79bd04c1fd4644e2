"""Checks that everything added to the store or to a node's files since the last release says which version it needs.

`released_fields.txt` lists the fields and enum members of the last released protocol version. After a release, add the
first feature of the next version, and run this file with `--rewrite` before adding any field.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum
from pathlib import Path
from typing import Any, get_args

import attrs
import pytest

from swarm.actors.store.snapshots import SNAPSHOT_FORMAT_VERSION
from swarm.ca.backup import BACKUP_FORMAT_VERSION
from swarm.model.changes import Change, Kind
from swarm.model.codec.changes import FORMAT_VERSION
from swarm.model.codec.plain_class import get_stored_fields, is_enum
from swarm.model.features import CLASS_GATES, UNGATED, VERSION, Feature, class_since, since, ungated
from swarm.model.gates import iter_classes, list_field_gates
from swarm.plan.volumes.node_rules import MARKER_VERSION
from swarm.ports.storage.node_file import NODE_FILE_FORMAT, NodeFile
from swarm.ports.storage.raft_log.opening import CURRENT_FORMAT
from swarm.ports.storage.seal import RECORD_FORMAT_VERSION
from swarm.ports.storage.state_dir import TunnelKeyPair

RELEASED = Path(__file__).parents[1] / "testdata" / "released_fields.txt"
ROOTS = (*get_args(Change), NodeFile, TunnelKeyPair)
Names = dict[str, set[str]]
"""The names of the fields or members of each class."""


def collect_names(roots: Iterable[type]) -> Names:
    names: Names = {}
    classes = list(roots)
    for cls in classes:  # the list grows while fields are followed
        if is_enum(cls):
            names.setdefault(cls.__name__, set()).update(cls.__members__)
        elif attrs.has(cls):
            for field in get_stored_fields(cls):
                names.setdefault(cls.__name__, set()).add(field.name)
                classes += [inner for inner in iter_classes(field.type) if inner not in classes]
            names.setdefault(cls.__name__, set())
    return names


def format_names(names: Names, version: int) -> str:
    return f"{version}\n" + "".join(" ".join([cls, *sorted(names[cls])]) + "\n" for cls in sorted(names))


def find_undeclared(cls: type, released: Names) -> Iterator[str]:
    """Yield the additions in and below a class that could reach the released version without a declaration."""
    if cls.__name__ not in released:
        if not any(gate.feature == VERSION and not gate.when for gate in CLASS_GATES.get(cls, ())):
            yield f"{cls.__name__} needs @class_since"
        return
    for field in get_stored_fields(cls):
        name = f"{cls.__name__}.{field.name}"
        is_gated = any(gate.feature == VERSION for gate in list_field_gates(field))
        if field.name not in released[cls.__name__]:
            if not is_gated and not field.metadata.get(UNGATED):
                yield f"{name} needs since() or ungated()"
            continue
        for inner in iter_classes(field.type):
            if attrs.has(inner):
                yield from find_undeclared(inner, released)
            # An unknown member cannot be decoded, so it has no exemption. A new kind is gated by its objects' class.
            elif is_enum(inner) and inner is not Kind and not is_gated:
                new_members = inner.__members__.keys() - released.get(inner.__name__, set())
                yield from (f"{name} needs since(when=...) for {member}" for member in new_members)


def test_every_addition_declares_its_version(request: pytest.FixtureRequest) -> None:
    if int(RELEASED.read_text().split()[0]) < VERSION - 1:
        assert request.config.getoption("--rewrite"), "a version has been released: record its fields with --rewrite"
        RELEASED.write_text(format_names(collect_names(ROOTS), VERSION - 1))
    released = {cls: set(names) for cls, *names in map(str.split, RELEASED.read_text().splitlines()[1:])}
    problems = {problem for root in ROOTS for problem in find_undeclared(root, released)}
    assert not problems, (
        f"see 'A stored field' in CONTRIBUTING.md; after renaming a class, rename it in {RELEASED.name}"
    )


def test_disk_formats_are_those_of_the_last_release() -> None:
    """A new format is written only where its feature is supported, so these stay. See CONTRIBUTING.md."""
    assert FORMAT_VERSION == SNAPSHOT_FORMAT_VERSION == BACKUP_FORMAT_VERSION == RECORD_FORMAT_VERSION == 1
    assert (NODE_FILE_FORMAT, MARKER_VERSION, CURRENT_FORMAT) == (1, 1, 2)


NEWEST = Feature(VERSION)
STATE = Enum("State", "UP NEW")


@pytest.mark.parametrize(
    ("name", "type_", "metadata", "problems"),
    [
        ("new", int, {}, ["Inner.new needs since() or ungated()"]),
        ("new", int, since(Feature.CPUSET), ["Inner.new needs since() or ungated()"]),
        ("new", int, since(NEWEST), []),
        ("new", int, ungated("it is only displayed"), []),
        ("old", STATE, ungated("it is only displayed"), ["Inner.old needs since(when=...) for NEW"]),
        ("old", STATE, since(NEWEST, when=lambda state: state is STATE.NEW), []),
        ("old", attrs.make_class("New", []), {}, ["New needs @class_since"]),
        ("old", class_since(NEWEST)(attrs.make_class("New", [])), {}, []),
    ],
)
def test_undeclared_addition_is_found(name: str, type_: type, metadata: Any, problems: list[str]) -> None:
    inner = attrs.make_class("Inner", {name: attrs.field(type=type_, metadata=metadata)})
    outer = attrs.make_class("Outer", {"items": attrs.field(type=tuple[inner | None, ...])})
    assert list(find_undeclared(outer, {"Outer": {"items"}, "Inner": {"old"}, "State": {"UP"}})) == problems
