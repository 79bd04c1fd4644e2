"""The root certificate of a new cluster whose key is elsewhere, as it is typed."""

from __future__ import annotations

import pytest

from swarm.commands.cluster.external_ca import read_outside_root


def test_a_node_does_not_read_its_root_from_standard_input(capfd: pytest.CaptureFixture[str]) -> None:
    """The command reads it twice, and the second time it was empty."""
    with pytest.raises(SystemExit) as ended:
        read_outside_root("-", ["https://ca.example/sign"])
    assert ended.value.code == 2 and "name a file" in capfd.readouterr().err
