"""Tests process-specific features: environment, users and limits. Uses real processes on this host."""

from __future__ import annotations

import os
import resource
import signal
import sys
from functools import partial
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.executors.base import OUT_OF_MEMORY, ExecutorError, Exit, TemporaryError
from swarm.executors.process import ProcessExecutor
from swarm.model.ids import Slot
from swarm.model.specs import ReplicatedJob, Resources
from swarm.ports.system import accounts, cgroups
from tests.executors.process.world import output, shell, started_controller, task, wait_for_lines

pytestmark = pytest.mark.integration
LIBRARY_SIGNALS = 0b11 << 31
"""The mask of signals 32 and 33, which the C library reserves and does not allow to be changed."""


@pytest.fixture
def groupless(tmp_path: Path) -> ProcessExecutor:
    """An executor on a host that has no writable cgroup."""
    return ProcessExecutor(str(tmp_path / "process"), env=os.environ, homes=())


# --- execution environment ---
async def test_arguments_are_passed_verbatim(executor: ProcessExecutor) -> None:
    odd = ("two words", "", "$HOME `x` \"'", "*", "-n", "ünï", "line\nbreak")
    found = await output(executor, task(sys.executable, "-c", "import sys; print(ascii(sys.argv[1:]))", *odd))
    assert found == [ascii(list(odd))]


async def test_environment_is_not_inherited_from_node(
    executor: ProcessExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SWARM_TOKEN", "secret")
    workload = task(
        "env",
        env=("A=1", "A=2", "a.b=dotted", "SWARM__LINE=x", "code=y", "EMPTY=", "MULTI=a\nb", "PS1=p", "LANG"),
    )
    found = await output(executor, workload)
    assert "SWARM_TOKEN" not in "".join(found)
    for line in (
        "A=2",
        "a.b=dotted",
        "code=y",
        "EMPTY=",
        "MULTI=a",
        "b",
        "PS1=p",
        f"SWARM_TASK_ID={workload.task_id}",
        "SWARM_TASK_SLOT=2",
        "SWARM_SERVICE_NAME=web",
        "SWARM_RESOURCE_GPU=a,b",
        "SWARM_RESOURCE_SLOTS=3",
    ):
        assert line in found
    assert any(line.startswith("PATH=/") for line in found)
    assert any(line.startswith("HOME=/") for line in found)
    assert not any(line.startswith("LANG=") for line in found)


async def test_first_job_task_has_slot_zero(executor: ProcessExecutor) -> None:
    """Regression test: it got the node ID, so a program that partitions its work by this variable skipped the first part."""
    workload = task("env")
    job = evolve(workload, slot=Slot(0), spec=evolve(workload.spec, mode=ReplicatedJob(1, 2)))
    assert "SWARM_TASK_SLOT=0" in await output(executor, job)


async def test_command_inherits_no_file_descriptors(executor: ProcessExecutor) -> None:
    read, write = os.pipe()
    os.set_inheritable(write, True)
    try:
        found = await output(executor, shell("ls /proc/self/fd | wc -l; cat"))
    finally:
        os.close(read)
        os.close(write)
    assert found == ["4"]  # 0, 1, 2 and the directory that ls reads; stdin is empty


async def test_task_gets_nodes_original_open_file_limit(tmp_path: Path) -> None:
    executor = ProcessExecutor(str(tmp_path), env=os.environ, open_files=321)
    assert await output(executor, shell("ulimit -S -n; ulimit -H -n; ulimit -S -n 400")) == [
        "321",
        str(resource.getrlimit(resource.RLIMIT_NOFILE)[1]),
    ]


async def test_no_signals_are_blocked_or_ignored(executor: ProcessExecutor) -> None:
    for line in await output(executor, task("grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status")):
        assert int(line.split()[1], 16) & ~LIBRARY_SIGNALS == 0, line


async def test_working_directory_is_configurable_and_has_default(executor: ProcessExecutor, tmp_path: Path) -> None:
    assert await output(executor, task("pwd", dir=str(tmp_path))) == [str(tmp_path)]
    workload = task("sh", "-c", "pwd; touch kept; ls")
    assert await output(executor, workload) == [f"{tmp_path}/process/{workload.task_id}/work", "kept"]


async def test_placeholders_are_expanded_in_command_and_environment(executor: ProcessExecutor) -> None:
    workload = task("sh", "-c", "echo {{.Service.Name}}-{{.Task.Slot}} $TIER", env=("TIER={{.Service.Labels.tier}}",))
    assert await output(executor, workload) == ["web-2 front"]


# --- users --------------------------------------------------------------------------------------------------------------------
@pytest.mark.needs("root")
async def test_task_runs_as_configured_user(executor: ProcessExecutor, tmp_path: Path) -> None:
    nobody = accounts.resolve_account("nobody")
    code = (
        "import os; print(os.getresuid(), os.getresgid(), sorted(os.getgroups()), os.environ['HOME']); open('x', 'w')"
    )
    for text, group, groups in (("nobody", nobody.group_id, nobody.groups), ("4321:99", 99, (99,))):
        user = nobody.user_id if text == "nobody" else 4321
        home = nobody.home if text == "nobody" else "/"
        found = await output(executor, task("python3", "-c", code, user=text, env=("PATH=/usr/bin:/bin",)))
        assert found == [f"{(user,) * 3} {(group,) * 3} {sorted(groups)} {home}"]


@pytest.mark.needs("root")
async def test_non_root_user_can_open_dev_stdout(executor: ProcessExecutor) -> None:
    """Web servers that log to /dev/stdout do this."""
    assert await output(executor, shell("echo seen >>/dev/stdout", user="nobody")) == ["seen"]


@pytest.mark.needs("root")
async def test_start_fails_if_user_lacks_execute_permission(executor: ProcessExecutor, tmp_path: Path) -> None:
    program = tmp_path / "program"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o700)
    with pytest.raises(ExecutorError, match="Permission denied"):
        await output(executor, task(str(program), user="nobody"))


@pytest.mark.needs("root")
async def test_no_signals_are_blocked_or_ignored_for_other_user(executor: ProcessExecutor) -> None:
    workload = task("grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status", user="nobody")
    for line in await output(executor, workload):
        assert int(line.split()[1], 16) & ~LIBRARY_SIGNALS == 0, line


async def test_non_root_node_rejects_task_for_other_user(
    executor: ProcessExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accounts, "can_switch_user", lambda: False)
    with pytest.raises(ExecutorError, match="run the node as root"):
        await output(executor, task("true", user="4321:99"))
    own = accounts.get_current_account()
    assert await output(executor, task("echo", "me", user=f"{own.user_id}:{own.group_id}")) == ["me"]


async def test_eperm_when_signaling_task_is_temporary_error(
    groupless: ProcessExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test: with `sudo` in a task of a non-root node, the supervisor treated EPERM as a bug and abandoned
    the running task.
    """

    def refuse(descriptor: int, number: int) -> None:
        raise PermissionError(1, "Operation not permitted")

    deaf = shell("trap '' TERM; echo deaf; while :; do sleep 1; done", stop_grace_s=0.1)
    async with started_controller(groupless, deaf) as (controller, _):
        await wait_for_lines(controller, 1)
        with monkeypatch.context() as patch:
            patch.setattr("swarm.ports.system.processes.pidfd_send_signal", refuse)
            with pytest.raises(TemporaryError, match="does not run as root"):
                await controller.shutdown()
        assert (await controller.shutdown()).code == 128 + signal.SIGKILL


# --- limits -------------------------------------------------------------------------------------------------------------------
EAT = "data = bytearray(300 << 20); print(len(data))"


def probe_controller(name: str) -> str:
    return (
        ""
        if name in cgroups.list_enforceable_controllers(cgroups.find_writable_parents())
        else f"no {name} control group is writable"
    )


@pytest.mark.needs(probe=partial(probe_controller, "memory"))
async def test_memory_limit_kills_the_task(executor: ProcessExecutor) -> None:
    workload = task(sys.executable, "-c", EAT, limits=Resources(memory_bytes=100 << 20))
    async with started_controller(executor, workload) as (controller, running):
        assert running.note == ""
        assert await controller.wait() == Exit(137, OUT_OF_MEMORY)
    assert cgroups.find_task_cgroups(cgroups.find_writable_parents(), workload.task_id).directories == ()


@pytest.mark.needs(probe=partial(probe_controller, "cpu"))
async def test_cpu_limit_slows_the_task(executor: ProcessExecutor) -> None:
    code = "import time\nbegin, end = time.process_time(), time.time() + 1\nwhile time.time() < end: pass\n"
    code += "print(time.process_time() - begin)"
    workload = task(sys.executable, "-c", code, limits=Resources(nano_cpus=200_000_000))
    used_s = float((await output(executor, workload))[0])
    assert used_s < 0.5


SPREAD = """
import os, threading, time
shared = b"x" * (50 << 20)
for _ in range(3): os.fork()
for _ in range(5): threading.Thread(target=time.sleep, args=(1000,)).start()
time.sleep(%s)
own = b"x" * (20 << 20)
time.sleep(1000)
"""


async def test_memory_limit_without_cgroups_counts_actual_usage(groupless: ProcessExecutor) -> None:
    """An address space limit counted mostly unused thread stacks, so threads failed, and it applied to each process
    separately.
    """
    limits = Resources(memory_bytes=150 << 20, nano_cpus=10**9)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(groupless.run)
        async with started_controller(groupless, task(sys.executable, "-c", SPREAD % 1000, limits=limits)) as (
            thrifty,
            running,
        ):
            assert "the node checks memory usage once per second" in running.note
            assert "cpu limit is not enforced" in running.note
            async with started_controller(groupless, task(sys.executable, "-c", SPREAD % 0, limits=limits)) as (
                greedy,
                _,
            ):
                assert await greedy.wait() == Exit(137, OUT_OF_MEMORY)
            with trio.move_on_after(2.5) as waiting:
                await thrifty.wait()
            assert waiting.cancelled_caught
        nursery.cancel_scope.cancel()
