"""Tests the real restic with S3 and SFTP servers, in a network namespace that has no route to the outside."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import time
from collections.abc import Awaitable, Iterator
from pathlib import Path

import pytest
from attrs import evolve

from swarm.model.backups.targets import RepositoryAccess, TargetConnection
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.backups.restic_process import StallLimits
from swarm.ports.backups.system_restic import SystemRestic
from tests.ports.backups.repositories import (
    AT,
    PASSWORD,
    PROGRAMS,
    create_repository,
    ignore_progress,
    probe_io_counters,
    write_program,
)
from tests.ports.backups.s3 import S3Server, run_s3_server
from tests.ports.spaces import Space, new_space

pytestmark = pytest.mark.needs("netns")

SSH_PORT = 2222
NOBODY_ID = 65534


@pytest.fixture(scope="module")
def space() -> Iterator[Space]:
    with new_space() as created:
        yield created


@pytest.fixture(params=PROGRAMS)
def program(request: pytest.FixtureRequest, space: Space, tmp_path: Path) -> str:
    """Return a program that runs restic in the namespace."""
    return write_program(tmp_path / "wrapper", f'exec {shlex.join(space.inside)} {request.param} "$@"')


async def expect_error(call: Awaitable[object], kind: ResticErrorKind = ResticErrorKind.OTHER) -> str:
    with pytest.raises(ResticError) as failure:
        await call
    assert failure.value.kind is kind, failure.value
    return str(failure.value)


async def check_round_trip(restic: SystemRestic, access: RepositoryAccess, root: Path) -> None:
    (root / "db").mkdir()
    (root / "db" / "rows").write_bytes(b"1,2,3")
    summary = await restic.back_up(access, {"db": root / "db"}, AT, {}, ignore_progress)
    await restic.restore(access, summary.snapshot, root / "restored", ignore_progress)
    assert (root / "restored" / "db" / "rows").read_bytes() == b"1,2,3"


@pytest.fixture(scope="module")
def s3(space: Space, tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with run_s3_server(tmp_path_factory.mktemp("s3"), space.inside) as server:
        yield server


@pytest.mark.needs("seaweedfs", probe=probe_io_counters)
async def test_s3_server_that_is_down_frozen_or_refuses_gives_its_reason(
    program: str, s3: S3Server, tmp_path: Path
) -> None:
    restic = SystemRestic(tmp_path / "cache", program)

    def open_bucket(**changes: object) -> RepositoryAccess:
        return RepositoryAccess(evolve(s3.build_connection("missing"), **changes), "cluster", PASSWORD)

    await expect_error(restic.list_snapshots(open_bucket()), ResticErrorKind.NO_REPOSITORY)
    wrong_key = open_bucket(environment={**s3.environment, "AWS_SECRET_ACCESS_KEY": "not-the-secret"})
    assert (await expect_error(restic.ensure_repository(wrong_key))).startswith("The request signature we calculated")
    closed_port = open_bucket(url="s3:http://127.0.0.1:1/bucket")
    assert (await expect_error(restic.ensure_repository(closed_port))).endswith("connection refused")
    with s3.frozen():
        impatient = SystemRestic(tmp_path / "cache", program, StallLimits(request_s=0.5, poll_interval_s=0.1))
        assert "has not responded" in await expect_error(impatient.list_snapshots(open_bucket()))


@pytest.mark.needs("seaweedfs")
async def test_first_backup_to_s3_creates_repository(program: str, s3: S3Server, tmp_path: Path) -> None:
    access = RepositoryAccess(s3.build_connection("bucket"), f"volumes/{tmp_path.name}", PASSWORD)
    await check_round_trip(SystemRestic(tmp_path / "cache", program), access, tmp_path)


def generate_ssh_key(path: Path) -> str:
    """Write a private key, and return the public key."""
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], check=True)
    return path.with_suffix(".pub").read_text()


@pytest.fixture
def sftp(space: Space, tmp_path: Path) -> Iterator[TargetConnection]:
    """Run sshd, and return the connection to `tmp_path/target`."""
    host_key, _ = (generate_ssh_key(tmp_path / name) for name in ("host", "user"))
    settings = {
        "ListenAddress": f"127.0.0.1:{SSH_PORT}",
        "HostKey": tmp_path / "host",
        "AuthorizedKeysFile": tmp_path / "user.pub",
        "StrictModes": "no",
        "PidFile": "none",
        "Subsystem": "sftp internal-sftp",
    }
    (tmp_path / "sshd_config").write_text("".join(f"{name} {value}\n" for name, value in settings.items()))
    # As root, sshd would need an account and a directory for its privilege separation.
    as_nobody = ("unshare", f"--map-user={NOBODY_ID}", f"--map-group={NOBODY_ID}", "setpriv", "--pdeathsig", "KILL")
    log = tmp_path / "sshd.log"
    command = [*space.inside, *as_nobody, str(shutil.which("sshd")), "-D", "-e", "-f", tmp_path / "sshd_config"]
    with log.open("w") as output, subprocess.Popen(command, stderr=output) as server:
        try:
            while "Server listening" not in log.read_text():
                assert server.poll() is None, log.read_text()
                time.sleep(0.01)
            yield TargetConnection(
                f"sftp://nobody@127.0.0.1:{SSH_PORT}/{tmp_path}/target",
                ssh_key=(tmp_path / "user").read_text().strip(),
                known_hosts=f"[127.0.0.1]:{SSH_PORT} {host_key}",
            )
        finally:
            server.kill()


@pytest.mark.needs("ssh", "sshd", "setpriv", "user-namespace")
async def test_sftp_target_works_only_with_both_keys(program: str, sftp: TargetConnection, tmp_path: Path) -> None:
    restic = SystemRestic(tmp_path / "cache", program)
    access = evolve(create_repository(tmp_path / "target"), connection=sftp)
    await check_round_trip(restic, access, tmp_path)
    await expect_error(restic.list_snapshots(evolve(access, path="images")), ResticErrorKind.NO_REPOSITORY)

    other_key = generate_ssh_key(tmp_path / "other")
    for changes, reason in (
        ({"known_hosts": f"[127.0.0.1]:{SSH_PORT} {other_key}"}, "Host key verification failed"),
        ({"known_hosts": f"elsewhere {other_key}"}, "Host key verification failed"),
        ({"ssh_key": (tmp_path / "other").read_text()}, "Permission denied"),
        ({"url": "sftp:nobody@127.0.0.1:backups"}, "port 22: Connection refused"),
    ):
        assert reason in await expect_error(
            restic.ensure_repository(evolve(access, connection=evolve(sftp, **changes)))
        )
