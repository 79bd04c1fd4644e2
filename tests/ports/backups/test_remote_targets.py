"""Tests the real restic with S3 and SFTP servers, in a network namespace that has no route to the outside."""

from __future__ import annotations

import os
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
from tests.lab.network import Space, new_space
from tests.ports.backups.repositories import (
    AT,
    PASSWORD,
    PROGRAMS,
    create_repository,
    find_largest_file,
    ignore_progress,
    probe_io_counters,
    write_program,
)
from tests.ports.backups.s3 import S3_PORT, S3Server, run_s3_server
from tests.ports.backups.s3_proxy import PROXY_PORT, S3Proxy, run_s3_proxy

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


@pytest.fixture
def proxy(space: Space, tmp_path: Path) -> Iterator[S3Proxy]:
    with run_s3_proxy(tmp_path, space.inside, S3_PORT) as running:
        yield running


def upload_target(space: Space, s3: S3Server, root: Path) -> RepositoryAccess:
    """Copy a directory target to S3, and return the access to the copy through the proxy."""
    login = ("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{s3.access_key}:{s3.secret_key}")
    curl = (*space.inside, "curl", "-sS", "--noproxy", "*", *login, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
    bucket = s3.build_url("bucket").removeprefix("s3:")
    subprocess.run([*curl, "-X", "PUT", bucket], check=True, capture_output=True)  # it may exist
    for file in filter(Path.is_file, root.rglob("*")):
        subprocess.run([*curl, "--fail", "-T", file, f"{bucket}/{file.relative_to(root.parent.parent)}"], check=True)
    url = f"s3:http://127.0.0.1:{PROXY_PORT}/bucket/{root.parent.name}/{root.name}"
    return RepositoryAccess(TargetConnection(url, s3.environment), "cluster", PASSWORD)


@pytest.mark.needs("seaweedfs", "curl")
async def test_storage_that_keeps_locks_fails_only_maintenance(
    program: str, space: Space, s3: S3Server, proxy: S3Proxy, tmp_path: Path
) -> None:
    create_repository(tmp_path / "target")
    restic, access = SystemRestic(tmp_path / "cache", program), upload_target(space, s3, tmp_path / "target")
    proxy.refuse(DELETE=403)

    assert "must allow deleting" in await expect_error(restic.check(access, 0), ResticErrorKind.LOCK_KEPT)
    await check_round_trip(restic, access, tmp_path)

    proxy.refuse(PUT=403)
    assert "Access Denied" in await expect_error(restic.test_writing(access))
    proxy.refuse()
    await restic.check(access, 0)


@pytest.mark.needs("seaweedfs", "curl")
async def test_lost_and_corrupted_packs_on_s3_are_repaired(
    program: str, space: Space, s3: S3Server, proxy: S3Proxy, tmp_path: Path
) -> None:
    restic, root, source = SystemRestic(tmp_path / "cache", program), tmp_path / "target", tmp_path / "db"
    local, packs = create_repository(root), []
    source.mkdir()
    for size_bytes in (50_000, 100_000):
        (source / str(size_bytes)).write_bytes(os.urandom(size_bytes))
        await restic.back_up(local, {"db": source}, AT, {}, ignore_progress)
        packs.append(find_largest_file(root))
    packs[0].unlink()
    content = packs[1].read_bytes()
    packs[1].unlink()
    packs[1].write_bytes(bytes(100) + content[100:])
    access = upload_target(space, s3, root)
    await expect_error(restic.check(access, 100), ResticErrorKind.DAMAGED)

    await restic.repair(access)
    assert len(await restic.list_damaged_snapshots(access)) == 2
    await restic.back_up(access, {"db": source}, AT, {}, ignore_progress, reread=True)

    await restic.check(access, 100)


@pytest.mark.needs("seaweedfs")
async def test_bucket_lookup_puts_bucket_in_host_name(
    program: str, s3: S3Server, proxy: S3Proxy, tmp_path: Path
) -> None:
    variables = {**s3.environment, "S3_BUCKET_LOOKUP": "dns", "HTTP_PROXY": f"http://127.0.0.1:{PROXY_PORT}"}
    connection = TargetConnection("s3:http://storage.test/shop", {**variables, "AWS_DEFAULT_REGION": "us-east-1"})
    proxy.refuse(GET=403, HEAD=403)
    await expect_error(
        SystemRestic(tmp_path / "cache", program).list_snapshots(RepositoryAccess(connection, "cluster", PASSWORD))
    )
    assert proxy.list_hosts() == {"shop.storage.test"}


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


@pytest.mark.needs("seaweedfs", "curl")
async def test_repair_in_s3_keeps_the_backup_whose_pack_has_lost_only_its_header(
    program: str, space: Space, s3: S3Server, proxy: S3Proxy, tmp_path: Path
) -> None:
    restic, content = SystemRestic(tmp_path / "cache", program), os.urandom(100_000)
    summary = await restic.back_up_bytes(create_repository(tmp_path / "target"), "rows", content, AT, {})
    pack = find_largest_file(tmp_path / "target")
    pack.chmod(0o600)
    os.truncate(pack, pack.stat().st_size - 10)
    access = upload_target(space, s3, tmp_path / "target")

    await restic.repair(access)

    assert await restic.read_file(access, summary.snapshot, "rows") == content
    await restic.check(access, 100)
