"""Tests for the text of a node's systemd unit. If systemd is installed, it verifies the unit too."""

from __future__ import annotations

import shlex
import subprocess
from pathlib import Path

import pytest

from swarm.commands.local.unit import render_unit, show_unit
from swarm.ports import service_manager

ODD = Path('/srv/100%/a "b" $c')


def parse_unit_settings(text: str) -> dict[str, str]:
    """Return the unit's settings by name."""
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line and not line.startswith("#"))


def test_unit_keeps_tasks_running_and_starts_only_cluster_members() -> None:
    found = parse_unit_settings(render_unit(("/usr/bin/swarm",), Path("/var/lib/swarm"), is_system_unit=True))
    assert found["ExecStart"] == "/usr/bin/swarm up --state-dir /var/lib/swarm"
    assert found["ConditionPathExists"] == "|/var/lib/swarm/start.sock"
    assert (found["Type"], found["TimeoutStartSec"]) == ("notify", "infinity")
    assert (found["KillMode"], found["OOMPolicy"], found["TasksMax"]) == ("process", "continue", "infinity")
    assert found["OOMScoreAdjust"] == "-500"
    assert found["WantedBy"] == "multi-user.target"


@pytest.mark.parametrize("of_system", [True, False])
def test_unit_has_no_watchdog_that_an_older_program_would_trigger(of_system: bool) -> None:
    found = parse_unit_settings(render_unit(("swarm",), Path("/n"), is_system_unit=of_system))
    assert "WatchdogSec" not in found and {"CPUWeight", "MemoryLow", "WatchdogSignal"} <= found.keys()


@pytest.mark.parametrize(("value", "expected"), [("100", [100, 700, 700]), ("0", []), ("", []), ("-1", [])])
def test_watchdog_waits_for_a_drill(monkeypatch: pytest.MonkeyPatch, value: str, expected: list[int]) -> None:
    sent: list[str] = []
    monkeypatch.setenv(service_manager.WATCHDOG_VARIABLE, value)
    monkeypatch.setattr(service_manager, "_send_notification", lambda text, flags: sent.append(text))
    watchdog = service_manager.Watchdog()
    watchdog.ping()
    watchdog.allow_pause(600)
    watchdog.ping()
    assert [int(text.partition("WATCHDOG_USEC=")[2]) / 1e6 for text in sent] == pytest.approx(expected, abs=30)


@pytest.mark.parametrize("remover", ["docs/install.md", "packaging/debian/postrm"])
def test_uninstalling_deletes_the_exemption_from_needrestart(remover: str) -> None:
    lines = (Path(__file__).parents[3] / remover).read_text().splitlines()
    assert any(line.lstrip().startswith("rm ") and "/etc/needrestart/conf.d/trio-swarm.conf" in line for line in lines)


def test_unit_exempts_the_node_from_needrestart_unless_the_owner_has_decided(tmp_path: Path) -> None:
    line = parse_unit_settings(render_unit(("swarm",), Path("/n"), is_system_unit=True))["ExecStartPre"]
    command = shlex.split(line.removeprefix("-").replace("$$", "$").replace("/etc/", f"{tmp_path}/"))
    file = tmp_path / "needrestart/conf.d/trio-swarm.conf"
    (tmp_path / "apt").mkdir()
    subprocess.run(command, check=True)
    assert file.read_text() == "$nrconf{override_rc}{qr(^swarm[.]service)} = 0;\n"
    file.write_text("")
    subprocess.run(command, check=True)
    assert file.read_text() == ""


def test_user_unit_is_wanted_by_default_target() -> None:
    assert (
        parse_unit_settings(render_unit(("swarm",), Path("/n"), is_system_unit=False))["WantedBy"] == "default.target"
    )


def test_special_characters_in_paths_are_escaped() -> None:
    found = parse_unit_settings(render_unit(("/opt/my tools/python", "-m", "swarm"), ODD, is_system_unit=True))
    assert found["ExecStart"] == r'"/opt/my tools/python" -m swarm up --state-dir "/srv/100%%/a \"b\" $$c"'
    assert found["ConditionPathExists"] == '|/srv/100%%/a "b" $c/start.sock'


def test_state_directory_cannot_inject_lines_into_the_unit(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        show_unit(Path("/a\nExecStartPre=/b"))
    assert ended.value.code == 2
    assert capsys.readouterr().out == ""


@pytest.mark.needs("systemd-analyze")
@pytest.mark.parametrize("of_system", [True, False])
def test_unit_passes_systemd_analyze_verify(tmp_path: Path, of_system: bool) -> None:
    path = tmp_path / "swarm.service"
    path.write_text(render_unit(("/bin/true",), ODD, is_system_unit=of_system))
    verdict = subprocess.run(["systemd-analyze", "verify", path], capture_output=True, text=True, check=False)
    assert path.name not in verdict.stderr, verdict.stderr
