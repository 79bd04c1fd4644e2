"""Plays the reader of a page: types its commands into terminals on the lab's machines, and compares the output."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import TextIO

from tests.journey.build import HERE, Artifacts
from tests.journey.internet import ADDRESS, PUBLIC_PREFIX, REGISTRY_HOST, Internet, run_internet
from tests.journey.page import Commands, File, Step, find_mismatch
from tests.machines.lab import Lab, Node
from tests.ports.spaces import Space

SERVERS = ("m1", "m2", "m3")
WORKSTATION = "workstation"
TIMEOUT_S = 600.0
"""The limit for one block. It only ends a hang: on a busy host, a block can take many times as long as usual."""
PATIENCE_S = 180.0
"""How long the reader waits for something that the page says will happen shortly."""
_TOKEN = re.compile(r"SWARM-1-[\w-]{20,}")
_TOKEN_PLACEHOLDER = re.compile(r"SWARM-1-(ACCESS-)?\.\.\.")
_TERMINAL = """exec 2>&1
cd; [ ! -e /run/terminal ] || . /run/terminal
trap '{ export -p; echo "cd ${PWD@Q}"; } >/run/terminal' EXIT
set -e -o pipefail
"""
"""Runs before each block. It keeps the working directory and exported variables from one block to the next."""


class JourneyError(Exception):
    """The cluster did not behave as the page says."""


class Reader:
    def __init__(self, lab: Lab, internet: Internet, transcript: TextIO) -> None:
        self.lab, self.internet = lab, internet
        self.machines = {node.name: node for node in lab.nodes}
        self.repeats_next_block = False
        """Whether to run the next commands again and again until their output matches."""
        self._transcript = transcript
        self._token = ""
        """The token that was printed last, which the reader pastes in place of `SWARM-1-...`."""
        self._began_at = time.monotonic()

    def follow(self, steps: Sequence[Step], actions: Mapping[str, Callable[[], str | None]]) -> None:
        """Perform the steps of a page. The action for a sentence may return output for the sample that follows."""
        for step in steps:
            lines = [line for line in step.text.splitlines() if not line.startswith("# On ")]
            self.report(f"line {step.line}: {lines[0][:100]}")
            if isinstance(step, Commands):
                self._run_commands(step)
            elif isinstance(step, File):
                self.type_in(
                    step.machine, f"printf %s {shlex.quote(self._fill_in(step.text))} >{step.name}"
                ).check_returncode()
            elif mismatch := find_mismatch(step.sample, output := actions[step.text]() or ""):
                raise JourneyError(f"{mismatch}\n{output}")

    def check_daemon_log(self, machine: str) -> None:
        """Fail if the daemon has logged an exception, or has missed a program that the page does not install.
        Also fail if it ever ran outside its unit.
        """
        log = self.machines[machine].run("cat /var/log/journal.log && test ! -e /var/lib/swarm/swarm.log")
        if problem := re.search(r"^.*(Traceback|is not installed)", log, re.MULTILINE):
            raise JourneyError(f"the daemon of {machine} logged:\n{log[problem.start() :][:3000]}")

    def report(self, message: str) -> None:
        line = f"{time.monotonic() - self._began_at:4.0f} s  {message}"
        print(f"{self.lab.folder.name:<8} {line}", flush=True)
        print(f"\n=== {line}", file=self._transcript, flush=True)

    def type_in(self, machine: str, commands: str) -> subprocess.CompletedProcess[str]:
        """Run commands in a machine's terminal, up to the first one that fails."""
        command = self.machines[machine].inside(_TERMINAL + commands)
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S)
        print(f"--- {machine}, exit code {done.returncode}\n{done.stdout}", end="", file=self._transcript, flush=True)
        return done

    def _run_commands(self, step: Commands) -> None:
        deadline = time.monotonic() + PATIENCE_S * self.repeats_next_block
        self.repeats_next_block = False
        with ThreadPoolExecutor() as threads:
            while problems := [text for text in threads.map(lambda name: self._try(step, name), step.machines) if text]:
                if time.monotonic() > deadline:
                    raise JourneyError("\n".join(problems))
                time.sleep(2)

    def _try(self, step: Commands, machine: str) -> str | None:
        """Run a block on one machine, and return how the result differs from the page."""
        done = self.type_in(machine, self._fill_in(step.text))
        self._token = (self._token, *_TOKEN.findall(done.stdout))[-1]
        if done.returncode != int(step.must_fail):
            return f"{machine}: exit code {done.returncode}\n{done.stdout}"
        if mismatch := find_mismatch(step.sample, done.stdout):
            return f"{machine}: {mismatch}\n{done.stdout}"
        return None

    def _fill_in(self, text: str) -> str:
        """Replace the placeholders for values that a page cannot know. Nothing else in a block is changed."""
        text = text.replace("YOUR-ACCESS-KEY", self.internet.s3.access_key)
        text = text.replace("YOUR-SECRET-KEY", self.internet.s3.secret_key)
        return _TOKEN_PLACEHOLDER.sub(self._token, text)


def get_public_address(node: Node) -> str:
    return f"{PUBLIC_PREFIX}{node.number}"


@contextmanager
def open_lab(artifacts: Artifacts, title: str, machines: Sequence[str]) -> Iterator[Reader]:
    """Boot fresh machines, which have the Debian package in /root, and remove them afterward.

    The transcript and the machines' logs stay in the directory `TITLE/logs`.
    """
    lab = Lab(artifacts.folder / title, prefix="10.0.0.", checkout=None, outside=f"journey-{title}")
    logs = lab.folder / "logs"
    lab.down()  # in case an earlier run was killed
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    lab.create_network()
    try:
        with (
            Space(lab.outside).entered(),
            run_internet(logs, artifacts) as internet,
            (logs / "transcript").open("w") as file,
        ):
            for number, name in enumerate(machines, 1):
                lab.add_machine(name, artifacts.tree, _build_boot_script(name, number, internet))
            for node in lab.nodes:
                node.wait_for_engine()
                node.run(f"cat >/root/{artifacts.package.name}", stdin=artifacts.package.read_bytes())
            yield Reader(lab, internet, file)
    finally:
        for node in lab.nodes:
            lab.power_off(node)
            for log in ("upper/var/log/journal.log", "upper/var/log/engine.log", "disk/swarm/swarm.log"):
                if (node.folder / log).exists():
                    shutil.copy(node.folder / log, logs / f"{node.name}-{Path(log).name}")
        lab.down()


def _build_boot_script(name: str, number: int, internet: Internet) -> str:
    """Return the script that gives a machine what a provider would: an address, DNS, trusted CAs and an init system."""
    # With its own cgroup, each machine's containers get a fair share of a busy host, instead of one share for all.
    engine = {"registry-mirrors": [f"https://{REGISTRY_HOST}"], "cgroup-parent": f"/journey-{name}"}
    files = {
        "/etc/resolv.conf": f"nameserver {ADDRESS}\n",
        "/etc/ssl/certs/ca-certificates.crt": internet.roots,
        "/etc/docker/daemon.json": json.dumps(engine),
        "/etc/dpkg/dpkg.cfg.d/lab": "force-unsafe-io\n",
        "/usr/bin/systemctl": (HERE / "systemctl.sh").read_text(),
    }
    lines = ["mkdir -p /etc/docker", *(f"printf %s {shlex.quote(text)} >{path}" for path, text in files.items())]
    lines.append("chmod +x /usr/bin/systemctl")
    if name != WORKSTATION:
        lines.append(f"ip addr add {PUBLIC_PREFIX}{number}/24 dev eth0")
    else:
        lines.append(f"ip route add {PUBLIC_PREFIX}0/24 dev eth0")
    # The unit starts after docker.service.
    lines.append("(until docker version >/dev/null 2>&1; do sleep 0.5; done; systemctl boot) &")
    return "\n".join(lines)
