"""Runs the checkout's `swarm` on the host as a user's laptop, which reaches a virtual server only through SSH."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from threading import Thread

from tests.lab.machines import ROOT, Lab
from tests.lab.network import Space
from tests.lab.qemu.machine import Server

COMMAND_TIMEOUT_S = 3600
"""Seconds after which a command counts as hung. Each runs many `swarm` commands on the emulated server."""
OUTPUT_TIMEOUT_S = 10


class Client:
    """A client with its own home directory, whose `ssh` has the server's key."""

    def __init__(self, server: Server, lab: Lab, log: Callable[[str], None]) -> None:
        self.destination = f"root@{server.address}"
        self._home = lab.folder / "client"
        self._space = Space(lab.outside)
        self._log = log
        # `ssh` finds its configuration through /etc/passwd, and ignores HOME.
        ssh = self._home / "bin/ssh"
        ssh.parent.mkdir(parents=True)
        ssh.write_text(f'#!/bin/sh\nexec /usr/bin/ssh {shlex.join(server.ssh_options)} "$@"\n')
        ssh.chmod(0o755)

    def run(self, *arguments: str, meanwhile: Callable[[subprocess.Popen[str]], None] = lambda process: None) -> None:
        """Run a command, and log its output as it appears. Raise `RuntimeError` if it fails."""
        self._log(f"laptop$ swarm {' '.join(arguments)}")
        path = f"{self._home}/bin:{os.environ['PATH']}"
        with subprocess.Popen(
            [*self._space.inside, str(Path(sys.executable).with_name("swarm")), *arguments],
            env={"PATH": path, "HOME": str(self._home), "PYTHONPATH": str(ROOT), "LANG": "C.UTF-8"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            reader = Thread(target=self._log_lines, args=[process.stdout], daemon=True)
            reader.start()
            try:
                meanwhile(process)
                process.wait(COMMAND_TIMEOUT_S)
            finally:
                process.kill()
                reader.join(OUTPUT_TIMEOUT_S)
        if process.returncode:
            raise RuntimeError(f"swarm {' '.join(arguments)}: exit code {process.returncode}")

    def _log_lines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self._log(f"  {line.rstrip()}")
