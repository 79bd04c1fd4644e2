"""Provides a test actor that replies to requests in every supported way."""

from __future__ import annotations

import trio
import trio.lowlevel
from attrs import frozen

from swarm.runtime import Actor, Caller, ErrorCode, Later, Message, Request, SwarmError, Turn, handles


@frozen
class Note(Message):
    text: str


@frozen
class Notes(Request[list[str]]):
    pass


@frozen
class Echo(Request[str]):
    text: str


@frozen
class Refuse(Request[str]):
    pass


@frozen
class Crash(Request[str]):
    pass


@frozen
class CrashQuietly(Message):
    pass


@frozen
class Slow(Request[str]):
    seconds: float


@frozen
class Owe(Request[str]):
    pass


@frozen
class Pay(Message):
    text: str


@frozen
class WhoAmI(Request[Caller]):
    pass


class Desk(Actor):
    mailbox_capacity = 4

    def __init__(self) -> None:
        self.notes: list[str] = []
        self.owed: list[Later[str]] = []
        self.busy = False
        self.overlapped = False

    @handles(Note)
    def noted(self, message: Note, turn: Turn[None]) -> None:
        self.notes.append(message.text)

    @handles(Notes)
    def list_notes(self, request: Notes, turn: Turn[list[str]]) -> list[str]:
        return list(self.notes)

    @handles(Echo)
    def echo(self, request: Echo, turn: Turn[str]) -> str:
        return request.text

    @handles(Refuse)
    def refuse(self, request: Refuse, turn: Turn[str]) -> str:
        raise SwarmError(ErrorCode.PRECONDITION, "not today", {"day": "monday"})

    @handles(Crash)
    def crash(self, request: Crash, turn: Turn[str]) -> str:
        raise RuntimeError("a bug")

    @handles(CrashQuietly)
    def crash_quietly(self, request: CrashQuietly, turn: Turn[None]) -> None:
        raise RuntimeError("a quiet bug")

    @handles(Slow)
    async def slow(self, request: Slow, turn: Turn[str]) -> str:
        self.overlapped |= self.busy
        self.busy = True
        await trio.sleep(request.seconds)
        self.busy = False
        return "overlapped" if self.overlapped else "alone"

    @handles(Owe)
    def owe(self, request: Owe, turn: Turn[str]) -> None:
        self.owed.append(turn.defer())

    @handles(Pay)
    def pay(self, message: Pay, turn: Turn[None]) -> None:
        for later in self.owed:
            later.answer(message.text)
        self.owed.clear()

    @handles(WhoAmI)
    def who(self, request: WhoAmI, turn: Turn[Caller]) -> Caller:
        return turn.caller
