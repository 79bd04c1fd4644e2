"""Repeats tests of the host's `nft` and HAProxy with the programs of other Debian releases."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.lab.cache import build_once
from tests.lab.distributions.suites import SUITES, build_suite_tree
from tests.lab.host import ROOT, run, run_long
from tests.lab.trees import INSIDE

pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600)]


def run_tests(program: Path, *arguments: str) -> None:
    """Run pytest with this program first in the PATH, and assert that it passes."""
    print(run(str(program), "-v"))
    environment = {**os.environ, "PATH": f"{program.parent}:{os.environ['PATH']}"}
    assert subprocess.run([sys.executable, "-m", "pytest", "-q", *arguments], cwd=ROOT, env=environment).returncode == 0


def wrap_nft(tree: Path, directory: Path) -> Path:
    """Write a script that runs the tree's `nft`, and return its path."""
    script = directory / "nft"
    script.write_text(f"#!/bin/sh\nexec unshare --mount sh -c '{INSIDE}' {tree} /usr/sbin/nft \"$@\"\n")
    script.chmod(0o755)
    return script


def fetch_haproxy(suite: str) -> Path:
    script = Path(__file__).with_name("fetch-haproxy")

    def fetch(directory: Path) -> None:
        run_long(str(script), str(directory), suite)

    week = time.strftime("%G-%V")  # sid and experimental keep changing
    return build_once(f"haproxy-{suite}", fetch, script, week) / "haproxy"


@pytest.mark.needs("lab", "iptables", "sysctl")
@pytest.mark.parametrize("suite", SUITES)
def test_nft_accepts_all_rulesets(suite: str, tmp_path: Path) -> None:
    run_tests(wrap_nft(build_suite_tree(suite), tmp_path), "--require=netns", "tests/ports/test_rule_texts.py")


@pytest.mark.needs("lab", "own-engine")
def test_published_ports_work_with_the_oldest_nft(tmp_path: Path) -> None:
    run_tests(wrap_nft(build_suite_tree("bullseye"), tmp_path), "--require=own-engine", "tests/dataplane/test_ports.py")


@pytest.mark.needs("netns", "patchelf", "curl", "browser")
@pytest.mark.parametrize("suite", ["trixie", "sid", "experimental"])
def test_ingress_works_with_newer_haproxy(suite: str) -> None:
    run_tests(fetch_haproxy(suite), "--require=netns,haproxy,curl,browser", "tests/ports/ingress")
