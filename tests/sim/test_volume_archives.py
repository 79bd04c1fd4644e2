"""Tests exports, imports and copies of a volume on a worker, by a deployer and from every manager.

The archives are placeholders. `tests/transfer/volumes/test_archives.py` covers real files.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf
from pathlib import PurePath

import pytest
import trio

from swarm.model.audit import AuditResult
from swarm.model.specs import ContainerSpec, Mount, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import Availability
from swarm.model.users import UserRole
from swarm.model.volumes.archives import CONFIRMATION_DETAIL, ArchiveAction, VolumeArchiveSpec
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet, Ref
from swarm.testing.checks.volumes import DataLossCause, DataLossPermit
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.sim.machine import SimMachine
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from swarm.transfer import messages as transfer
from swarm.wire.messages.control import CreateService, RemoveService
from swarm.wire.messages.exec import ExecInput, ExecOutput, RunExec
from tests.sim.exec_client import Keyboard, get_keyboard
from tests.sim.scenario_helpers import assert_no_violations, change_node
from tests.sim.test_reply_canaries import log_in

VOLUME = "shop_data"
TASK = TaskSpec(ContainerSpec("db", mounts=(Mount("/data", VOLUME),)), restart=RestartPolicy(delay_s=0.5))
SERVICE = CreateService(ServiceSpec("shop_db", TASK))
EXPORT, COPY_IN = VolumeArchiveSpec(ArchiveAction.EXPORT), VolumeArchiveSpec(ArchiveAction.COPY_IN)
IMPORT = VolumeArchiveSpec(ArchiveAction.IMPORT, is_confirmed=True)


class FakeArchives:
    """The archive requests of the transfer process. Every export is `archive`, and every import is empty."""

    def __init__(self, world: World) -> None:
        hooks = EngineHooks()
        world.executors = make_sharing_executors(world, hooks)
        self.volumes = SimVolumes(world, hooks, SeededEntropy(world.seed))
        world.on_machine = self.volumes.attach_disk
        hooks.orders.update(dict.fromkeys(transfer.ArchiveRequest.__args__, self._handle))
        self.sessions: dict[str, trio.Event] = {}
        self.is_privileged: bool | None = None

    async def _handle(self, machine: SimMachine, request: transfer.ArchiveRequest) -> object:
        match request:
            case transfer.StatVolumePath():
                return transfer.VolumePathStat(True, True)
            case transfer.OpenArchive():
                self.sessions[request.session_id] = trio.Event()
            case transfer.ReadArchive():
                ended = self.sessions[request.session_id]
                chunks = () if ended.is_set() else (b"arch", b"ive")
                ended.set()
                return transfer.ArchiveBatch(chunks)
            case transfer.UnpackArchive():
                *_, volume, parent, name = PurePath(request.directory).parts
                self.volumes.find_disk(machine.node_id).create_directory(volume, f"{parent}/{name}")
                self.is_privileged = request.is_privileged
                await self.sessions[request.session_id].wait()
                return transfer.ArchiveBatch(())
            case transfer.WriteArchive(data=b""):
                self.sessions[request.session_id].set()
            case transfer.CloseArchive():
                del self.sessions[request.session_id]
        return transfer.Done()


async def start_database(world: World, host: str = "w1") -> FakeArchives:
    archives = FakeArchives(world)
    await world.boot(3, 1)
    for name in sorted(world.nodes.keys() - {host}):
        await change_node(world, name, availability=Availability.DRAIN)
    await world.ask("m1", SERVICE)
    await world.converge(60, stays_s=1)
    return archives


@asynccontextmanager
async def start(
    actor: Ref, spec: VolumeArchiveSpec, name: str = VOLUME
) -> AsyncIterator[tuple[str, Inlet[ExecOutput]]]:
    """Open a session, and yield its name and output once it has started."""
    session = f"session-{trio.current_time()}"
    async with actor.stream(RunExec(name, spec, session)) as output:
        while (await output.receive()).notice:
            pass
        yield session, output


async def finish(keyboard: Keyboard, session: str, output: Inlet[ExecOutput]) -> None:
    await keyboard.type(session, ExecInput(b"archive", is_end=True))
    assert [item async for item in output][-1] == ExecOutput(exit_code=0)


@pytest.fixture
def keyboard(monkeypatch: pytest.MonkeyPatch) -> Keyboard:
    """Return the input of the users who log in."""
    keyboard = Keyboard()
    monkeypatch.setattr("tests.sim.test_reply_canaries.DenyAllHandler", lambda: keyboard)
    return keyboard


def test_export_works_from_every_manager_and_only_for_those_allowed(keyboard: Keyboard) -> None:
    async def story(world: World) -> None:
        archives = await start_database(world)
        get_keyboard(world)
        for name in ("m1", "m2", "m3"):
            async with world.stream(name, RunExec(VOLUME, EXPORT, name), to="exec") as output:
                assert b"".join([item.data async for item in output]) == b"archive"
        with pytest.raises(SwarmError, match="a worker cannot"):
            async with world.stream("w1", RunExec(VOLUME, EXPORT, "w1"), to="exec") as output:
                await output.receive()
        async with log_in(world, UserRole.VIEWER) as viewer, log_in(world, UserRole.DEPLOYER) as deployer:
            for link, name in ((viewer, VOLUME), (deployer, "bank_data")):
                for action in ArchiveAction:
                    with pytest.raises(SwarmError) as refused:
                        async with start(link.ref("exec"), VolumeArchiveSpec(action), name):
                            pass
                    assert refused.value.code is ErrorCode.DENIED
            async with start(deployer.ref("exec"), EXPORT):
                pass  # the client disconnects early
        await trio.sleep(10)
        assert not archives.sessions
        records = [one for page in world.checkers.store.audit.list_pages() for one in page.records]
        exports = [one.objects for one in records if (one.action, one.result) == ("volume.export", AuditResult.ALLOWED)]
        assert len(exports) >= 4 and set(exports) == {(f"volume/{VOLUME}",)}

    assert_no_violations("1", story)


def test_import_survives_a_leader_change_and_keeps_the_old_data(keyboard: Keyboard) -> None:
    async def story(world: World) -> None:
        archives = await start_database(world, "m2")  # the client's manager, so that no crashed node is on the route
        rules = archives.volumes.rules
        (writer,) = rules.list_writers()
        async with log_in(world, UserRole.DEPLOYER) as deployer:
            with pytest.raises(SwarmError) as refused:
                async with start(deployer.ref("exec"), VolumeArchiveSpec(ArchiveAction.IMPORT)):
                    pass
            assert CONFIRMATION_DETAIL in refused.value.details
            async with start(deployer.ref("exec"), IMPORT):
                pass  # an abandoned upload changes nothing
            await trio.sleep(5)
            assert rules.list_writers() == [writer] and not archives.sessions and archives.is_privileged is False
            permit = DataLossPermit(DataLossCause.PROMOTE, lambda writes: not writes, inf)
            rules.get_history(VOLUME).permits.append(permit)
            async with start(deployer.ref("exec"), IMPORT) as (session, output):
                for name in ("m1", "m3"):
                    await world.crash(name)
                await keyboard.type(session, ExecInput(is_end=True))
                await trio.sleep(8)
                for name in ("m1", "m3"):
                    world.start(name)
                assert [item async for item in output][-1] == ExecOutput(exit_code=0)
        await trio.sleep(30)
        (successor,) = rules.list_writers()
        assert successor.tree is not writer.tree and writer.disk.list_quarantined(VOLUME) == [writer.tree]

    assert_no_violations("1", story)


def test_copy_is_refused_while_a_task_runs_and_a_new_task_waits_for_it(keyboard: Keyboard) -> None:
    async def story(world: World) -> None:
        rules = (await start_database(world)).volumes.rules
        async with log_in(world, UserRole.DEPLOYER) as deployer:
            with pytest.raises(SwarmError, match="in use by shop_db"):
                async with start(deployer.ref("exec"), COPY_IN):
                    pass
            await world.ask("m1", RemoveService("shop_db"))
            await trio.sleep(15)
            async with start(deployer.ref("exec"), COPY_IN) as (session, output):
                await world.ask("m1", SERVICE)
                await trio.sleep(20)
                assert not rules.list_writers()
                await finish(keyboard, session, output)
        await world.converge(60)
        assert rules.list_writers()

    assert_no_violations("1", story)
