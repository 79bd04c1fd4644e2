"""The fixtures of the tests that reach their servers through real sshd."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from tests.lab.servers import SshLab, open_servers
from tests.lab.ssh.terminal import OpenTerminal, Terminal


@pytest.fixture
def lab(request: pytest.FixtureRequest) -> Iterator[SshLab]:
    """Return a lab without servers. It is named after the test, so that each test keeps its logs."""
    with open_servers("-".join(["ssh", *re.findall(r"[a-z0-9]+", request.node.name)[1:]])) as opened:
        yield opened


@pytest.fixture
def open_terminal(lab: SshLab) -> Iterator[OpenTerminal]:
    """Return a function that starts a program of the client on a terminal. The program ends with the test."""
    with ExitStack() as stack:
        yield lambda *command: stack.enter_context(closing(Terminal(lab, *command)))
