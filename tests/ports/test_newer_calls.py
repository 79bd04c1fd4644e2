"""Tests that system calls missing from some Python builds behave the same with and without the fallback."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.ports.system.syscalls import create_memfd, pidfd_open, pidfd_send_signal, spawn_session


@pytest.fixture(params=["Python has them", "Python lacks them"], autouse=True)
def python(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "Python lacks them":
        monkeypatch.delattr(os, "pidfd_open", raising=False)
        monkeypatch.delattr(os, "memfd_create", raising=False)
        monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
        monkeypatch.setattr(os, "posix_spawn", make_spawn_without_setsid(os.posix_spawn))


def make_spawn_without_setsid(spawn: Callable[..., int]) -> Callable[..., int]:
    """Wrap `os.posix_spawn` to imitate a Python build that does not support `setsid`."""

    def refusing(*arguments: Any, setsid: bool = False, **options: Any) -> int:
        if setsid:
            raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
        return spawn(*arguments, **options)

    return refusing


@pytest.fixture
def sleeper() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["sleep", "60"]) as process:
        yield process
        process.kill()


def test_process_is_signaled_through_pidfd(sleeper: subprocess.Popen[bytes]) -> None:
    descriptor = pidfd_open(sleeper.pid)
    try:
        assert not os.get_inheritable(descriptor)
        pidfd_send_signal(descriptor, signal.SIGTERM)
        assert sleeper.wait() == -signal.SIGTERM
        with pytest.raises(ProcessLookupError):
            pidfd_send_signal(descriptor, signal.SIGTERM)
    finally:
        os.close(descriptor)


def test_pidfd_open_fails_for_exited_process(sleeper: subprocess.Popen[bytes]) -> None:
    sleeper.kill()
    sleeper.wait()
    with pytest.raises(ProcessLookupError):
        pidfd_open(sleeper.pid)


def test_memory_file_is_readable_through_proc_path() -> None:
    descriptor = create_memfd("key")
    try:
        assert not os.get_inheritable(descriptor)
        os.write(descriptor, b"secret")
        with open(f"/proc/self/fd/{descriptor}", "rb") as file:
            assert file.read() == b"secret"
    finally:
        os.close(descriptor)


def test_spawned_process_is_session_leader() -> None:
    reader, writer = os.pipe()
    script = 'read -r pid name state parent group session rest </proc/$$/stat; echo "$$ $session $WORD"'
    pid = spawn_session(
        ("/bin/sh", "-c", script), {"WORD": "hello"}, [(os.POSIX_SPAWN_DUP2, writer, 1)], {signal.SIGTERM}
    )
    os.close(writer)
    with open(reader) as output:
        assert output.read() == f"{pid} {pid} hello\n"
    assert os.waitpid(pid, 0) == (pid, 0)


def test_only_the_fallbacks_use_the_calls_that_the_packaged_python_lacks() -> None:
    call = re.compile(r"\bos\.(memfd_create|pidfd_open)|\bsignal\.pidfd_send_signal")
    files = (Path(__file__).parents[2] / "swarm").rglob("*.py")
    assert [path.name for path in files if call.search(path.read_text())] == ["syscalls.py"]
