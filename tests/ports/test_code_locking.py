"""Tests which of a process's pages `lock_code_pages` locks."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

SHOW_MAPPINGS = """
import resource
from swarm.ports.system.memory import lock_code_pages
from swarm.ports.system.syscalls import load_libc
load_libc()
{prepare}
before = open("/proc/self/smaps").read()
lock_code_pages()
print(before, open("/proc/self/smaps").read(), sep="=====")
"""


def lock_in_child(prepare: str = "", launcher: tuple[str, ...] = ()) -> list[str]:
    """Return the child's `smaps` from before and after the call."""
    command = [*launcher, sys.executable, "-c", SHOW_MAPPINGS.format(prepare=prepare)]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.split("=====")


def list_mappings(smaps: str) -> list[tuple[bool, list[str]]]:
    """Return, for each mapping, whether it maps a file, and its flags."""
    found = re.findall(r"^[0-9a-f]+-[0-9a-f]+ \S+ \S+ \S+ (\d+).*?^VmFlags:(.*?)$", smaps, re.MULTILINE | re.DOTALL)
    return [(inode != "0", flags.split()) for inode, flags in found]


def sum_resident_kib(smaps: str) -> int:
    return sum(map(int, re.findall(r"^Rss: +(\d+)", smaps, re.MULTILINE)))


@pytest.mark.needs("mlock")
def test_code_is_locked_and_heap_is_not() -> None:
    before, after = lock_in_child()
    mappings = list_mappings(after)
    code = [flags for is_file, flags in mappings if is_file and "ex" in flags]
    assert code and all("lo" in flags for flags in code)
    assert not [flags for is_file, flags in mappings if not is_file and "lo" in flags]
    assert sum_resident_kib(after) < sum_resident_kib(before) + 1024, "unused pages were loaded"


@pytest.mark.needs("user-namespace")
def test_process_without_the_right_continues() -> None:
    _, after = lock_in_child("resource.setrlimit(resource.RLIMIT_MEMLOCK, (0, 0))", ("unshare", "--map-root-user"))
    mappings = list_mappings(after)
    assert mappings and not [flags for _, flags in mappings if "lo" in flags]
