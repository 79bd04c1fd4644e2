"""What other parts of a node ask of its actor `exec`. The rest is in `wire/messages/exec.py`."""

from __future__ import annotations

from attrs import frozen

from swarm.runtime.message import Message
from swarm.runtime.ref import Inlet
from swarm.wire.messages.exec import ProgramInput


@frozen
class OfferInput(Message):
    """The input of a session that is about to begin with `RunProgram` or `RunThere`."""

    session: str
    typed: Inlet[ProgramInput]
