"""Tests that the credentials of a network share never appear in a task's error."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.docker.redaction import hide_mount_options, redact_share_credentials
from swarm.model.ids import FileNumber, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ContainerSpec, FileReference, Mount, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from tests.executors.docker.world import DockerHarness, running_executor

FAILURE = "failed to mount local volume: mount //nas/films:/var/lib/docker/volumes/v/_data, flags: 0x1, data: "
LOGIN = FileReference(FileKind.SECRET, "login", FileNumber(1))
SHARE = {"type": "cifs", "device": "//127.0.0.1/films", "o": "addr=127.0.0.1,port=1"}


def add_login(workload: Workload, directory: Path, content: str) -> Workload:
    spec = evolve(workload.spec, task=evolve(workload.spec.task, files=(LOGIN,)))
    workload = evolve(workload, spec=spec, files_dir=str(directory))
    path = Path(workload.path_of(LOGIN))
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content)
    return workload


@given(st.text() | st.text(", :=ab\n"), st.sampled_from(["connection refused", "input/output error"]))
def test_message_does_not_depend_on_the_options(options: str, cause: str) -> None:
    assert hide_mount_options(f"{FAILURE}{options}: {cause}") == f"{FAILURE}***: {cause}"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("mount -o user=media,PASS=old, one: permission denied", "mount -o user=***,PASS=***: permission denied"),
        ("bad option password=********,,4dor", "bad option password=***"),
        ('unknown option "Tr0ub,,4 \\"dor" for media', 'unknown option "***" for ***'),
        ("unknown option in,line", "unknown option ***"),
        ("mkdir /data: multimedia is read-only", "mkdir /data: multimedia is read-only"),
        ("has the options o=password=..., and the service", "has the options o=password=..., and the service"),
    ],
)
def test_credentials_are_redacted_from_other_error_formats(text: str, expected: str, tmp_path: Path) -> None:
    mount = Mount("/d", driver_options=SHARE | {"o": "pass=in,,line,ro", "credentials": "login"})
    spec = ServiceSpec("s", task=TaskSpec(ContainerSpec("image", mounts=(mount,))))
    workload = Workload(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n"), "host", spec)
    workload = add_login(workload, tmp_path, 'user=media\nsecret=Tr0ub,4 "dor\n')
    assert redact_share_credentials(text, workload, [mount]) == expected


@pytest.mark.needs("engine")
@pytest.mark.parametrize("origin", ["secret", "option", "existing volume"])
async def test_failed_mount_hides_credentials_even_after_restart(origin: str, harness: DockerHarness) -> None:
    name, api = f"swarm-test-{harness.ids.new()}", harness.engine.api
    inline = SHARE | {"o": SHARE["o"] + ",user=media,pass=Tr0ub,, 4dor"}
    options = {"secret": SHARE | {"credentials": "login"}, "option": inline, "existing volume": {}}[origin]
    mount = Mount("/d", source=name, driver_options=options)
    workload = harness.container(ContainerSpec(harness.image, command=("true",), mounts=(mount,)))
    workload = add_login(workload, Path(harness.files, workload.task_id), "user=media\npass=Tr0ub, 4dor\n")
    texts = []
    try:
        if origin == "existing volume":
            await trio.to_thread.run_sync(api.create_volume, name, "local", inline)
        async with running_executor(harness.executor()) as executor:
            controller = executor.controller(workload)
            with pytest.raises(ExecutorError) as failed:
                await controller.prepare()
                await controller.start()
            texts.append(str(failed.value))
        await trio.Path(workload.path_of(LOGIN)).unlink()
        async with running_executor(harness.executor()) as executor:
            controller = executor.controller(workload)
            texts += [(await controller.wait()).detail, (await controller.shutdown()).detail]
    finally:
        with trio.CancelScope(shield=True):
            async with running_executor(harness.executor()) as executor:
                await executor.discard(workload.task_id)
            await trio.to_thread.run_sync(api.remove_volume, name)
    assert "data: ***: " in texts[0]
    assert not [text for text in texts for value in ("media", "Tr0ub", "4dor") if value in text]
