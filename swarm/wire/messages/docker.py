"""Docker's API for people: a connection of a program on somebody's own machine, carried to a manager."""

from __future__ import annotations

from attrs import frozen

from swarm.runtime.message import Subscribe
from swarm.wire.messages.exec import ProgramOutput
from swarm.wire.registry import PEOPLE, At, Lane, wire_message


@wire_message("docker.connect", to="docker", at=At.NODE, roles=PEOPLE, lane=Lane.BULK)
@frozen
class ConnectDocker(Subscribe[ProgramOutput]):
    """Serve Docker's API on a connection, with the caller's rights. What the program sends is the input of the session, as for
    `RunProgram`. An output with an exit code ends this direction alone."""

    session: str
