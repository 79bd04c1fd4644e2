"""Tests the per-object limit on the labels and other free-form fields of networks, secrets, configs and CSI volumes."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.ids import FileNumber
from swarm.model.objects import ClusterFile
from swarm.model.specs import CsiVolumeSpec, Topology
from swarm.model.states import FileKind
from swarm.plan.requests.csi_volumes import create_csi_volume
from swarm.plan.requests.networks import build_network
from swarm.plan.requests.secrets import create_file, update_file
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.messages.secrets import CreateFile, UpdateFile
from tests.plan.requests.world import ME, NOW, World

LARGE = "x" * 40_000
OVERSIZED = [{"a": LARGE}, {LARGE: ""}, {"a": "\N{EURO SIGN}" * 12_000}, dict.fromkeys(map(str, range(1_001)), "")]
REFUSAL = "labels and options"


@pytest.mark.parametrize("labels", OVERSIZED, ids=["value", "key", "multibyte", "count"])
def test_oversized_maps_are_refused(labels):
    world = World()
    with pytest.raises(SwarmError, match=REFUSAL):
        build_network(world.store, CreateNetwork("back", labels=labels), NOW)
    for kind in FileKind:
        with pytest.raises(SwarmError, match=REFUSAL):
            create_file(world.store, CreateFile(kind, "key", b"1", labels=labels), NOW)
    volume, topologies = CsiVolumeSpec("data", "nfs"), (Topology(labels),)
    fields = {"labels": labels, "options": labels, "secrets": labels, "required": topologies, "preferred": topologies}
    for field, value in fields.items():
        with pytest.raises(SwarmError, match=REFUSAL):
            create_csi_volume(world.store, evolve(volume, **{field: value}), NOW, world.ids)


@pytest.mark.parametrize(
    "fields",
    [{"handle": LARGE}, {"file_system": LARGE}, {"mount_options": ("",) * 1_001}, {"required": (Topology(),) * 1_001}],
)
def test_other_csi_volume_fields_count_toward_the_limit(fields):
    world = World()
    with pytest.raises(SwarmError, match=REFUSAL):
        create_csi_volume(world.store, CsiVolumeSpec("data", "nfs", **fields), NOW, world.ids)


def test_updates_do_not_accumulate_labels_beyond_the_limit():
    world = World()
    world.apply(create_file(world.store, CreateFile(FileKind.SECRET, "key", b"1", labels={"a": "x" * 20_000}), NOW))
    with pytest.raises(SwarmError, match=REFUSAL):
        update_file(world.store, UpdateFile(FileKind.SECRET, "key", None, labels={"b": "x" * 20_000}), ME, NOW)


def test_stored_excess_is_tolerated_unless_it_grows():
    world = World()
    world.apply((Create(ClusterFile(FileKind.SECRET, "key", FileNumber(1), b"1", {"a": LARGE})),))
    assert update_file(world.store, UpdateFile(FileKind.SECRET, "key", b"2"), ME, NOW)
    with pytest.raises(SwarmError, match=REFUSAL):
        update_file(world.store, UpdateFile(FileKind.SECRET, "key", None, labels={"b": ""}), ME, NOW)
