"""Tests `swarm port-forward` with a real daemon and a process task."""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest

from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration

SERVER = """
import os, socket, sys
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    with listener.accept()[0] as connection:
        connection.sendall(b"%d %d" % (os.getpid(), len(connection.makefile("rb").read())))
"""


def test_forward_supports_half_close_and_follows_a_replaced_task() -> None:
    with socket.create_server(("127.0.0.1", 0)) as placeholder:
        port = placeholder.getsockname()[1]
    with local_cluster() as cluster:
        cluster.start("m", "manager")
        cluster.run("svc", "create", "--name", "db", "--", sys.executable, "-c", SERVER, str(port), node="m")
        command = cluster.build_command("port-forward", "db", f":{port}", "--socket", cluster.socket("m"))
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as forward:
            try:
                host, local_port = forward.stdout.readline().split()[1].split(":")
                assert host == "127.0.0.1"

                def upload() -> list[bytes]:
                    for _ in range(2000):  # the task is running before it listens
                        try:
                            with socket.create_connection((host, int(local_port)), timeout=60) as connection:
                                connection.sendall(bytes(1_000_000))
                                connection.shutdown(socket.SHUT_WR)
                                with connection.makefile("rb") as reply:
                                    return reply.read().split()
                        except OSError:
                            assert forward.poll() is None
                    raise AssertionError("the task never accepted a connection")

                first = upload()
                cluster.run("svc", "update", "db", "--force", node="m")
                second = upload()
                assert first[1] == second[1] == b"1000000" and first[0] != second[0]
            finally:
                forward.terminate()
        assert forward.returncode == 0
