"""The systemd unit of a node, as text; what systemd makes of it is tried where there is one."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from swarm.commands.local.unit import show, unit

ODD = Path('/srv/100%/a "b" $c')


def lines(text: str) -> dict[str, str]:
    """Its settings by name."""
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line and not line.startswith("#"))


def test_tasks_outlive_their_node_and_only_a_member_is_started() -> None:
    found = lines(unit(("/usr/bin/swarm",), Path("/var/lib/swarm"), of_system=True))
    assert found["ExecStart"] == "/usr/bin/swarm up --state-dir /var/lib/swarm"
    assert found["ConditionPathExists"] == "/var/lib/swarm/node.json"
    assert (found["KillMode"], found["OOMPolicy"], found["TasksMax"]) == ("process", "continue", "infinity")
    assert found["WantedBy"] == "multi-user.target"


def test_a_users_unit_belongs_to_the_users_systemd() -> None:
    assert lines(unit(("swarm",), Path("/n"), of_system=False))["WantedBy"] == "default.target"


def test_odd_paths_reach_the_node_as_they_are() -> None:
    found = lines(unit(("/opt/my tools/python", "-m", "swarm"), ODD, of_system=True))
    assert found["ExecStart"] == r'"/opt/my tools/python" -m swarm up --state-dir "/srv/100%%/a \"b\" $$c"'
    assert found["ConditionPathExists"] == '/srv/100%%/a "b" $c/node.json'


def test_a_directory_cannot_write_lines_into_the_unit(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        show(Path("/a\nExecStartPre=/b"))
    assert ended.value.code == 2
    assert capsys.readouterr().out == ""


@pytest.mark.needs("systemd-analyze")
@pytest.mark.parametrize("of_system", [True, False])
def test_systemd_has_nothing_to_say_against_it(tmp_path: Path, of_system: bool) -> None:
    path = tmp_path / "swarm.service"
    path.write_text(unit(("/bin/true",), ODD, of_system=of_system))
    verdict = subprocess.run(["systemd-analyze", "verify", path], capture_output=True, text=True, check=False)
    assert path.name not in verdict.stderr, verdict.stderr
