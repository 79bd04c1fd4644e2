"""Tests when the Debian package's `postinst` starts the node, and when it fails, with a stand-in for `systemctl`."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.packaging.test_scripts import SCRIPTS, write_files

pytestmark = pytest.mark.needs("user-namespace")

NODE, OWN_UNIT, INSTALLING = (
    "/var/lib/swarm/node.json",
    "/etc/systemd/system/swarm.service",
    "/run/trio-swarm.installing",
)
SYSTEMCTL = """#!/bin/sh
case "$*" in
restart*) echo "$AFTER" >/run/state; echo restarted ;;
is-active*) cat /run/state; grep -qx active /run/state ;;
*is-active*) grep -qx active /run/state ;;
esac
"""
CONFIGURE = """
for directory in /run /var/lib /etc; do mount -t tmpfs none $directory; done
mkdir -p /run/systemd/system /var/lib/swarm /etc/systemd/system
echo "$BEFORE" >/run/state
for file; do touch "$file"; done
sh "$0" configure 0.1.0
"""


@pytest.mark.parametrize(
    ("files", "before", "after", "outcome"),
    [
        pytest.param([INSTALLING], "inactive", "", (False, 0), id="no node"),
        pytest.param([INSTALLING, OWN_UNIT], "inactive", "inactive", (False, 0), id="own unit without a node"),
        pytest.param([INSTALLING, NODE], "inactive", "active", (True, 0), id="reinstall"),
        pytest.param([INSTALLING, NODE], "inactive", "inactive", (True, 0), id="daemon exits without an error"),
        pytest.param([NODE], "inactive", "", (False, 0), id="upgrade of a stopped node"),
        pytest.param([NODE], "active", "active", (True, 0), id="upgrade"),
        pytest.param([OWN_UNIT], "active", "active", (True, 0), id="upgrade with another state directory"),
        pytest.param([OWN_UNIT], "failed", "active", (True, 0), id="repair with another state directory"),
        pytest.param([NODE], "active", "activating", (True, 1), id="new daemon crashes"),
        pytest.param([NODE], "failed", "failed", (True, 1), id="daemon still fails"),
    ],
)
def test_node_is_started_if_it_should_run(
    tmp_path: Path, files: list[str], before: str, after: str, outcome: tuple[bool, int]
) -> None:
    write_files(tmp_path, {"systemctl": SYSTEMCTL, "sleep": "", "journalctl": ""})
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "BEFORE": before, "AFTER": after}
    command = ["unshare", "--map-root-user", "--mount", "sh", "-ec", CONFIGURE, str(SCRIPTS / "postinst"), *files]
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert ("restarted" in done.stdout, done.returncode) == outcome, done.stderr
