"""Tests that secrets in the arguments and environment are hidden from other processes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.commands.local.hide_secrets import find_literal_secrets


@pytest.mark.parametrize(
    ("arguments", "found"),
    [
        (["join", "h:1", "--token", "T"], ["T"]),
        (["join", "h:1", "--token=T"], ["T"]),
        (["join", "h:1", "--token", "-"], []),
        (["join", "h:1", "--token=@FILE"], []),
        (["join", "h:1", "--token"], []),
        (["backup", "f", "--passphrase", "P"], ["P"]),
        (["svc", "create", "--registry-auth=R", "--", "x", "--token", "T"], ["R"]),
        (["svc", "ls"], []),
    ],
)
def test_only_literal_values_of_secret_flags_are_secrets(arguments: list[str], found: list[str]) -> None:
    assert find_literal_secrets(arguments) == found


def test_arguments_and_environment_are_masked_and_nothing_else_changes() -> None:
    code = (
        "from swarm.commands.local.hide_secrets import hide_secrets, is_in_process_list\nimport os, sys\n"
        "hide_secrets()\n"
        "print(open('/proc/self/cmdline').read().split('\\0')[3:-1])\n"
        "print([e for e in open('/proc/self/environ').read().split('\\0') if e[:2] in ('SW', 'OT')])\n"
        "print(sys.argv[1:], os.environ['SWARM_TOKEN'], is_in_process_list('bin'))"
    )
    done = subprocess.run(
        [sys.executable, "-c", code, "join", "--token", "bin", "--passphrase=pass", "binary"],
        env={"PATH": os.environ["PATH"], "SWARM_TOKEN": "bin", "OTHER": "bin"},
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout.splitlines() == [
        "['join', '--token', '***', '--passphrase=****', 'binary']",
        "['SWARM_TOKEN=***', 'OTHER=bin']",
        "['join', '--token', 'bin', '--passphrase=pass', 'binary'] bin True",
    ]


def test_reexec_to_hide_token_imports_nothing_from_working_directory(tmp_path: Path) -> None:
    (tmp_path / "swarm.py").write_text("print('a file of the user')")
    code = (
        "import sys\nfrom swarm.commands.local import daemon\n"
        "daemon.is_in_process_list = lambda secret: True\n"
        "sys.argv[1:] = ['join', '--help', '--token', 'T']\n"
        "daemon._hide_literal_token('T')"
    )
    done = subprocess.run([sys.executable, "-P", "-c", code], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert "a file of the user" not in done.stdout
    assert "Join a cluster" in done.stdout


def test_webhook_url_is_a_secret_but_other_urls_are_not() -> None:
    assert find_literal_secrets(["alert", "add", "--name", "ops", "https://a.test/b"]) == ["https://a.test/b"]
    assert find_literal_secrets(["svc", "create", "--env", "API=https://a.test/b"]) == []
