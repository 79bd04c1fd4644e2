"""Defines the node-local messages about volumes, which the transfer agent handles."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.volumes.archives import ArchiveGrant, VolumeArchiveSpec
from swarm.runtime.message import Subscribe
from swarm.runtime.ref import Inlet
from swarm.wire.messages.exec import ExecInput, ExecOutput


@frozen
class ServeVolumeArchive(Subscribe[ExecOutput]):
    """Read or write the files of a volume on this node, with the streams of an exec session."""

    spec: VolumeArchiveSpec
    grant: ArchiveGrant
    input_stream: Inlet[ExecInput]
