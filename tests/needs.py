"""The `needs` marker, the only way for a test to declare what it requires of the machine.

    @pytest.mark.needs("root", "nft")
    @pytest.mark.needs("own-engine", optional=True)  # never skipped; the test does more if the need is met
    @pytest.mark.needs(probe=probe_holes)  # a condition of one module; the function returns the reason to skip, or ""

A need is a name from `TOOLS` or `FEATURES`. A test is skipped if a need is not met, but fails if `--require` names that need,
even an optional one. `--require all` names them all.
Each need is probed once per process, when the first test that has it starts. `tests/ci/missing_tools.py` finds undeclared tools.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from functools import cache, partial
from pathlib import Path
from typing import TypeAlias

import pytest
from attrs import frozen

from swarm.executors.docker.connection.engine import suggest_remedy
from swarm.ports.network.engine_net import get_engine_address
from swarm.ports.network.sockets import probe_socket_address
from tests.lab.network import new_network, new_space
from tests.ports.storage import loop_disks

Need: TypeAlias = str | Callable[[], str]

TOOLS = (
    "bash", "bridge", "busybox", "certutil", "curl", "dash", "debootstrap", "docker", "docker-compose", "dockerd",
    "git", "haproxy", "ip", "ip6tables-legacy", "ip6tables-nft", "iptables", "iptables-legacy", "iptables-nft",
    "micromamba", "mkfs.btrfs", "mkfs.ext4", "mkfs.xfs", "musl-gcc", "nft", "nsenter", "patchelf", "prometheus",
    "qemu-img", "qemu-system-x86_64", "restic", "restic-0.18", "setpriv", "ssh", "ssh-keygen", "sshd", "strip", "sysctl",
    "systemd-analyze", "unshare", "weed", "wg",
)  # fmt: skip
"""Programs that must be in the PATH."""


@frozen
class Feature:
    """A need that is more than one program."""

    includes: tuple[str, ...] = ()
    """Needs that come with it. They are checked first, so `probe` may rely on them."""
    probe: Callable[[], str] = str
    """Returns why the machine lacks the feature, or ""."""


def probe_command(*command: str) -> str:
    """Run a command. Return "" if it succeeds, and otherwise its error."""
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    return f"`{' '.join(command)}` fails: {' '.join(result.stderr.split())}" if result.returncode else ""


def _probe_engine() -> str:
    address = get_engine_address(os.environ)
    why = probe_socket_address(address)
    install = "apt-get install docker.io busybox-static, and start dockerd"
    return why and f"no Docker Engine answers at {address} ({why}); {suggest_remedy(why, install)}"


def _probe_netns() -> str:
    try:
        with new_network() as network:
            network.add_host(1)
            network.drop(2, 1)
    except RuntimeError as error:
        return str(error)
    return ""


def _probe_wireguard() -> str:
    with new_space() as space:
        kernel_error = probe_command(*space.inside, "ip", "link", "add", "probe", "type", "wireguard")
    if kernel_error and shutil.which("wireguard-go") is None:
        return "the kernel has no WireGuard, and wireguard-go is not installed"
    return ""


def _probe_tmpfs() -> str:
    with tempfile.TemporaryDirectory() as directory:
        return probe_command("unshare", "--mount", "mount", "-t", "tmpfs", "tmpfs", directory)


def _probe_loop_disk(file_system: str) -> str:
    with tempfile.TemporaryDirectory() as directory:
        try:
            with loop_disks.mount_new_disk(file_system, Path(directory)) as disk:
                disk.lose_power()
        except OSError as error:
            return str(error)
    return ""


def _probe_mlock() -> str:
    lock_all = "import ctypes, sys; sys.exit(ctypes.CDLL(None).mlockall(1) and 'a process may not lock its memory')"
    return probe_command(sys.executable, "-c", lock_all)


def _probe_browser() -> str:
    from tests.commands.ui.browser import chromium  # imports a WebSocket client, which few test runs need

    return "" if chromium() else "Chromium is not installed"


def _probe_pebble() -> str:
    remedy = "run `.ci/trixie DIRECTORY pebble`, and add the directory to the PATH"
    program = shutil.which("pebble")
    if program is None or shutil.which("pebble-challtestsrv") is None:
        return f"Pebble is not installed: {remedy}"
    # Debian's builds do not report their version, so search the binary for the name of the ARI endpoint.
    return "" if b"renewalInfo" in Path(program).read_bytes() else f"this Pebble has no ARI: {remedy}"


FEATURES = {
    "root": Feature(probe=lambda: "" if os.geteuid() == 0 else "the tests do not run as root"),
    # The machine's Docker Engine. The test image is built from the machine's busybox.
    "engine": Feature(("busybox",), _probe_engine),
    # Network namespaces on a bridge, with nftables.
    "netns": Feature(("root", "ip", "nft", "nsenter"), _probe_netns),
    # Docker Engines that the test starts in such namespaces.
    "own-engine": Feature(("netns", "dockerd", "docker", "iptables", "bridge", "sysctl", "busybox")),
    # The machines of `tests/lab`. The `lab` marker implies this need.
    "lab": Feature(("netns", "debootstrap", "ext4", "pid-namespace")),
    "wireguard": Feature(("netns", "wg", "iptables", "sysctl", "unshare"), _probe_wireguard),
    "pid-namespace": Feature(
        ("unshare",), partial(probe_command, "unshare", "--pid", "--fork", "--mount-proc", "true")
    ),
    "user-namespace": Feature(("unshare",), partial(probe_command, "unshare", "--map-root-user", "--mount", "true")),
    "tmpfs": Feature(("root", "unshare"), _probe_tmpfs),
    "mlock": Feature(probe=_probe_mlock),
    "ipv6": Feature(probe=lambda: "" if socket.has_dualstack_ipv6() else "this machine has no IPv6"),
    "browser": Feature(probe=_probe_browser),
    # The ACME test server and its DNS server. They run only in network namespaces without Internet access.
    "pebble": Feature(("netns",), _probe_pebble),
    # An S3 server. It runs only in network namespaces without Internet access.
    "seaweedfs": Feature(("netns", "weed", "setpriv", "unshare")),
    **{name: Feature(("root", f"mkfs.{name}"), partial(_probe_loop_disk, name)) for name in loop_disks.FILE_SYSTEMS},
}


def expand_needs(needs: Iterable[Need]) -> list[Need]:
    """Return these needs and all that they include, each after the needs that it includes."""
    expanded: list[Need] = []
    for need in needs:
        if isinstance(need, str) and need not in TOOLS:
            if need not in FEATURES:
                raise pytest.UsageError(f"unknown need {need!r}: add it to TOOLS or FEATURES in tests/needs.py")
            expanded += expand_needs(FEATURES[need].includes)
        expanded.append(need)
    return list(dict.fromkeys(expanded))


def list_needs(item: pytest.Item, *, optional: bool = False) -> list[Need]:
    """Return the mandatory or the optional needs of a test, without those that they include."""
    marks = [mark for mark in item.iter_markers("needs") if mark.kwargs.get("optional", False) == optional]
    return [need for mark in marks for need in (*mark.args, mark.kwargs.get("probe")) if need is not None]


@cache
def _probe(need: Need) -> str:
    if not isinstance(need, str):
        return need()
    if need in FEATURES:
        return FEATURES[need].probe()
    return "" if shutil.which(need) else f"{need} is not installed"


def explain_unmet(need: Need) -> str:
    """Return why this machine does not meet the need, or "" if it does."""
    return next(filter(None, map(_probe, expand_needs([need]))), "")


class NeedsPlugin:
    """Skips or fails the tests whose needs are not met, and lists the reasons in the summary."""

    _PREFIX = "unmet need: "

    def __init__(self, required: Iterable[str]) -> None:
        self._required = set(required)
        if "all" in self._required:
            self._required = {*TOOLS, *FEATURES}
        expand_needs(self._required)  # a misspelled name would require nothing

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        expand_needs(list_needs(item) + list_needs(item, optional=True))

    @pytest.hookimpl(tryfirst=True)  # before any fixture is set up
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        for need in list_needs(item) + list_needs(item, optional=True):
            if need in self._required and (reason := explain_unmet(need)):
                pytest.fail(f"--require names {need}, but {reason}", pytrace=False)
        for need in list_needs(item):
            if reason := explain_unmet(need):
                pytest.skip(self._PREFIX + reason)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        reasons = [
            report.longrepr[2].partition(self._PREFIX)[2] for report in terminalreporter.stats.get("skipped", ())
        ]
        for reason in sorted(set(reasons) - {""}):
            terminalreporter.write_line(f"{reasons.count(reason)} SKIPPED: {reason}", yellow=True)
