"""Modules are imported by their released names, wherever they have moved."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module

import pytest

from swarm.moved import MOVED_MODULES


@pytest.mark.parametrize(
    "old",
    ["swarm.actors.leader", "swarm.wire.messages.files", "swarm.testing.sim_net", "swarm.executors.docker.engine"],
)
def test_a_released_name_gives_the_same_module(old: str) -> None:
    module = import_module(old)
    new = MOVED_MODULES[old]
    assert module is import_module(new)
    assert module.__name__ == new
    assert module.__spec__ is not None
    assert module.__spec__.name == new, "a reload finds its file"


def test_every_kept_name_leads_to_a_module() -> None:
    import swarm.actors
    import swarm.executors.docker
    import swarm.testing  # noqa: F401

    for old, new in MOVED_MODULES.items():
        assert import_module(old) is import_module(new), old


def test_a_name_is_imported_from_its_package_in_a_fresh_interpreter() -> None:
    program = "from swarm.actors import leader; import swarm.actors.manager.leader as new; assert leader is new; leader.PLANNERS"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_what_executors_may_be_able_to_do_is_there_under_its_released_name() -> None:
    base, abilities = import_module("swarm.executors.base"), import_module("swarm.executors.capabilities")
    for name in ("Balancing", "Networking", "Outliving", "SharesImages", "Stray"):
        assert getattr(base, name) is getattr(abilities, name)
    assert not hasattr(base, "Nothing")
