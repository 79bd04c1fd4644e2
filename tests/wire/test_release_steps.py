"""Tests which single request each step of a release stands for. The audit log and the stepwise deploy rely on it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.specs.csi_volumes import CsiVolumeSpec
from swarm.model.specs.networks import NetworkSpec
from swarm.model.stacks import ReleaseStep, StackDeclaration, StackFile, StepVerb, VolumeCopies
from swarm.model.states import FileKind
from swarm.wire.messages.control import CreateService, RemoveService, UpdateService
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.messages.secrets import CreateFile, UpdateFile
from swarm.wire.messages.stacks import build_step_request
from swarm.wire.messages.volumes import SetVolumeReplication

WEB = ServiceSpec("shop_web", TaskSpec(ProcessSpec(("serve",))))
NETWORK, DISK = NetworkSpec("shop_x"), CsiVolumeSpec("shop_x", "ebs")
DECLARATION = StackDeclaration(
    "shop",
    networks=(NetworkSpec("shop_other"), NETWORK),
    files=(StackFile(FileKind.CONFIG, "shop_x", b"config"), StackFile(FileKind.SECRET, "shop_x", b"secret")),
    services=(WEB,),
    copies=(VolumeCopies("shop_x", count=2),),
    volumes=(DISK,),
)
STORED = SimpleNamespace(id="id", version=7)


@pytest.mark.parametrize(
    ("verb", "kind", "expected"),
    [
        (StepVerb.CREATE, "network", CreateNetwork.from_spec(NETWORK)),
        (StepVerb.CREATE, "volume", CreateCsiVolume(DISK)),
        (StepVerb.UPDATE, "volume", SetVolumeReplication("shop_x", count=2)),
        (StepVerb.CREATE, "secret", CreateFile(FileKind.SECRET, "shop_x", b"secret")),
        (StepVerb.UPDATE, "config", UpdateFile(FileKind.CONFIG, "shop_x", b"config", {}, template="", driver="")),
    ],
)
def test_resource_step_selects_the_declared_object_by_kind_and_name(verb, kind, expected):
    assert build_step_request(ReleaseStep(verb, kind, "shop_x"), DECLARATION, None) == expected


@pytest.mark.parametrize(
    ("verb", "stored", "expected"),
    [
        (StepVerb.CREATE, None, CreateService(WEB)),
        (StepVerb.UPDATE, STORED, UpdateService("id", 7, WEB)),
        (StepVerb.UPDATE, None, CreateService(WEB)),
        (StepVerb.REMOVE, STORED, RemoveService("id")),
        (StepVerb.REMOVE, None, None),
        (StepVerb.WAIT, STORED, None),
    ],
)
def test_service_step_depends_on_whether_the_service_still_exists(verb, stored, expected):
    assert build_step_request(ReleaseStep(verb, "service", WEB.name), DECLARATION, stored) == expected
