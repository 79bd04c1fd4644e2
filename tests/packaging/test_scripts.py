"""Tests the Debian package's scripts for a node that has not left its cluster, and for Debian's own HAProxy unit."""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import re
import subprocess
from pathlib import Path

import pytest

from swarm.ports.storage.paths import UPGRADE_BACKUP_PATH

SCRIPTS = Path(__file__).parents[2] / "packaging/debian"
HAPROXY_FILES = {"etc/haproxy/haproxy.cfg": "global\n\tdaemon\n", "etc/default/haproxy": "# CONFIG=\n"}


def write_files(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755)


def run_script(root: Path, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    env = {"DPKG_ROOT": str(root), "PATH": f"{root}/bin:{os.environ['PATH']}"}
    return subprocess.run(["sh", SCRIPTS / name, *arguments], env=env, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("has_engine", [True, False])
def test_purge_removes_the_containers_and_secrets_of_this_node_only(tmp_path: Path, has_engine: bool) -> None:
    docker = f'#!/bin/sh\necho "$*" >>{tmp_path}/calls; echo c1; echo c2' if has_engine else "#!/bin/sh\nexit 1"
    node = json.dumps({"cluster_id": "c", "node_id": "n1", "role": "manager"}, indent=2)
    secrets = {"run/swarm/n1/t/password": "", "run/swarm/n2/t/password": ""}
    write_files(tmp_path, {"bin/docker": docker, "bin/dockerd": "", "var/lib/swarm/node.json": node, **secrets})
    done = run_script(tmp_path, "postrm", "purge")
    assert done.returncode == 0 and not (tmp_path / "var/lib/swarm").exists()
    assert os.listdir(tmp_path / "run/swarm") == ["n2"] and "swarm node rm --force n1" in done.stderr
    if has_engine:
        calls = (tmp_path / "calls").read_text().splitlines()
        assert calls == ["ps --all --quiet --filter label=swarm.node.id=n1", "stop c1 c2", "rm c1 c2"]
    else:
        assert "docker rm --force" in done.stderr


@pytest.mark.parametrize(("action", "left"), [("upgrade", ["swarm", "swarm.previous"]), ("remove", []), ("purge", [])])
def test_the_previous_program_stays_only_as_long_as_the_package(tmp_path: Path, action: str, left: list[str]) -> None:
    write_files(tmp_path, {"usr/lib/swarm/.setup/digest": "", "usr/lib/swarm.previous/bin/swarm": ""})
    assert run_script(tmp_path, "postrm", action).returncode == 0
    assert sorted(os.listdir(tmp_path / "usr/lib")) == left


def test_purge_keeps_and_names_the_backup_that_a_downgrade_needs(tmp_path: Path) -> None:
    backup = UPGRADE_BACKUP_PATH.lstrip("/")
    write_files(tmp_path, {backup: "state", "var/lib/swarm/raft": ""})
    done = run_script(tmp_path, "postrm", "purge")
    assert done.returncode == 0 and not (tmp_path / "var/lib/swarm").exists()
    assert (tmp_path / backup).exists() and UPGRADE_BACKUP_PATH in done.stderr


def test_purge_spares_a_node_that_another_installation_runs(tmp_path: Path) -> None:
    node = json.dumps({"node_id": "n1", "role": "manager"}, indent=2)
    docker = f"#!/bin/sh\ntouch {tmp_path}/calls"
    write_files(tmp_path, {"bin/docker": docker, "var/lib/swarm/node.json": node, "var/lib/swarm/lock": ""})
    with (tmp_path / "var/lib/swarm/lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert run_script(tmp_path, "postrm", "purge").returncode == 0
    assert (tmp_path / "var/lib/swarm/node.json").exists() and not (tmp_path / "calls").exists()


@pytest.mark.parametrize(
    ("changes", "starts"),
    [
        ({}, False),
        ({"etc/haproxy/haproxy.cfg": "global\n"}, True),
        ({"etc/default/haproxy": "CONFIG=/etc/haproxy/conf.d\n"}, True),
        ({"etc/systemd/system/haproxy.service.d/override.conf": ""}, True),
        ({"etc/systemd/system/haproxy.service": ""}, True),
        ({"etc/haproxy/conf.d/site.cfg": ""}, True),
        ({"usr/lib/systemd/system/haproxy.service.d/trio-swarm.conf": ""}, False),
        ({"usr/lib/systemd/system/haproxy.service.d/other-package.conf": ""}, True),
        ({"bin/dpkg-query": "#!/bin/sh\nexit 1"}, True),
    ],
)
def test_debians_haproxy_is_skipped_only_if_untouched(tmp_path: Path, changes: dict[str, str], starts: bool) -> None:
    shipped = "\n".join(f" /{name} {hashlib.md5(text.encode()).hexdigest()}" for name, text in HAPROXY_FILES.items())
    write_files(tmp_path, {**HAPROXY_FILES, "bin/dpkg-query": f"#!/bin/sh\necho '{shipped}'", **changes})
    assert run_script(tmp_path, "is-haproxy-configured").returncode == (0 if starts else 1)

    assert not re.search(r"^(Depends|Recommends|Conflicts):.*docker", (SCRIPTS / "control").read_text(), re.MULTILINE)
