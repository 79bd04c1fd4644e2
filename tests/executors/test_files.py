"""Tests access to a task's secrets and configs: owners, modes, directories and users. Uses real files, processes and
containers.
"""

from __future__ import annotations

import errno
import json
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio
from attrs import evolve

from swarm.executors.base import Controller, ExecutorError, LogOptions, TemporaryError, Workload
from swarm.executors.docker.config import build_container_config
from swarm.executors.files import UNCHANGED_ID, apply_file_permissions
from swarm.model.specs import ContainerSpec, FileReference, Mount, ProcessSpec
from swarm.model.states import FileKind, MountType
from swarm.testing.executor_suite import Harness
from tests.executors.docker.world import DockerHarness
from tests.executors.process.test_executor import ProcessHarness

DATA = "hunter2"
PASSWORD = FileReference(FileKind.SECRET, "db-password")
SETTINGS = FileReference(FileKind.CONFIG, "settings")
NOBODY = 65534
SAME_GROUP = f"4321:{NOBODY}"


@pytest.fixture
def top() -> Iterator[Path]:
    """The node's directory for secrets and configs, which every user can traverse but not list."""
    with TemporaryDirectory() as directory:
        path = Path(directory)
        path.chmod(0o711)
        yield path


@pytest.fixture
def node(tmp_path: Path) -> ProcessHarness:
    return ProcessHarness(tmp_path / "process")


def write_task_files(workload: Workload, top: Path) -> Workload:
    """Write the workload's secrets and configs under `top` as the agent would, and return the updated workload."""
    workload = evolve(workload, files_dir=f"{top}/{workload.task_id}")
    for use in workload.spec.task.files:
        path = Path(workload.path_of(use))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(DATA)
        path.chmod(0o600)
        for directory in path.parents:
            if directory.is_relative_to(workload.files_dir):
                directory.chmod(0o700)
    return workload


@asynccontextmanager
async def run_to_completion(harness: Harness, workload: Workload) -> AsyncIterator[tuple[Controller, list[str]]]:
    """Run the task until it exits, then yield its controller and its output lines."""
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            executor = harness.executor()
            nursery.start_soon(executor.run)
            controller = executor.controller(workload)
            try:
                await controller.prepare()
                await controller.start()
                await controller.wait()
                yield controller, [line.data.decode() async for line in controller.logs(LogOptions())]
            finally:
                with trio.CancelScope(shield=True):
                    await controller.remove()
            nursery.cancel_scope.cancel()


async def output(harness: Harness, workload: Workload) -> list[str]:
    async with run_to_completion(harness, workload) as (_, lines):
        return lines


# --- processes ----------------------------------------------------------------------------------------------------------------
def process(node: ProcessHarness, script: str, *files: FileReference, **spec: object) -> Workload:
    runtime = ProcessSpec(("sh", "-c", script), **spec)  # type: ignore[arg-type]
    return node.process(runtime, files=files)


@pytest.mark.integration
async def test_directory_variables_are_set_only_if_task_has_files(node: ProcessHarness, top: Path) -> None:
    script = "echo ${CREDENTIALS_DIRECTORY-none} ${CONFIGURATION_DIRECTORY-none}"
    assert await output(node, process(node, script)) == ["none none"]
    for use, expected in ((PASSWORD, "{0}/secrets none"), (SETTINGS, "none {0}/configs")):
        workload = write_task_files(process(node, script, use), top)
        assert await output(node, workload) == [expected.format(workload.files_dir)]


@pytest.mark.integration
async def test_task_environment_overrides_directory_variables(node: ProcessHarness, top: Path) -> None:
    env = ("CREDENTIALS_DIRECTORY=/mine", "CONFIGURATION_DIRECTORY")
    script = "echo $CREDENTIALS_DIRECTORY ${CONFIGURATION_DIRECTORY-none}"
    assert await output(node, write_task_files(process(node, script, PASSWORD, SETTINGS, env=env), top)) == [
        "/mine none"
    ]


@pytest.mark.integration
async def test_file_path_placeholders_are_expanded_in_arguments(node: ProcessHarness, top: Path) -> None:
    command = ("cat", '{{index .Task.Secrets "db-password"}}', "{{.Task.Configs.settings}}")
    workload = write_task_files(node.process(ProcessSpec(command), files=(PASSWORD, SETTINGS)), top)
    assert await output(node, workload) == [DATA * 2]


@pytest.mark.needs("root")
@pytest.mark.integration
@pytest.mark.parametrize(
    ("reader", "mode", "can_read"),
    [("nobody", None, True), (SAME_GROUP, None, False), (SAME_GROUP, 0o440, True), ("4321:99", 0o444, False)],
)
async def test_secret_is_readable_only_by_owner_or_permitted_group(
    node: ProcessHarness, top: Path, reader: str, mode: int | None, can_read: bool
) -> None:
    """A second task, in the same group as the first or not, tries to read the first task's secret by its path."""
    use = evolve(PASSWORD, mode=mode)
    script = (
        "ls $CREDENTIALS_DIRECTORY; cat $CREDENTIALS_DIRECTORY/*; touch $CREDENTIALS_DIRECTORY/x 2>&1 | grep -c denied"
    )
    workload = write_task_files(process(node, script, use, user=f"nobody:{NOBODY}"), top)
    async with run_to_completion(node, workload) as (_, lines):
        assert lines == ["db-password", DATA + "1"]
        seen = await output(node, process(node, f"cat {workload.path_of(use)} 2>/dev/null", user=reader))
        assert seen == ([DATA] if can_read else [])


@pytest.mark.needs("root")
@pytest.mark.integration
async def test_error_names_directory_that_user_cannot_traverse(node: ProcessHarness, top: Path) -> None:
    os.chmod(top, 0o700)
    workload = write_task_files(process(node, "true", PASSWORD, user="nobody"), top)
    with pytest.raises(ExecutorError, match=f"chmod o.x {top}`"):
        await node.executor().controller(workload).prepare()
    for own in ("", "root"):
        workload = write_task_files(process(node, "cat $CREDENTIALS_DIRECTORY/*", PASSWORD, user=own), top)
        assert await output(node, workload) == [DATA]


# --- nodes that are not root --------------------------------------------------------------------------------------------------
def refuse_unknown(path: str, user_id: int, group_id: int) -> None:
    """Fail as `chown` does in a user namespace that does not map these IDs."""
    if {user_id, group_id} != {UNCHANGED_ID}:
        raise OSError(errno.EINVAL, "Invalid argument", path)


@pytest.mark.parametrize("has_ids", [True, False])
def test_explicit_ownership_is_rejected_if_node_cannot_chown(
    node: ProcessHarness,
    top: Path,
    ordinary_user: Callable[[], AbstractContextManager[None]],
    monkeypatch: pytest.MonkeyPatch,
    has_ids: bool,
) -> None:
    top.chmod(0o777)
    if not has_ids:
        monkeypatch.setattr(os, "chown", refuse_unknown)

    def give(use: FileReference) -> int:
        workload = write_task_files(node.process(ProcessSpec(("x",)), files=(use,)), top)
        apply_file_permissions(workload, user_id=0, group_id=0, mode=0o444)
        return Path(workload.path_of(use)).stat().st_mode & 0o777

    with ordinary_user():
        assert give(PASSWORD) == 0o444
        for use in (evolve(PASSWORD, uid=7), evolve(PASSWORD, gid=7), evolve(PASSWORD, mode=0o400)):
            with pytest.raises(
                ExecutorError, match=r"cannot change the owner of .*db-password to .*run the node as root"
            ) as refused:
                give(use)
            assert not isinstance(refused.value, TemporaryError)
        own = write_task_files(node.process(ProcessSpec(("x",)), files=(PASSWORD,)), top)
        apply_file_permissions(own, user_id=UNCHANGED_ID, group_id=UNCHANGED_ID, mode=0o400)
        assert Path(own.path_of(PASSWORD)).stat().st_mode & 0o777 == 0o400


# --- containers ---------------------------------------------------------------------------------------------------------------
def test_files_are_bind_mounted_read_only_into_container(node: ProcessHarness) -> None:
    spec = ContainerSpec("nginx", mounts=(Mount("/data", "volume"),))
    uses = (PASSWORD, evolve(SETTINGS, target="/etc/app/settings.toml"))
    workload = node.process(ProcessSpec(("x",)), files=uses)
    task = evolve(workload.spec.task, runtime=spec)
    workload = evolve(workload, spec=evolve(workload.spec, task=task), files_dir="/run/files/t")
    host = build_container_config(workload, spec)["HostConfig"]
    assert isinstance(host, dict)
    assert isinstance(host["Mounts"], list)
    assert host["Mounts"][1:] == [
        {"Type": "bind", "Source": f"/run/files/t{path}", "Target": path, "ReadOnly": True}
        for path in ("/run/secrets/db-password", "/etc/app/settings.toml")
    ]


@pytest.mark.needs("engine")
async def test_container_sees_files_with_configured_owner_and_mode(busybox_image: str, top: Path) -> None:
    """Covers a read-only root file system, a non-root user, and a separate file system mounted above a secret."""
    harness = DockerHarness(busybox_image, top)
    uses = (
        PASSWORD,
        evolve(PASSWORD, target="mine", uid=1234, gid=99, mode=0o400),
        evolve(PASSWORD, target="roots", mode=0o400),
        evolve(SETTINGS, target="/etc/app/settings.toml"),
    )
    script = """
stat -c '%u:%g %a %n' /run/secrets/* /etc/app/*
cat /run/secrets/db-password /run/secrets/mine /etc/app/settings.toml; echo
cat /run/secrets/roots 2>&1
echo x 2>&1 >/etc/app/settings.toml"""
    expected = [
        "0:0 444 /run/secrets/db-password",
        "1234:99 400 /run/secrets/mine",
        "0:0 400 /run/secrets/roots",
        "0:0 444 /etc/app/settings.toml",
        DATA * 3,
        "cat: can't open '/run/secrets/roots': Permission denied",
    ]
    for mounts in ((), (Mount("/run", type=MountType.TMPFS),)):
        spec = ContainerSpec(busybox_image, command=("sh", "-c", script), user="1234:99", read_only=True, mounts=mounts)
        workload = write_task_files(harness.container(spec, files=uses), top)
        async with run_to_completion(harness, workload) as (_, lines):
            assert lines[:-1] == expected
            assert "Permission denied" in lines[-1] or "Read-only" in lines[-1]
            found = await trio.to_thread.run_sync(harness.engine.api.inspect_container, workload.name)
            assert DATA not in json.dumps(found)


@pytest.mark.needs("engine")
async def test_root_in_a_container_cannot_change_its_files(busybox_image: str, top: Path) -> None:
    harness = DockerHarness(busybox_image, top)
    script = "echo x 2>&1 >/run/secrets/db-password; chmod 777 /run/secrets/db-password 2>&1; rm /run/secrets/db-password 2>&1"
    workload = harness.container(ContainerSpec(busybox_image, command=("sh", "-c", script)), files=(PASSWORD,))
    workload = write_task_files(workload, top)
    lines = await output(harness, workload)
    assert ["Read-only" in lines[0], "Read-only" in lines[1], "busy" in lines[2]] == [True] * 3
    assert await trio.Path(workload.path_of(PASSWORD)).read_text() == DATA
