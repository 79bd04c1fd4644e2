"""Tests Ctrl-C while the command is still loading."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from swarm.commands.common.context import ExitCode

INTERRUPT_AT_IMPORT = """
import signal, sys
module = sys.argv.pop(1)
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.addaudithook(lambda event, values: event == "import" and values[0] == module and signal.raise_signal(signal.SIGINT))
from swarm.__main__ import main
main()
"""


@pytest.mark.parametrize("module", ["swarm.commands.local.hide_secrets", "swarm.cli", "typer", "swarm.wire.client"])
def test_ctrl_c_during_an_import_prints_no_traceback(module: str) -> None:
    command = [sys.executable, "-c", INTERRUPT_AT_IMPORT, module, "svc", "ls", "--socket", "/nonexistent/swarm.sock"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, "Traceback" in done.stderr) == (ExitCode.INTERRUPTED, False), done.stderr


@pytest.mark.parametrize(("program", "is_silent"), [("/usr/bin/swarm", True), ("other.py", False)])
def test_ctrl_c_while_the_package_loads_is_silent_only_in_the_command(program: str, is_silent: bool) -> None:
    script = f"import sys; sys.argv[0] = {program!r}{INTERRUPT_AT_IMPORT}"
    done = subprocess.run([sys.executable, "-c", script, "swarm.moved"], capture_output=True, text=True, check=False)
    assert (done.returncode, not done.stderr) == (-signal.SIGINT, is_silent)
