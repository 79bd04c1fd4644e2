"""Defines the node-local messages of the `exec` actor. Its network messages are in `wire/messages/exec.py`."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.runtime.message import Message
from swarm.runtime.ref import Inlet
from swarm.wire.messages.exec import ExecInput


@frozen
class RegisterExecInput(Message):
    """A message that registers the input stream of a session that is about to start with `RunExec` or `RunExecOnNode`."""

    session: str
    typed: Inlet[ExecInput]
