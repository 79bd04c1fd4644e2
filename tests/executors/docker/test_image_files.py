"""Tests what happens to an image's files in a volume when the image changes. Uses a real engine."""

from __future__ import annotations

import io
from collections.abc import AsyncIterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve
from docker.errors import NotFound

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.docker import DockerExecutor, outdated_files, spare_volumes
from swarm.executors.docker.config import JsonObject
from swarm.executors.docker.creation import TaskContainer
from swarm.executors.docker.inventory import inventory
from swarm.model.ids import RevisionNumber, ServiceId
from swarm.model.specs import Mount, UpdateConfig
from swarm.model.states import MountType, UpdateOrder
from tests.executors.docker.test_volumes import run, volumes
from tests.executors.docker.world import DockerHarness, inspect, running_executor, sh

pytestmark = pytest.mark.needs("engine", "root")

MODULES = Mount("/modules")
SAVE_ON_STOP = "trap 'echo precious >/modules/saved; exit' TERM; touch /ready; while :; do sleep 0.1; done"


class Slot:
    """One slot of a service, whose tasks run images with different files in /modules."""

    def __init__(self, harness: DockerHarness, executor: DockerExecutor) -> None:
        self.harness, self.executor = harness, executor
        self.service_id = ServiceId(harness.ids.new())
        self.named = Mount("/modules", f"swarm-test-{harness.ids.new()}")
        self.images: list[str] = []
        self.tasks: list[Workload] = []

    def build(self, script: str, instructions: str = "") -> str:
        name = f"swarm-test-files-{self.service_id}:{len(self.images)}"
        file = f"FROM {self.harness.image}\nRUN mkdir /modules; cd /modules; {script} # {name}\n{instructions}"
        log = self.harness.engine.api.build(fileobj=io.BytesIO(file.encode()), tag=name, rm=True, network_mode="none")
        assert "Successfully" in "".join(map(str, log))
        self.images.append(name)
        return name

    def make_task(self, image: str, script: str, *mounts: Mount, **fields: object) -> Workload:
        task = self.harness.container(evolve(sh(self.harness, script, mounts=mounts), image=image), **fields)
        self.tasks.append(evolve(task, service_id=self.service_id, revision=RevisionNumber(len(self.tasks) + 1)))
        return self.tasks[-1]

    async def run(self, image: str, script: str, *mounts: Mount) -> int | None:
        return await run(self.executor, self.make_task(image, script, *mounts))

    async def start_saving_task(self, image: str, script: str = SAVE_ON_STOP) -> Workload:
        task = self.make_task(image, script, MODULES)
        controller = self.executor.controller(task)
        await controller.prepare()
        await controller.start()
        while await controller.file_stat("/ready") is None:
            await trio.sleep(0.05)
        return task


@pytest.fixture
async def slot(harness: DockerHarness) -> AsyncIterator[Slot]:
    async with running_executor(harness.executor()) as executor:
        slot, api = Slot(harness, executor), harness.engine.api
        try:
            yield slot
        finally:
            used = api.containers(all=True, filters={"label": f"swarm.service.id={slot.service_id}"})
            for container in used:
                api.remove_container(container["Id"], force=True)
            for name in {mount["Name"] for it in used for mount in it["Mounts"] if mount["Type"] == "volume"}:
                with suppress(NotFound):
                    api.remove_volume(name)
            for name in slot.images:
                api.remove_image(name, force=True)


@pytest.mark.parametrize("is_declared_by_image", [False, True])
async def test_unchanged_volume_follows_the_image_forward_and_back(slot: Slot, is_declared_by_image: bool) -> None:
    mounts, instructions = ((), "VOLUME /modules") if is_declared_by_image else ((MODULES,), "")
    old, new = slot.build("echo old >lib", instructions), slot.build("echo new >lib", instructions)
    data, used = Mount("/data"), set()
    for number, (image, word) in enumerate([(old, "old"), (new, "new"), (new, "new"), (old, "old")], 1):
        script = f"echo >>/data/log; grep {word} /modules/lib && test $(wc -l </data/log) = {number}"
        assert await slot.run(image, script, data, *mounts) == 0
        used |= {mount["Name"] for mount in (await inspect(slot.harness, slot.tasks[-1]))["Mounts"]}
    assert len(used) == 1 + 3, "a restart keeps its volume"
    for task in slot.tasks[:-1]:
        await slot.executor.controller(task).remove()
    assert len(used & await volumes(slot.harness)) == 2


async def test_rollback_from_a_container_that_never_ran_gets_the_old_files(slot: Slot) -> None:
    old, new = slot.build("echo old >lib"), slot.build("echo new >lib", "USER nobody-at-all")
    assert await slot.run(old, "true", MODULES) == 0
    await trio.sleep(1)  # the engine lists creation times in seconds
    with pytest.raises(ExecutorError):
        await slot.run(new, "true", MODULES)
    assert await slot.run(old, "grep old /modules/lib", MODULES) == 0


@pytest.mark.parametrize("next_word", ["old", "fixed"])
async def test_files_of_a_failed_start_are_set_aside(slot: Slot, next_word: str) -> None:
    images = {word: slot.build(f"echo {word} >lib") for word in ("old", "bad", next_word)}
    assert await slot.run(images["old"], "true", MODULES) == 0
    assert await slot.run(images["bad"], "grep bad /modules/lib && touch /modules/cache", MODULES) == 0
    assert await slot.run(images["bad"], "test -e /modules/cache", MODULES) == 0
    (written,) = (await inspect(slot.harness, slot.tasks[-1]))["Mounts"]
    await slot.executor.inventory.refresh()
    await trio.sleep(1)  # the engine lists creation times in seconds
    assert await slot.run(images[next_word], f"grep {next_word} /modules/lib && touch /modules/own", MODULES) == 0
    slot.harness.engine.api.remove_container(slot.tasks[-1].name)
    assert await slot.run(images[next_word], "test -e /modules/own", MODULES) == 0
    for task in slot.tasks[1:3]:
        await slot.executor.controller(task).remove()
    assert written["Name"] in {record.source for record in await slot.executor.inventory.refresh()}
    await slot.executor.inventory.delete_volume(written["Name"])


@pytest.mark.parametrize("ready_task", [1, 2])
async def test_files_of_a_task_that_has_been_ready_stay_in_a_rollback(slot: Slot, ready_task: int) -> None:
    old, new = slot.build("echo old >lib"), slot.build("echo new >lib")
    for number, image in enumerate([old, new, new]):
        assert await slot.run(image, "! grep new /modules/lib || echo precious >/modules/saved", MODULES) == 0
        if number == ready_task:
            slot.executor.controller(slot.tasks[-1]).record_readiness()
    await trio.sleep(1)  # the engine lists creation times in seconds
    assert await slot.run(old, "grep precious /modules/saved", MODULES) == 0


async def test_readiness_counts_although_a_crash_has_lost_the_tasks_record(slot: Slot) -> None:
    old, new = slot.build("echo old >lib"), slot.build("echo new >lib")
    assert await slot.run(old, "true", MODULES) == 0
    assert await slot.run(new, "false", MODULES) == 1
    await slot.executor.inventory.refresh()  # the last time that the ledger is saved
    task = await slot.start_saving_task(new)
    async with running_executor(slot.harness.executor()) as slot.executor:
        controller = slot.executor.controller(task)
        controller.record_readiness()
        await controller.shutdown()
        assert await slot.run(old, "grep precious /modules/saved", MODULES) == 0


async def test_files_of_a_long_run_stay_although_it_was_never_ready(
    slot: Slot, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inventory, "FAILED_START_MAX_S", 1)
    old, new = slot.build("echo old >lib"), slot.build("echo new >lib")
    assert await slot.run(old, "true", MODULES) == 0
    assert await slot.run(new, "grep new /modules/lib && echo precious >/modules/saved && sleep 2", MODULES) == 0
    assert await slot.run(old, "grep precious /modules/saved", MODULES) == 0


@pytest.mark.parametrize("write", ["echo >new", "echo own >lib", "rm other", "mkdir sub/new", "chmod 600 lib"])
async def test_volume_that_a_task_has_changed_is_kept(slot: Slot, write: str) -> None:
    old, new = slot.build("echo old >lib; touch other; mkdir sub"), slot.build("echo new >lib")
    assert await slot.run(old, f"cd /modules; {write}", MODULES) == 0
    assert await slot.run(new, "grep -v new /modules/lib", MODULES) == 0


async def test_volume_that_cannot_be_checked_in_time_is_kept(slot: Slot, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inventory, "RENEWAL_CHECK_TIMEOUT_S", 0)
    assert await slot.run(slot.build("echo old >lib"), "true", MODULES) == 0
    assert await slot.run(slot.build("echo new >lib"), "grep old /modules/lib", MODULES) == 0


@pytest.mark.parametrize("stops_first", [True, False])
async def test_file_that_the_old_task_saves_as_it_stops_reaches_its_successor(slot: Slot, stops_first: bool) -> None:
    first = await slot.start_saving_task(slot.build("echo old >lib"))
    script = "for _ in $(seq 300); do grep precious /modules/saved && exit; sleep 0.1; done; false"
    second = slot.executor.controller(slot.make_task(slot.build("echo new >lib"), script, MODULES))
    await second.prepare()
    steps = [slot.executor.controller(first).shutdown, second.start]
    for step in steps if stops_first else reversed(steps):
        await step()
    assert (await second.wait()).code == 0


@pytest.mark.parametrize("saves", [False, True])
async def test_volume_that_was_filled_during_the_prefetch_is_used_or_expires(
    slot: Slot, monkeypatch: pytest.MonkeyPatch, saves: bool
) -> None:
    def list_holders() -> list[dict[str, Any]]:
        label = f"{spare_volumes.LABEL_HOLDER}={slot.harness.node_id}"
        return list(slot.harness.engine.api.containers(all=True, filters={"label": label}))

    old, new, expiry = slot.build("echo old >lib"), slot.build("echo new >lib"), trio.Event()
    monkeypatch.setattr(spare_volumes, "trio", SimpleNamespace(sleep=lambda _: expiry.wait()))
    first = await slot.start_saving_task(old, SAVE_ON_STOP if saves else "touch /ready; sleep 999")
    await slot.executor.inventory.refresh()
    for image in (slot.harness.image, old, new, new):
        await slot.executor.prefetch_image(image, "")
    ((spare,),) = (holder["Mounts"] for holder in list_holders())
    controller = slot.executor.controller(first)
    await (controller.shutdown() if saves else controller.terminate())
    assert await slot.run(new, "grep precious /modules/saved" if saves else "grep new /modules/lib", MODULES) == 0
    (mount,) = (await inspect(slot.harness, slot.tasks[-1]))["Mounts"]
    assert (mount["Name"] != spare["Name"]) == bool(list_holders()) == saves
    expiry.set()
    while saves and spare["Name"] in await volumes(slot.harness):
        await trio.sleep(0.1)
    assert await slot.run(old, "grep old /modules/lib", MODULES) == 0


async def test_task_that_outlives_a_failed_start_first_update_passes_on_its_files(slot: Slot) -> None:
    first, new = await slot.start_saving_task(slot.build("echo old >lib")), slot.build("echo new >lib")
    await trio.sleep(1)  # the engine lists creation times in seconds
    update = UpdateConfig(1, 0.0, order=UpdateOrder.START_FIRST)
    assert await run(slot.executor, slot.make_task(new, "false", MODULES, update=update)) == 1
    await slot.executor.controller(first).shutdown()
    assert await slot.run(new, "grep precious /modules/saved", MODULES) == 0


async def test_older_container_does_not_pass_on_a_volume_that_has_been_renewed(slot: Slot) -> None:
    old, new = slot.build("echo old >lib"), slot.build("echo new >lib")
    assert await slot.run(old, "true", MODULES) == 0
    assert await slot.run(new, "grep new /modules/lib && echo precious >/modules/saved", MODULES) == 0
    slot.harness.engine.api.remove_container(slot.tasks[-1].name)
    assert await slot.run(new, "grep precious /modules/saved", MODULES) == 0


async def test_renewal_is_finished_after_the_engine_has_created_the_container_without_answering(
    slot: Slot, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose_answer(self: TaskContainer, config: JsonObject) -> dict[str, Any]:
        monkeypatch.undo()
        await self._send_create_request(config)
        raise TemporaryError("no answer")

    assert await slot.run(slot.build("echo old >lib"), "true", MODULES) == 0
    controller = slot.executor.controller(slot.make_task(slot.build("echo new >lib"), "grep new /modules/lib", MODULES))
    await controller.prepare()
    monkeypatch.setattr(TaskContainer, "_send_create_request", lose_answer)
    with pytest.raises(TemporaryError):
        await controller.start()
    await controller.start()
    assert (await controller.wait()).code == 0


async def test_restarted_daemon_removes_its_spares_and_readers(slot: Slot) -> None:
    api, node_id, new = slot.harness.engine.api, slot.harness.node_id, slot.build("echo new >lib")
    await slot.start_saving_task(slot.build("echo old >lib"))
    await slot.executor.inventory.refresh()
    before = await volumes(slot.harness)
    await slot.executor.prefetch_image(new, "")
    (spare,) = await volumes(slot.harness) - before
    api.create_container(new, "true", labels={outdated_files.LABEL_READER: node_id})
    async with running_executor(slot.harness.executor()):
        with trio.fail_after(30):
            while api.containers(all=True, filters={"ancestor": new}) or spare in await volumes(slot.harness):
                await trio.sleep(0.1)


@pytest.mark.parametrize(
    ("old", "new", "script", "outdated"),
    [
        ("echo 1 >a; echo 1 >b", "echo 1 >a; echo 2 >b", "true", "/modules/b"),
        ("echo 1 >a", "echo 1 >a; mkdir d; echo 2 >d/b", "true", "/modules/d/b"),
        ("echo 1 >a; echo 1 >b", "echo 1 >a", "true", "/modules/b"),
        ("ln -s 1 a", "ln -s 2 a", "true", "/modules/a"),
        ("echo 1 >a; ln a b", "echo 1 >a; ln a b; touch -d 2001-01-01 a; mkdir empty", "true", ""),
        ("true", "chmod 700 .", "echo upload >/modules/a", ""),
        ("echo 1 >a", "echo 2 >a", "echo 2 >/modules/a", ""),
        ("touch a; mkdir inner; echo 1 >inner/a", "touch a; mkdir inner; echo 2 >inner/a", "true", ""),
        ("echo 1 >a", "echo 2 >a", "mkdir -p /modules/global; touch /modules/PG_VERSION", ""),
    ],
    ids=["modified", "added", "removed", "link", "same", "uploads", "copied by the task", "other mount", "database"],
)
async def test_changed_file_that_a_named_volume_hides_is_reported(
    slot: Slot, old: str, new: str, script: str, outdated: str
) -> None:
    mounts = slot.named, Mount("/modules/inner", type=MountType.TMPFS)
    assert await slot.run(slot.build(old, "VOLUME /modules"), script, *mounts) == 0
    await slot.executor.inventory.refresh()
    assert await slot.run(slot.build(new, "VOLUME /modules"), "true", *mounts) == 0
    while (record := (await slot.executor.inventory.refresh())[0]).is_comparing:
        await trio.sleep(0.1)
    assert record.outdated_file == outdated and (record.outdated_revision == 2) != record.is_database
    readers = {"label": f"{outdated_files.LABEL_READER}={slot.harness.node_id}"}
    while slot.harness.engine.api.containers(all=True, filters=readers):
        await trio.sleep(0.1)
