"""Compares `swarm cp` with `docker cp` on a real engine.

Both sides of every copy are in one directory, which the container mounts under the same path. For each case, the
directory is rebuilt, one of the two commands runs, and the resulting trees are compared. A process task, which sees the
same directory, must give the same result as the container.

Set `SWARM_CP_ALL_CASES=1` to combine every source with every target, which takes several minutes.
"""

from __future__ import annotations

import io
import itertools
import os
import shutil
import socket
import stat
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import chdir, redirect_stdout
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest
from attrs import frozen

from swarm.commands.common.context import Context
from swarm.commands.exec.copying import copy_files
from swarm.testing.daemons import LocalCluster, local_cluster

pytestmark = [pytest.mark.integration, pytest.mark.needs("engine", "docker", "root")]

FIRST_MTIME_NS = 1_500_000_000_750_000_000
RECENT_MTIME_NS = 1_600_000_000 * 10**9
"""Later than every time that `build_tree` sets. Such a time shows only that the copy has changed a directory."""
FILES = {
    "from/file": 0o664,
    "from/dir/plain": 0o640,
    "from/dir/sub/script": 0o777,
    "from/dir/read-only/caf\u00e9 " + "x" * 120: 0o400,
    "from/unsafe/setuid": 0o6755,
    "from/owned/file": 0o644,
    "to/file": 0o600,
    "to/dir/other": 0o644,
    "to/conflicts/file/kept": 0o644,
    "to/conflicts/dir": 0o644,
}
DIRECTORY_MODES = {"from/dir": 0o750, "from/dir/sub": 0o3777, "from/dir/read-only": 0o555, "to/dir": 0o711}
LINKS = {
    "from/file-link": "file",
    "from/dir-link": "dir",
    "from/chain": "{root}/from/dir-link",
    "from/sub-link": "dir/sub",
    "from/dangling": "nowhere",
    "from/log": "/dev/stdout",
    "from/dir/relative": "plain",
    "from/dir/absolute": "/etc/hostname",
    "from/dir/sub/up": "../plain",
    "from/owned/link": "file",
    "to/file-link": "file",
    "to/dir-link": "dir",
    "to/dangling": "dir/created",
    "to/device-link": "device",
    "to/links/dir": "../dir",
    "to/links/file": "../file",
}


class Entry(NamedTuple):
    """The properties of a file that are compared."""

    mode: str
    owner: tuple[int, int]
    mtime_ns: int | None
    content: bytes | str
    first_name: str
    """The first path that has the same inode."""


def build_tree(root: Path) -> None:
    """Replace the content of `root` with the sources under `from` and the targets under `to`."""
    for path in root.iterdir():
        shutil.rmtree(path)
    with chdir(root):
        for name in ("from/empty", "to/links", *map(os.path.dirname, FILES)):
            os.makedirs(name, exist_ok=True)
        for name, mode in FILES.items():
            Path(name).write_text(name)
            os.chmod(name, mode)
        for name, target in LINKS.items():
            os.symlink(target.format(root=root), name)
        os.link("from/dir/plain", "from/dir/sub/hard")
        os.link("from/dir/relative", "from/dir/sub/hard-symbolic", follow_symlinks=False)
        os.mkfifo("from/dir/fifo", 0o640)
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind("from/dir/socket")
        for name in ("from/unsafe/device", "to/device"):
            os.mknod(name, stat.S_IFCHR | 0o644, os.makedev(1, 3))
        for name in ("from/owned", "from/owned/file", "from/owned/link", "to/dir", "to/file"):
            os.lchown(name, 1234, 5678)
        for name, mode in DIRECTORY_MODES.items():
            os.chmod(name, mode)
    for number, path in enumerate(list_paths(root)):
        os.utime(path, ns=(0, FIRST_MTIME_NS + number * 10**9), follow_symlinks=False)


def list_paths(root: Path) -> list[Path]:
    return sorted(Path(parent, name) for parent, folders, files in os.walk(root) for name in folders + files)


def describe_tree(root: Path, *, has_link_times: bool) -> dict[str, Entry]:
    entries, first_names = {}, dict[int, str]()
    for path in list_paths(root):
        name, info = str(path.relative_to(root)), path.lstat()
        is_timed = info.st_mtime_ns < RECENT_MTIME_NS and (has_link_times or not (path.is_symlink() or path.is_fifo()))
        entries[name] = Entry(
            stat.filemode(info.st_mode),
            (info.st_uid, info.st_gid),
            info.st_mtime_ns if is_timed else None,
            os.readlink(path) if path.is_symlink() else path.read_bytes() if path.is_file() else "",
            first_names.setdefault(info.st_ino, name),
        )
    return entries


def list_members(data: bytes) -> list[tuple[object, ...]]:
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return sorted((os.path.normpath(each.name), each.mode & 0o7777, each.uid, each.mtime) for each in archive)


class Outcome(NamedTuple):
    """The result of running one command once or twice."""

    successes: list[bool]
    tree: dict[str, Entry]
    members: list[tuple[object, ...]]
    """The members of the archive on standard output."""


@frozen
class Comparison:
    """A cluster with the container service `box` and the process service `plain`, which both see `root`."""

    cluster: LocalCluster
    root: Path
    container: str

    def run_copy(self, task: str, direction: str, case: str, stdin: bytes = b"") -> Outcome:
        """Run a case, `[FLAGS] [twice] SOURCE TARGET`, with `docker cp` if `task` is empty, or else with `swarm cp`."""
        build_tree(self.root)
        *flags, source, target = case.split()
        paths = [source if source == "-" else f"from/{source}", target if target == "-" else f"to/{target}"]
        remote = 0 if direction == "out" else 1
        paths[remote] = f"{task or self.container}:{self.root}/{paths[remote]}"
        options = [flag for flag in flags if flag != "twice"]
        run = self._run_swarm if task else self._run_docker
        with chdir(self.root):
            results = [run(options, paths, stdin) for _ in range(2 if "twice" in flags else 1)]
        # On this machine, `swarm cp` marks the links and FIFOs that it creates with a fixed time.
        tree = describe_tree(self.root, has_link_times=direction == "in")
        output = results[-1][1]
        return Outcome([success for success, _ in results], tree, list_members(output) if output else [])

    def _run_docker(self, options: list[str], paths: list[str], stdin: bytes) -> tuple[bool, bytes]:
        done = subprocess.run(["docker", "cp", *options, *paths], input=stdin, capture_output=True, timeout=60)
        return done.returncode == 0, done.stdout

    def _run_swarm(self, options: list[str], paths: list[str], stdin: bytes) -> tuple[bool, bytes]:
        """Run the command in this process, since starting Python would take longer than the copy."""
        context, output = Context(self.cluster.socket("m")), io.TextIOWrapper(io.BytesIO())
        with redirect_stdout(output), patch("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin))):
            try:
                copy_files(context, *paths, preserve_ownership="-a" in options, follow_link="-L" in options)
            except SystemExit as end:
                assert end.code in (1, 2)
                return False, b""
        return True, output.buffer.getvalue()


@pytest.fixture(scope="module")
def comparison(busybox_image: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Comparison]:
    root = tmp_path_factory.mktemp("cp")
    with local_cluster() as cluster:
        cluster.start("m", "manager", "--executor", "auto")
        create = ["svc", "create", "--stop-grace-period", "0s", "--name"]
        cluster.run(*create, "plain", "--", "sleep", "3600", node="m")
        flags = ["--image", busybox_image, "--mount", f"type=bind,source={root},target={root}"]
        cluster.run(*create, "box", *flags, "--", "sleep", "3600", node="m")
        try:
            listing = ["docker", "ps", "--quiet", "--filter", f"volume={root}"]
            yield Comparison(cluster, root, subprocess.check_output(listing, text=True).strip())
        finally:
            cluster.run("svc", "rm", "box", "plain", node="m")


SOURCES = [
    *("file", "file/", "dir", "dir/", "dir/.", "dir/sub/..", "empty/.", "missing", "dir/fifo"),
    *("file-link", "file-link/", "dir-link", "dir-link/", "dir-link/.", "chain/.", "dangling", "dangling/"),
    *("-L file-link", "-L dir-link", "-L chain", "-L chain/.", "-L dangling", "-L sub-link/up", "-L dir"),
]
TARGETS = [
    *("new", "new/", "new/.", "missing/new", "file", "file/", "file/new", "dir", "dir/", "dir/."),
    *("file-link", "dir-link", "dir-link/", "dangling", "dangling/"),
]
CASES = [
    *("file new", "file new/", "file file", "file/ new", "dir file", "dir new/", "dir new/.", "dir missing/new"),
    *("twice dir new", "twice dir/. dir", "empty/. dir", "dir-link/. new", "dir-link/ dir-link", "dir-link new"),
    *("dangling dir", "log new", "-L chain dir", "-L sub-link/up new", "-L dangling new"),
    *("file file-link", "file dangling", "file links", "file conflicts"),
]
if os.environ.get("SWARM_CP_ALL_CASES"):
    CASES = list(dict.fromkeys([*CASES, *map(" ".join, itertools.product(SOURCES, TARGETS))]))
    # Docker 28 refuses to copy a directory's contents to a local `link/`, although it copies them to `link`.
    CASES = [case for case in CASES if not case.endswith("/. dir-link/")]


def assert_same_outcome(
    comparison: Comparison, tasks: list[str], direction: str, case: str, stdin: bytes = b""
) -> None:
    expected = comparison.run_copy("", direction, case, stdin)
    for task in tasks:
        found = comparison.run_copy(task, direction, case, stdin)
        assert (task, found.successes, found.members) == (task, expected.successes, expected.members)
        if not all(expected.successes):  # a failed copy may have created and removed a temporary file
            for tree in (found.tree, expected.tree):
                tree.update(
                    {name: entry._replace(mtime_ns=None) for name, entry in tree.items() if entry.mode[0] == "d"}
                )
        assert found.tree == expected.tree, task


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("direction", ["out", "in"])
def test_copy_has_the_same_result(comparison: Comparison, direction: str, case: str) -> None:
    assert_same_outcome(comparison, ["box", "plain"], direction, case)


@pytest.mark.parametrize("case", ["dir conflicts", "dir links"])
@pytest.mark.parametrize("direction", ["out", "in"])
def test_directory_does_not_replace_a_file_or_link(comparison: Comparison, direction: str, case: str) -> None:
    """Beside a process task, the node's `tar` unpacks the archive, and does replace them."""
    assert_same_outcome(comparison, ["box", "plain"] if direction == "out" else ["box"], direction, case)


def test_device_in_a_task_is_not_replaced(comparison: Comparison) -> None:
    assert_same_outcome(comparison, ["box", "plain"], "in", "file device-link")


@pytest.mark.parametrize("source", ["dir-link/", "dir/.", "-L file-link"])
def test_archive_on_standard_output_has_the_same_members(comparison: Comparison, source: str) -> None:
    assert_same_outcome(comparison, ["box", "plain"], "out", f"{source} -")


@pytest.mark.parametrize("target", ["dir-link", "new"])
def test_archive_on_standard_input_has_the_same_result(comparison: Comparison, target: str) -> None:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        member = tarfile.TarInfo("streamed")
        member.size, member.mode, member.mtime, member.uid = 4, 0o664, 1234, 77
        archive.addfile(member, io.BytesIO(b"text"))
    assert_same_outcome(comparison, ["box"], "in", f"- {target}", data.getvalue())


@pytest.mark.parametrize(("direction", "case"), [("out", "owned new"), ("in", "-a owned new"), ("in", "unsafe new")])
def test_owners_and_special_modes_are_the_same(comparison: Comparison, direction: str, case: str) -> None:
    assert_same_outcome(comparison, ["box", "plain"], direction, case)


# --- the deliberate differences ---------------------------------------------------------
@pytest.mark.parametrize(
    ("direction", "case", "docker_owner", "our_owner"),
    [("out", "-a owned new", (0, 0), (1234, 5678)), ("in", "owned new", (1234, 5678), (0, 0))],
)
def test_owners_follow_dockers_manual_where_docker_does_not(
    comparison: Comparison, direction: str, case: str, docker_owner: tuple[int, int], our_owner: tuple[int, int]
) -> None:
    expected = comparison.run_copy("", direction, case).tree
    for name in ("to/new", "to/new/file", "to/new/link"):
        assert expected[name].owner == docker_owner
        expected[name] = expected[name]._replace(owner=our_owner)
    assert comparison.run_copy("box", direction, case).tree == expected


def test_devices_and_setuid_bits_do_not_reach_this_machine(comparison: Comparison) -> None:
    expected = comparison.run_copy("", "out", "unsafe new").tree
    del expected["to/new/device"]
    expected["to/new/setuid"] = expected["to/new/setuid"]._replace(mode="-rwxr-xr-x")
    assert comparison.run_copy("box", "out", "unsafe new").tree == expected
