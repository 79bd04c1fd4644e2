"""Tests for secrets and configs in Docker's JSON."""

from __future__ import annotations

import pytest

from swarm.docker_api.files import parse_file_spec, render_file
from swarm.model.ids import FileNumber
from swarm.model.objects import ClusterFile
from swarm.model.states import FileKind
from swarm.runtime.errors import SwarmError


def test_a_template_is_read_and_shown_as_docker_does() -> None:
    spec = {"Name": "conf", "Labels": None, "Data": "e3t9fQ==", "Templating": {"Name": "golang", "Options": None}}
    sent = parse_file_spec(spec)
    assert (sent.template, sent.data) == ("golang", b"{{}}")
    file = ClusterFile(FileKind.CONFIG, "conf", FileNumber(1), b"", template=sent.template)
    assert render_file(file)["Spec"]["Templating"] == {"Name": "golang"}
    assert "Templating" not in render_file(ClusterFile(FileKind.CONFIG, "conf", FileNumber(1), b""))["Spec"]


def test_a_secret_driver_is_read_and_shown_as_docker_does() -> None:
    sent = parse_file_spec(
        {"Name": "key", "Labels": {"path": "db"}, "Driver": {"Name": "vault", "Options": {"a": "b"}}}
    )
    assert (sent.driver, sent.data, sent.labels) == ("vault", None, {"path": "db"})
    file = ClusterFile(FileKind.SECRET, "key", FileNumber(1), b"", driver=sent.driver)
    assert render_file(file)["Spec"] == {"Name": "key", "Labels": {}, "Driver": {"Name": "vault"}}


def test_options_of_a_template_are_refused() -> None:
    with pytest.raises(SwarmError, match=r"Templating\.Options"):
        parse_file_spec({"Name": "conf", "Templating": {"Name": "golang", "Options": {"a": "b"}}})
