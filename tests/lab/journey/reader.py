"""Plays the reader of a page: types its commands into a terminal on the workstation, and compares the output.

The workstation reaches three servers (`tests/lab/servers.py`) through real sshd, and not on port 4242. They run real
Docker Engines, HAProxy, restic and PostgreSQL. The Internet's services, the official images and systemd are stand-ins.
The machines share the host's kernel, so powering one off does not lose its unflushed writes.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import TextIO

import pytest

from tests.lab.balancer import PUBLIC_ADDRESS, run_haproxy
from tests.lab.host import ROOT
from tests.lab.images import Image, build_busybox, build_postgres, build_python
from tests.lab.internet import NEEDS, Internet, run_internet
from tests.lab.journey.page import Commands, File, Step, find_mismatch, merge_yaml, parse_blocks, read_page
from tests.lab.journey.terminal import converse, wrap_in_terminal
from tests.lab.machines import Node
from tests.lab.servers import SshLab, get_public_address, open_servers
from tests.lab.trees import Tree

needs_reader = pytest.mark.needs(*NEEDS, "git", "micromamba", "ssh-keygen")

HOST = "shop.example.com"
SERVERS = ("m1", "m2", "m3")
WORKSTATION = "workstation"
WORKSTATION_NUMBER = 100
TIMEOUT_S = 1200.0
"""The limit for one block. It only ends a hang: on a busy host, a block can take many times as long as usual."""
PATIENCE_S = 180.0
"""How long the reader waits for something that the page says will happen shortly."""
_TOKEN = re.compile(r"SWARM-1-[\w-]{20,}")
_TOKEN_PLACEHOLDER = re.compile(r"SWARM-1-(ACCESS-)?\.\.\.")
_AS_USER = ("runuser", "--user", "alice", "--", "bash", "--login", "-c")
_TERMINAL = """exec 2>&1
cd ~/swarm 2>/dev/null || cd; [ ! -e ~/.terminal ] || . ~/.terminal
trap '{ export -p; echo "cd ${PWD@Q}"; } >~/.terminal' EXIT
set -e -o pipefail
"""
"""Runs before each block. It keeps the working directory and exported variables from one block to the next."""


class JourneyError(AssertionError):
    """The cluster did not behave as the page says."""


class Reader:
    def __init__(self, lab: SshLab, internet: Internet, transcript: TextIO) -> None:
        self.lab, self.internet = lab, internet
        self.placeholders = {"YOUR-ACCESS-KEY": internet.s3.access_key, "YOUR-SECRET-KEY": internet.s3.secret_key}
        self.records: dict[str, list[str]] = {}
        """The current addresses of each DNS name."""
        self.last_output = ""
        """The output of the last block of commands."""
        self._reset_next_block()
        self._transcript = transcript
        self._balancer = ExitStack()
        self._token = ""
        """The token that was printed last, which the reader pastes in place of `SWARM-1-...`."""
        self._began_at = time.monotonic()

    @property
    def machines(self) -> dict[str, Node]:
        return self.lab.machines

    def follow(self, steps: Sequence[Step], story: object = None) -> None:
        """Perform the steps of a page. The story's method for an anchor may return output for the sample that follows."""
        for step in steps:
            self.report(f"line {step.line}: {step.text.splitlines()[0][:100]}")
            if isinstance(step, Commands):
                self._run_commands(step)
            elif isinstance(step, File):
                self.write_file(step)
            elif mismatch := find_mismatch(step.sample, output := getattr(story, step.text)() or ""):
                raise JourneyError(f"{mismatch}\n{output}")

    def write_file(self, file: File) -> None:
        text = self._fill_in(file.text)
        if file.is_addition:
            (old := self.type_in(f"cat {file.name}")).check_returncode()
            text = merge_yaml(old.stdout, text)
        self.type_in(f"mkdir -p $(dirname {file.name}); printf %s {shlex.quote(text)} >{file.name}").check_returncode()

    def check_daemon_logs(self) -> None:
        """Fail if a daemon has logged an exception, or has missed a program that `swarm setup` did not install.
        Also fail if one ever ran outside its unit.
        """
        for name in SERVERS:
            log = self.machines[name].run("cat /var/log/units/swarm.log && test ! -e /var/lib/swarm/swarm.log")
            if problem := re.search(r"^.*(Traceback|is not installed)", log, re.MULTILINE):
                raise JourneyError(f"the daemon of {name} logged:\n{log[problem.start() :][:3000]}")

    def check_no_daemon_raised(self) -> None:
        """Fail if a daemon has logged an exception on any machine, including those that are now off."""
        logs = list(self.lab.folder.glob("nodes/*/upper/var/log/units/swarm.log"))
        assert logs
        for path in logs:
            if (start := (log := path.read_text(errors="replace")).find("Traceback")) >= 0:
                raise JourneyError(f"{path}:\n{log[start:][:3000]}")

    def report(self, message: str) -> None:
        line = f"{time.monotonic() - self._began_at:4.0f} s  {message}"
        print(line, flush=True)
        print(f"\n=== {line}", file=self._transcript, flush=True)

    def set_records(self, servers: Sequence[str] = SERVERS, host: str = HOST) -> None:
        """Point a DNS name at these servers."""
        self.records[host] = [get_public_address(self.machines[name]) for name in servers]
        self.internet.set_records(host, self.records[host])

    def set_balancer(self, servers: Sequence[str] = SERVERS, *, proxy_protocol: bool = False) -> None:
        """Give the load balancer these servers, and point the shop's DNS name at it."""
        self.remove_balancer()
        addresses, logs = [self.machines[name].address for name in servers], self.lab.hardware.logs
        self._balancer.enter_context(run_haproxy(self.lab.network, addresses, logs, proxy_protocol=proxy_protocol))
        self.records[HOST] = [PUBLIC_ADDRESS]
        self.internet.set_records(HOST, self.records[HOST])

    def remove_balancer(self) -> None:
        self._balancer.close()

    def add_server(self, name: str, tree: Tree = Tree.PREPARED) -> Node:
        """Boot another server, to which the workstation can log in."""
        node = self.lab.add(name, tree, files=self.internet.files)
        host_key = (self.lab.home / ".ssh/known_hosts").read_text().splitlines()[-1]
        self.type_in(f"echo {shlex.quote(host_key)} >>~alice/.ssh/known_hosts").check_returncode()
        return node

    def type_in(self, commands: str, machine: str = WORKSTATION) -> subprocess.CompletedProcess[str]:
        """Run commands in a machine's shell, up to the first one that fails."""
        command = self._build_command(machine, _TERMINAL + commands)
        return self._record(
            subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S)
        )

    def wait_for_output(self, commands: str, expected: str) -> None:
        """Run commands again and again, until they succeed and print a text."""
        deadline = time.monotonic() + PATIENCE_S
        while (done := self.type_in(commands)).returncode or expected not in done.stdout:
            if time.monotonic() > deadline:
                raise JourneyError(f"`{commands}` does not print {expected}:\n{done.stdout}")
            time.sleep(2)

    def _build_command(self, machine: str, script: str) -> list[str]:
        return self.machines[machine].inside(*(_AS_USER if machine == WORKSTATION else ("bash", "-c")), script)

    def _record(self, done: subprocess.CompletedProcess[str]) -> subprocess.CompletedProcess[str]:
        print(f"--- exit code {done.returncode}\n{done.stdout}", end="", file=self._transcript, flush=True)
        return done

    def _run_commands(self, step: Commands) -> None:
        deadline = time.monotonic() + PATIENCE_S * self.repeats_next_block
        try:
            for machine in step.servers or [WORKSTATION]:
                while problem := self._try(step, machine):
                    if time.monotonic() > deadline:
                        raise JourneyError(problem)
                    time.sleep(2)
        finally:
            self._reset_next_block()

    def _reset_next_block(self) -> None:
        self.repeats_next_block = False
        """Whether to run the next commands again and again until their output matches."""
        self.interrupts_next_block = False
        """Whether to press Ctrl-C once the output of the next commands matches."""
        self.answers: list[str] = []
        """The lines to type at the prompts of the next commands."""
        self.next_exit_code = 0

    def _try(self, step: Commands, machine: str) -> str | None:
        """Run a block, and return how the result differs from the page."""

        def should_interrupt(output: str) -> bool:
            return self.interrupts_next_block and not find_mismatch(step.sample, output)

        commands = self._fill_in(step.text)
        if self.answers or self.interrupts_next_block:
            command = self._build_command(machine, wrap_in_terminal(_TERMINAL + commands))
            timeout_s = PATIENCE_S if self.interrupts_next_block else TIMEOUT_S
            done = self._record(converse(command, [*map(self._fill_in, self.answers)], should_interrupt, timeout_s))
        else:
            done = self.type_in(commands, machine)
        self.last_output = done.stdout
        self._token = (self._token, *_TOKEN.findall(done.stdout))[-1]
        if done.returncode != (self.next_exit_code or int(step.must_fail)):
            return f"exit code {done.returncode}\n{done.stdout}"
        if mismatch := find_mismatch(step.sample, done.stdout):
            return f"{mismatch}\n{done.stdout}"
        return None

    def _fill_in(self, text: str) -> str:
        """Replace the placeholders for values that a page cannot know. Nothing else in a block is changed."""
        for placeholder, value in self.placeholders.items():
            text = text.replace(placeholder, value)
        return _TOKEN_PLACEHOLDER.sub(self._token, text)


@contextmanager
def open_reader(title: str, tree: Tree = Tree.PREPARED, images: Sequence[Image] = ()) -> Iterator[Reader]:
    """Boot servers and a workstation, whose terminal is in a copy of this checkout. Remove them afterward.

    `images` replace the registry's usual ones. The transcript stays with the lab's logs.
    """
    with (
        open_servers(f"journey-{title}") as lab,
        run_internet(lab, images or build_images()) as internet,
        (lab.hardware.logs / "transcript").open("w") as transcript,
    ):
        for server in SERVERS:
            lab.add(server, tree, files=internet.files)
        own_tree = Tree.SID_WORKSTATION if tree is Tree.SID else Tree.WORKSTATION
        _copy_checkout(lab.add_workstation(WORKSTATION, own_tree, files=internet.files, number=WORKSTATION_NUMBER))
        reader = Reader(lab, internet, transcript)
        try:
            yield reader
        finally:
            reader.remove_balancer()


def read_shop_files() -> dict[str, File]:
    """Return the files that the tutorial writes, by name."""
    return {step.name: step for step in parse_blocks(read_page("tutorial")) if isinstance(step, File)}


def build_images() -> list[Image]:
    """Return the images that the pages pull."""
    requirements = read_shop_files()["requirements.txt"].text.splitlines()[1:]
    return [build_python(*requirements), build_postgres(), build_busybox("busybox:latest")]


def _copy_checkout(workstation: Node) -> None:
    """Copy the files that a clone would have. With ~/.local/bin present, the shell adds it to the PATH."""
    pack = 'git -c safe.directory="$PWD" ls-files -z -co --exclude-standard | tar -c --ignore-failed-read --null -T -'
    archive = subprocess.run(["bash", "-o", "pipefail", "-c", pack], cwd=ROOT, capture_output=True, check=True).stdout
    workstation.run(*_AS_USER, "mkdir -p ~/swarm ~/.local/bin && tar -x -C ~/swarm", stdin=archive)
