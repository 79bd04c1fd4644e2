"""Tests the shell functions that restart a node, with the delays of an overloaded server."""

from __future__ import annotations

import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from swarm.commands.servers.program_steps import _SWITCHING_PRELUDE
from swarm.ports.system.dns_handover import HANDOVER_SOCKET

STAND_INS = """
home=$PWD state=$PWD unit=$PWD/unit now=0
date() { echo $now; }
sleep() { :; }
systemctl() { :; }
"""


@pytest.fixture
def server():
    with tempfile.TemporaryDirectory() as name:  # `tmp_path` is too long for a socket
        directory = Path(name)
        (directory / "agent").mkdir()
        (directory / "bin").mkdir()
        (directory / "bin/python3").symlink_to(sys.executable)
        (directory / "node.json").touch()
        yield directory


def start_script(server, script):
    return subprocess.Popen(["sh", "-c", _SWITCHING_PRELUDE + STAND_INS + script], cwd=server)


@pytest.mark.parametrize(("answers_at_s", "code"), [(150, 0), (1000, 1)])
def test_slow_start_leaves_the_daemon_time_to_answer(server, answers_at_s, code):
    script = f"""
timeout() {{
    if [ $2 = systemctl ]; then now=100; else now=$((now + 30)); [ $now -ge {answers_at_s} ]; fi
}}
start_node
"""
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.bind(str(server / "swarm.sock"))
        assert start_script(server, script).wait(60) == code


def test_stop_waits_until_the_interim_resolver_has_loaded_its_files(server):
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as resolver:
        resolver.bind(str(server / HANDOVER_SOCKET))
        resolver.listen()
        resolver.settimeout(20)
        with start_script(server, "stop_node") as script, resolver.accept()[0] as connection:
            assert connection.recv(1) == b"", "a request would take the resolver's sockets"
            with pytest.raises(subprocess.TimeoutExpired):
                script.wait(0.2)
    assert script.returncode == 0
    assert start_script(server, "stop_node").wait(60) == 0, "a node need not have a resolver"
