"""Runs SeaweedFS as an S3 server, in a network namespace that has no route to the outside."""

from __future__ import annotations

import json
import os
import secrets
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from attrs import field, frozen

from swarm.model.backups.targets import TargetConnection

S3_PORT = 8333
START_TIMEOUT_S = 60.0
_WITH_PRIVATE_TMP = 'exec 3<"$(command -v "$0")" && mount --bind . /tmp && cd /tmp && exec /proc/self/fd/3 "$@"'
"""Runs a program with the working directory as its /tmp. SeaweedFS has sockets with fixed names there, so two servers
would connect to each other's parts. The program is opened first, because it may be in /tmp itself.
"""


@frozen
class S3Server:
    """A running server. `restic init` creates a bucket that does not exist. Writes block during the first 15 s."""

    address: str
    access_key: str = field(repr=False)
    secret_key: str = field(repr=False)
    process: subprocess.Popen[bytes]

    @property
    def environment(self) -> dict[str, str]:
        return {"AWS_ACCESS_KEY_ID": self.access_key, "AWS_SECRET_ACCESS_KEY": self.secret_key}

    def build_url(self, bucket: str) -> str:
        """Return the location of a bucket, in restic's notation."""
        return f"s3:http://{self.address}:{S3_PORT}/{bucket}"

    def build_connection(self, bucket: str) -> TargetConnection:
        """Return the location of a bucket, with valid credentials."""
        return TargetConnection(self.build_url(bucket), self.environment)

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Stop the server for the duration of the block. Connections are accepted but get no response."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


@contextmanager
def run_s3_server(directory: Path, inside: Sequence[str], address: str = "127.0.0.1") -> Iterator[S3Server]:
    """Run a server that keeps its data in `directory`. It needs `seaweedfs` (see `tests/needs.py`).

    `inside` is the command prefix that enters the network namespace, such as `Space.inside`. Only S3 listens on `address`;
    the server's other parts use the namespace's loopback interface. The server is killed if the calling thread ends.
    """
    directory.mkdir(parents=True, exist_ok=True)
    access_key, secret_key = secrets.token_hex(10).upper(), secrets.token_urlsafe(30)
    credentials = [{"accessKey": access_key, "secretKey": secret_key}]
    identity = {"name": "backups", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    command = [
        *("setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "sh", "-c", _WITH_PRIVATE_TMP, "weed"),
        *("server", "-dir=/tmp", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"),
        *("-master.peers=none", "-master.telemetry=false", "-master.volumeSizeLimitMB=1024"),
        *("-volume.max=200", "-volume.minFreeSpace=0", "-filer.localSocket=filer.sock"),
        *("-s3", f"-s3.ip.bind={address}", f"-s3.port={S3_PORT}", "-s3.port.iceberg=0", "-s3.config=s3.json"),
        "-s3.localSocket=s3.sock",
    ]  # fmt: skip
    # One storage volume for each bucket is enough; the default is seven.
    environment = {"PATH": os.environ["PATH"], "WEED_MASTER_VOLUME_GROWTH_COPY_1": "1"}
    log = directory / "weed.log"
    with log.open("wb") as output:
        process = subprocess.Popen([*inside, *command], cwd=directory, env=environment, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + START_TIMEOUT_S
        while "Start Seaweed S3 API Server" not in (text := log.read_text(errors="replace")):
            assert process.poll() is None and time.monotonic() < deadline, f"SeaweedFS did not start:\n{text[-3000:]}"
            time.sleep(0.05)
        yield S3Server(address, access_key, secret_key, process)
    finally:
        process.kill()
        process.wait()
