"""Tests the Debian package on an emulated server with systemd and Debian's kernel: `make servers`.

One stack goes through each step, and must return to its declared state unaided, with every acknowledged row. The steps
always run in the order in which they are listed. With `upgrade`, the server begins with the last release.

Requires root, Debian on x86-64, the repository's history, and what `make package` needs. Missing Debian packages are
installed. SWARM_LAB names the directory that caches what is built, and keeps the logs of the last run.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from tests.lab.machines import APT_INSTALL, run_long
from tests.lab.qemu.build import ServerArtifacts
from tests.lab.qemu.machine import open_lab, open_server
from tests.lab.qemu.shop import Shop
from tests.lab.qemu.steps import CLUSTER_STEPS, STACK_STEPS, set_up

STEPS = STACK_STEPS | CLUSTER_STEPS
TOOLS = {
    "qemu-system-x86_64": "qemu-system-x86",
    "qemu-img": "qemu-utils",
    "mke2fs": "e2fsprogs",
    "ssh": "openssh-client",
    "ip": "iproute2",
    "strip": "binutils",
    "debootstrap": "debootstrap",
    "curl": "curl",
    "git": "git",
}
"""The Debian package of each program that the host needs."""


class Run:
    """Runs steps, and records their results."""

    def __init__(self, logs: Path) -> None:
        self.results: list[str] = []
        self.has_failed = False
        self._logs = logs
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)

    def log(self, text: str) -> None:
        """Add text to the transcript, and print its first line."""
        line = f"{time.strftime('%T')} {text}"
        print(line.splitlines()[0][:200], flush=True)
        with (self._logs / "transcript").open("a") as transcript:
            print(line, file=transcript)

    def run_steps(self, shop: Shop, names: Sequence[str]) -> None:
        if not self._run_step("set-up", partial(set_up, is_released="upgrade" in names), shop):
            return
        with shop.writer.keep_writing():
            if not self._run_step("start", Shop.wait_for_declared_state, shop):
                return
            if not all(self._run_step(name, STEPS[name], shop) for name in names if name in STACK_STEPS):
                return
        all(self._run_step(name, STEPS[name], shop) for name in names if name in CLUSTER_STEPS)

    def _run_step(self, name: str, step: Callable[[Shop], None], shop: Shop) -> bool:
        """Run a step, and return whether the next one may run. It may after a failed assertion, but not after an error."""
        self.log(f"=== {name}")
        began_at, failure = time.monotonic(), None
        try:
            step(shop)
        except (AssertionError, OSError, RuntimeError, subprocess.TimeoutExpired) as error:
            failure = error
        self.results.append(f"{name:10} {'FAILED' if failure else 'ok':6} {time.monotonic() - began_at:4.0f} s")
        if failure:
            self.has_failed = True
            self.log(f"{name} FAILED: {failure}")
            self._keep_evidence(name, shop)
        return failure is None or isinstance(failure, AssertionError)

    def _keep_evidence(self, name: str, shop: Shop) -> None:
        """Save whatever the server still gives."""
        for suffix, read in {
            "console": partial(shop.server.console.read_text, errors="replace"),
            "journal": partial(shop.server.run, "journalctl --output=short-precise", timeout_s=120),
            "tasks": partial(shop.swarm, "stack", "ps", "shop", "--no-trunc", timeout_s=60),
        }.items():
            with suppress(OSError, RuntimeError, subprocess.TimeoutExpired):
                (self._logs / f"{name}.{suffix}").write_text(read())


def parse_steps() -> list[str]:
    """Return the names of the selected steps."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.lab.qemu",
        description=__doc__,
        epilog="steps:\n" + "\n".join(f"  {name:10} {step.__doc__}" for name, step in STEPS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("steps", nargs="*", metavar="STEP", help="the steps to run (default: all)")
    selected = parser.parse_args().steps or STEPS
    if unknown := set(selected) - set(STEPS):
        parser.error(f"unknown step {min(unknown)}: choose from {', '.join(STEPS)}")
    return [name for name in STEPS if name in selected]


def install_tools() -> None:
    if not shutil.which("micromamba"):
        sys.exit("the servers need micromamba, to build the Debian package")
    if missing := " ".join(package for tool, package in TOOLS.items() if not shutil.which(tool)):
        print(f"installing {missing}", flush=True)
        run_long("env", "DEBIAN_FRONTEND=noninteractive", "sh", "-c", f"apt-get update -q && {APT_INSTALL} {missing}")


def main() -> int:
    names = parse_steps()
    if os.geteuid() != 0:
        sys.exit("the servers need root")
    install_tools()
    artifacts = ServerArtifacts(Path(os.environ.get("SWARM_LAB", ".lab")).absolute() / "servers")
    logs = artifacts.folder / "logs"
    run = Run(logs)
    run.log(f"building the packages and the disk image in {artifacts.folder}")
    artifacts.build_all()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are removed
    with open_lab(artifacts.folder) as lab, open_server("server", 101, lab, artifacts) as server:
        run.run_steps(Shop(server, lab, artifacts, run.log), names)
    for result in run.results:
        run.log(result)
    if run.has_failed:
        print(f"FAILED; steps that are not listed did not run. The journal is in {logs}", file=sys.stderr)
    return int(run.has_failed)


if __name__ == "__main__":
    sys.exit(main())
