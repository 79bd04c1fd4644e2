"""Tests that oversized requests are rejected before their fields are converted."""

from __future__ import annotations

import json
from typing import Any

import pytest

from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, parse_service_spec
from swarm.docker_api.sizes import has_too_many_json_values
from swarm.runtime.errors import SwarmError
from tests.docker_api.fields.test_service import FULL, NAMES


@pytest.mark.parametrize(
    ("container", "message"),
    [
        ({"Mounts": [{"Target": "/a"}] * 1001}, "Mounts has 1001 entries"),
        ({"mounts": [None] * 1001}, "mounts has 1001 entries"),
        ({"Env": ["A=1"] * 10_001}, "Env has 10001 entries"),
        ({"Labels": {str(number): "" for number in range(10_001)}}, "Labels has 10001 entries"),
        ({"Mounts": [{"TmpfsOptions": {"Options": [["a"] * 10_000] * 4}}]}, "the service has 400"),
    ],
)
def test_long_list_is_refused_before_conversion(container: dict[str, Any], message: str) -> None:
    with pytest.raises(SwarmError, match=message):
        parse_service_spec(
            {"Name": "a", "TaskTemplate": {"ContainerSpec": {"Image": "a", **container}}}, BLANK_SERVICE_SPEC, NAMES
        )


def test_values_are_counted_before_parsing() -> None:
    assert not has_too_many_json_values(json.dumps(FULL).encode())
    assert has_too_many_json_values(json.dumps([""] * 200_000).encode())
