"""Provides an actor that can be made to crash, hang or finish, and that logs its lifecycle events."""

from __future__ import annotations

import trio
from attrs import frozen

from swarm.runtime import Actor, Message, Request, Turn, handles


@frozen
class Crash(Message):
    pass


@frozen
class CrashInJob(Message):
    pass


@frozen
class Lives(Request[int]):
    pass


@frozen
class Hang(Request[None]):
    pass


@frozen
class Finish(Message):
    pass


@frozen
class StopScope(Request[None]):
    pass


class Probe(Actor):
    shutdown_s = 2.0
    lives = 0

    def __init__(self, log: list[str], slow_stop_s: float = 0.0) -> None:
        self.log = log
        self.slow_stop_s = slow_stop_s

    async def on_start(self) -> None:
        self.log.append(f"+{self.name}")

    async def on_stop(self) -> None:
        await trio.sleep(self.slow_stop_s)
        self.log.append(f"-{self.name}")

    @handles(Crash)
    def crash(self, message: Crash, turn: Turn[None]) -> None:
        raise RuntimeError("a bug")

    @handles(CrashInJob)
    def crash_in_job(self, message: CrashInJob, turn: Turn[None]) -> None:
        async def job() -> None:
            raise RuntimeError("a bug in a job")

        self.job(job)

    @handles(Lives)
    def count(self, request: Lives, turn: Turn[int]) -> int:
        return self.log.count(f"+{self.name}")

    @handles(Hang)
    async def hang(self, request: Hang, turn: Turn[None]) -> None:
        await trio.sleep_forever()

    @handles(Finish)
    def finish_now(self, message: Finish, turn: Turn[None]) -> None:
        self.finish("it is done")

    @handles(StopScope)
    async def stop_scope(self, request: StopScope, turn: Turn[None]) -> None:
        await self.scope.stop("from within")
