"""Modules, classes, functions and methods that were renamed still work under their released names."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module
from operator import attrgetter

import pytest

from swarm.moved import MOVED_MODULES, RENAMED


@pytest.mark.parametrize(
    "old",
    ["swarm.actors.leader", "swarm.wire.messages.files", "swarm.testing.sim_net", "swarm.executors.docker.engine"],
)
def test_released_name_imports_the_same_module(old: str) -> None:
    module = import_module(old)
    new = MOVED_MODULES[old]
    assert module is import_module(new)
    assert module.__name__ == new
    assert module.__spec__ is not None
    assert module.__spec__.name == new, "a reload finds its file"


def test_every_released_name_resolves_to_a_module() -> None:
    import swarm.actors
    import swarm.executors.docker
    import swarm.testing  # noqa: F401

    for old, new in MOVED_MODULES.items():
        assert import_module(old) is import_module(new), old


def test_every_renamed_name_is_an_alias_of_its_current_name() -> None:
    for module_name, names in RENAMED.items():
        module = import_module(module_name)
        for released, current in names.items():
            class_name, dot, _ = released.rpartition(".")
            assert attrgetter(released)(module) == attrgetter(class_name + dot + current)(module), released


def test_released_name_imports_from_its_package_in_a_fresh_interpreter() -> None:
    program = "from swarm.actors import leader; import swarm.actors.manager.leader as new; assert leader is new; leader.PLANNERS"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_executor_capabilities_are_importable_by_their_released_names() -> None:
    base, abilities = import_module("swarm.executors.base"), import_module("swarm.executors.abilities")
    for name in ("Balancing", "Networking", "Outliving", "SharesImages", "Stray"):
        assert getattr(base, name) is getattr(abilities, name)
    assert not hasattr(base, "Nothing")
