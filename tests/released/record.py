"""Records the checked-out commit as a release: `python -m tests.released.record`. Needs root, Docker Engine and restic.

The command adds a row to `tests/testdata/released/releases.txt`, and a directory that is never changed afterward:

    cli.txt        every command and flag
    programs/      the manual's complete programs, except those that an earlier release has recorded
    manager.tgz    the state directory of a manager with objects of every kind
    backup.bin     a backup of the same cluster
    expected.json  what the commands of `SampleNode.describe_cluster` printed about it
    more.json      the same for `QUERIES`
    docker.json    what the Docker API returned about it
    bucket.tgz     a backup target with another cluster, its image and its volume

If the release stores a new kind of object, add it to `COMMANDS` and `QUERIES` first.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import click
from typer.main import get_command

from swarm import __version__
from swarm.cli import app
from swarm.model.features import VERSION
from swarm.testing.daemons import is_process_alive, local_cluster, wait_until
from swarm.testing.doubles.certificate_signer import CertificateSigner, make_test_key
from tests.lab.network import new_space
from tests.needs import explain_unmet
from tests.released.releases import RECORDINGS, RELEASES, ROOT, TABLE, Release
from tests.released.sample_node import BUCKET_PASSWORD, SampleNode, isolate_tunnels, open_node_with_engine

NEEDS = ("own-engine", "restic")
CERTIFICATE_LIFETIME_S = 3650 * 86400
COMMANDS = (
    "secret create password - <<< one",
    "config create app.conf - <<< level=info\n",
    "network create backend",
    "network create --ipv6 --attachable --label team=a front",
    "network create --opt encrypted vault",
    "node update m --label-add zone=a",
    """svc create --name web --replicas 2 --env A=1 --label team=a --secret password --config app.conf
        --constraint node.labels.zone==a --update-parallelism 2 --update-order start-first
        --health-cmd true --health-interval 1s -- sleep 600""",
    "svc create --name agent --mode global --limit-memory 64m -- sleep 600",
    "svc create --name import --mode replicated-job --replicas 2 --restart-condition none -- true",
    """svc create --name db --image postgres:17 --no-resolve-image --network backend --network name=front,alias=sql
        --mount type=volume,source=data,target=/data --publish published=15432,target=5432
        --publish published=15433,target=5433,mode=host --device /dev/null --endpoint-mode vip --cap-add NET_ADMIN
        --sysctl net.core.somaxconn=64 --stop-grace-period 30s --replace-after 5m --log-driver local
        --log-opt max-size=1m --host h:10.0.0.9 --dns 10.0.0.53 --ulimit nofile=100:200 --detach -- postgres""",
    "secret update password - <<< two",
    "svc update web --env-add B=2",
    "token worker --expires 1h --uses 1 -q",
    "cluster update --task-history-limit 3",
    "volume create pgdata --home m --copies 1 --copy-every 10m --on-loss wait",
    "volume create disk1 --driver disks --size 10G --opt tier=ssd --group pg --topology-required zone=a --label team=a",
    "user add dev --stack shop",
    "user add watcher --role viewer",
    "registry login registry.invalid --username bot --password-stdin <<< word",
    """svc create --name nightly --mode replicated-job --schedule '0 3 29 2 *' --time-zone Europe/Berlin
        --schedule-overlap queue --detach -- true""",
    "svc create --name single --at-most-one --after web -- sleep 600",
    "svc create --name scaled --autoscale 1..3 --autoscale-on memory=80% --limit-memory 64m -- sleep 600",
    # No node matches the constraint, and both URLs are on loopback, so a replay starts no proxy and contacts nobody.
    """cluster update --acme-url https://127.0.0.1:1/directory --ingress-constraint node.labels.edge==yes
        --trusted-proxies 192.0.2.0/24""",
    "alert add - --name chat <<< http://127.0.0.1:1/hook",
    "user update dev --quota tasks=50",
    "user token dev --expires 365d",
    "secret create shop_logins - <<< user:word",
)
"""The commands that fill the cluster. The text after `<<<` is the standard input."""
QUERIES = (
    "volume ls", "volume inspect pgdata", "volume inspect disk1", "user ls", "registry ls", "svc inspect nightly",
    "svc inspect single", "svc inspect scaled", "svc inspect shop_site", "stack ls", "stack history shop", "route ls",
    "cert ls", "alert ls",
)  # fmt: skip
STACK_FILE = """
services:
  site:
    image: site:VERSION
    container_name: site
    deploy: {replicas: 0}
    volumes: ["./site.conf:/etc/site.conf:ro", "./pages:/pages:ro", "./uploads:/uploads"]
    x-routes: ["shop.test:8000,auth=shop_logins,allow=192.0.2.0/24,timeout=10m"]
secrets:
  shop_logins: {external: true}
"""


def list_commands_and_flags(
    command: click.Command, path: tuple[str, ...] = (), parent: click.Context | None = None
) -> Iterator[str]:
    """Yield every command and flag, in the form `svc create` and `svc create --name`."""
    context = click.Context(command, parent=parent, **command.context_settings)
    yield " ".join(path) or "."
    for parameter in command.get_params(context):
        if isinstance(parameter, click.Option):
            yield from (f"{' '.join(path) or '.'} {flag}" for flag in (*parameter.opts, *parameter.secondary_opts))
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            yield from list_commands_and_flags(inner, (*path, name), context)


def record_interfaces(recording: Path) -> None:
    lines = sorted(set(list_commands_and_flags(get_command(app))))
    (recording / "cli.txt").write_text("\n".join(lines) + "\n")
    known = {path.read_text() for path in RECORDINGS.glob("*/programs/*.py")}
    (recording / "programs").mkdir()
    for page in sorted((ROOT / "docs").rglob("*.md")):
        for number, text in enumerate(re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL)):
            if "import" in text and re.search("def test_|__main__|class ", text) and text not in known:
                (recording / "programs" / f"{page.stem.replace('-', '_')}_{number}.py").write_text(text)


def deploy_site(node: SampleNode) -> None:
    """Deploy two versions of a stack that has a route, a custom certificate and shipped files."""
    project, key, now = node.directory / "project", make_test_key(1), time.time()
    (project / "pages").mkdir(parents=True)
    chain = CertificateSigner(now).issue_for_key(["shop.test"], key, now, CERTIFICATE_LIFETIME_S)
    for name, text in {"cert": chain, "key": key, "site.conf": "listen 8000\n", "pages/index.html": "hello\n"}.items():
        (project / name).write_text(text)
    node.run("cert set shop.test", "--cert", project / "cert", "--key", project / "key")
    for version in "12":
        (project / "compose.yaml").write_text(STACK_FILE.replace("VERSION", version))
        node.run(
            f"stack deploy shop --resolve-image never --detach -m 'version {version}' -f", project / "compose.yaml"
        )
        wait_until(lambda: node.query("stack history shop")[0]["result"] == "succeeded", "the deploy has succeeded")


def stop_and_archive(node: SampleNode, directory: Path, path: Path) -> None:
    """Stop the daemon, and then archive a directory that it wrote."""
    pid = node.query("status")["pid"]
    node.run("stop")
    wait_until(lambda: not is_process_alive(pid), "the daemon has exited")
    with tarfile.open(path, "w:gz") as archive:
        archive.add(directory, directory.name, filter=lambda it: None if it.name.endswith((".log", "/lock")) else it)


def record_manager(recording: Path) -> None:
    with new_space() as space, isolate_tunnels(space) as inside, local_cluster() as cluster:
        node = SampleNode(cluster.directory, inside)
        node.start("--hostname", "m")
        for command in COMMANDS:
            line, _, stdin = command.partition(" <<< ")
            node.run(line, stdin=stdin)
        deploy_site(node)
        outputs = {
            "more": node.query_each(QUERIES),
            "docker": node.query_docker_api(),
            "expected": node.describe_cluster(),
        }
        for name, output in outputs.items():
            (recording / f"{name}.json").write_text(json.dumps(output, indent=1, sort_keys=True))
        node.run("backup", recording / "backup.bin")
        stop_and_archive(node, node.state, recording / "manager.tgz")


def record_bucket(recording: Path) -> None:
    with open_node_with_engine() as (node, machine):
        image, bucket = node.directory / "image.tar", node.directory / "bucket"
        with tarfile.open(image, "w", dereference=True) as archive:
            archive.add(shutil.which("busybox"), "bin/busybox")
        machine.docker("import", str(image), "box:1")
        node.start("--hostname", "old")
        node.run("image push box:1")
        node.run("svc create --name db --image box:1 --init --mount source=rows,target=/rows -- busybox sleep 6000")
        node.run("exec db -- busybox sh -c 'echo saved >/rows/one'")
        node.run("backup-target add offsite --password -", bucket, stdin=BUCKET_PASSWORD)
        node.run("volume update rows --backup offsite")
        node.run("volume backup rows")
        wait_until(lambda: any(bucket.glob("images/snapshots/*")), "the image is backed up", timeout_s=300)
        node.run("backup-target backup offsite")
        stop_and_archive(node, bucket, recording / "bucket.tgz")


def record_release(recording: Path) -> None:
    """Write all files of a recording into an empty directory."""
    record_interfaces(recording)
    record_manager(recording)
    record_bucket(recording)


def main() -> None:
    if sys.argv[1:]:
        sys.exit(__doc__)
    for reason in filter(None, map(explain_unmet, ("git", *NEEDS))):
        sys.exit(f"cannot record a release: {reason}")
    if subprocess.check_output(["git", "status", "--porcelain", "swarm", "docs"], cwd=ROOT):
        sys.exit("cannot record a release: commit the changes in swarm/ and docs/ first")
    if __version__ in {release.version for release in RELEASES}:
        sys.exit(f"version {__version__} is already recorded: commit the new version number first")
    commit = subprocess.check_output(["git", "rev-parse", "--short=8", "HEAD"], cwd=ROOT, text=True).strip()
    release = Release(commit, __version__, VERSION)
    with tempfile.TemporaryDirectory() as directory:  # so that a failure leaves no partial recording
        record_release(Path(directory))
        subprocess.run(["chmod", "-R", "a+rX", directory], check=True)  # for tests that run without root
        shutil.copytree(directory, release.recording)
    with TABLE.open("a") as table:
        print(release.commit, release.version, release.protocol, file=table)
    print(f"Recorded {release}. Run `pytest tests/released -k {commit}`, and commit {RECORDINGS.relative_to(ROOT)}.")


if __name__ == "__main__":
    main()
