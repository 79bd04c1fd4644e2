"""Requests about CSI volumes. `volumes.py` has the requests that apply to all volumes."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.restrictions import Nested, OwnVolume, Unrestricted
from swarm.model.specs import CsiVolumeSpec
from swarm.model.states import Availability
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import audited, describe_change
from swarm.wire.messages.volumes import VolumeView
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("driver-volumes.create", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(lambda m: describe_change("volume.create", m.spec.name))
@frozen
class CreateCsiVolume(Request[VolumeView]):
    """Define a CSI volume. Its plugin provisions it once a task needs it. Fails with EXISTS if the name is taken."""

    spec: Nested[CsiVolumeSpec]


@wire_message("driver-volumes.update", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(lambda m: describe_change("volume.update", m.name))
@frozen
class UpdateCsiVolume(Request[VolumeView]):
    """Set the availability of a CSI volume, which controls whether tasks may use it."""

    name: OwnVolume[str]
    availability: Unrestricted[Availability]
