"""Requests about volumes that drivers make. `volumes.py` has those that concern all volumes."""

from __future__ import annotations

from attrs import frozen

from swarm.model.specs import DriverVolumeSpec
from swarm.model.states import Availability
from swarm.runtime.message import Request
from swarm.wire.messages.volumes import VolumeView
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("driver-volumes.create", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class CreateDriverVolume(Request[VolumeView]):
    """Declare a volume. Its driver makes it once a task needs it. EXISTS: the name is taken."""

    spec: DriverVolumeSpec


@wire_message("driver-volumes.update", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class UpdateDriverVolume(Request[VolumeView]):
    """Say whether tasks may use a volume."""

    name: str
    availability: Availability
