"""Tests the ACME client against Pebble, the test server of Let's Encrypt."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.needs("pebble", "pid-namespace")
def test_client_orders_renews_and_reports_errors_with_pebble(tmp_path: Path) -> None:
    isolated = ("unshare", "--net", "--pid", "--fork", "--kill-child")
    command = [*isolated, sys.executable, "-m", "tests.wire.pebble_session", str(tmp_path)]
    session = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, timeout=120)
    assert session.returncode == 0, session.stdout[-3000:] + session.stderr[-3000:]
