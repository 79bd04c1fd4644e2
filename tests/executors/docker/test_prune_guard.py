"""Tests the limits of the prune guard. `tests/integration/test_docker_prune.py` tests its effect."""

from __future__ import annotations

import trio

from swarm.executors.docker.connection.engine import EngineRefused
from swarm.executors.docker.prune_guard import create_guarded
from swarm.transfer.engine import is_plain_volume


def test_engine_that_refuses_the_guard_still_creates_the_object() -> None:
    async def create(config: str) -> str:
        if config == "guarded":
            raise EngineRefused("invalid option", 400)
        return config

    assert trio.run(create_guarded, create, "guarded", "plain") == "plain"


def test_only_the_guard_itself_is_ignored() -> None:
    options = [None, {"size": "0"}, {"size": "1G"}, {"size": "0", "device": "/etc"}]
    assert [is_plain_volume({"Driver": "local", "Options": it}) for it in options] == [True, True, False, False]
