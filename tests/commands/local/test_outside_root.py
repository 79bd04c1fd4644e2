"""Tests for the command-line argument that gives a new cluster the root certificate of an external CA."""

from __future__ import annotations

import pytest

from swarm.commands.cluster.external_ca import read_external_ca


def test_external_root_certificate_cannot_be_read_from_stdin(capfd: pytest.CaptureFixture[str]) -> None:
    """The command reads the certificate twice, and the second read of stdin used to return nothing."""
    with pytest.raises(SystemExit) as ended:
        read_external_ca("-", ["https://ca.example/sign"])
    assert ended.value.code == 2 and "specify a file" in capfd.readouterr().err
