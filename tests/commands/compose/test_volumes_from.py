"""Tests `volumes_from`, which copies the mounts of another service."""

from __future__ import annotations

import pytest

from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import Stack
from swarm.model.specs import ContainerSpec, Dependency
from tests.commands.compose.test_syntax_variants import stack_of


def read_services(**services: str) -> Stack:
    text = ", ".join(f"{key}: {{image: nginx, {keys}}}" for key, keys in services.items())
    return stack_of(
        f"services: {{{text}}}\nvolumes: {{v: , w: , cache: {{x-home: any}}, t: {{name: 'a{{{{.Service.Name}}}}'}}}}"
    )


def list_mounts(stack: Stack) -> dict[str, tuple[str, bool]]:
    """Return the source and the read-only flag of each mount of the first service, by target."""
    container = stack.services[0].task.runtime
    assert isinstance(container, ContainerSpec)
    return {mount.target: (mount.source, mount.read_only) for mount in container.mounts}


@pytest.mark.parametrize(("mode", "is_read_only"), [("", False), (":rw", False), (":ro", True)])
def test_named_volumes_and_bind_mounts_are_copied(mode: str, is_read_only: bool) -> None:
    stack = read_services(web=f"volumes_from: ['db{mode}']", db="volumes: ['v:/v', './etc:/e:ro'], tmpfs: /t")
    assert list_mounts(stack) == {"/v": ("shop_v", is_read_only), "/e": ("/srv/etc", True)}
    assert stack.services[0].after == (Dependency("shop_db"),)
    assert sum("declares with VOLUME" in warning for warning in stack.warnings) == 1


def test_own_mount_and_later_entry_take_precedence_and_mounts_are_passed_on() -> None:
    stack = read_services(
        web="volumes: ['w:/own'], volumes_from: [a, b]",
        a="volumes: [/own/, 'v:/both']",
        b="volumes: ['w:/both'], volumes_from: ['c:ro']",
        c="volumes: ['v:/deep']",
    )
    assert list_mounts(stack) == {"/own": ("shop_w", False), "/both": ("shop_w", False), "/deep": ("shop_v", True)}


@pytest.mark.parametrize(
    ("keys", "is_warned"),
    [
        ("volumes: ['v:/d']", False),
        ("volumes: ['/srv:/d']", True),
        ("volumes: ['cache:/d']", True),
        ("volumes: ['v:/d'], deploy: {mode: global}", True),
    ],
)
def test_mount_that_differs_between_nodes_causes_a_warning(keys: str, is_warned: bool) -> None:
    warnings = read_services(web="volumes_from: [db]", db=keys).warnings
    assert any("/d has the same content only" in warning for warning in warnings) == is_warned


@pytest.mark.parametrize(
    ("entry", "keys", "problem"),
    [
        ("container:db", "", "name a service"),
        ("db:z", "", "write SERVICE"),
        ("other", "", "no service 'other'"),
        ("db", "profiles: [debug]", "none of its profiles is active"),
        ("web", "", "cycle: web -> web"),
        ("db", "volumes_from: [web]", "cycle: web -> db -> web"),
        ("db", "volumes: [/data]", "anonymous volume at /data"),
        ("db", "volumes: ['t:/data']", "has placeholders"),
    ],
)
def test_entry_that_cannot_work_in_a_cluster_is_refused(entry: str, keys: str, problem: str) -> None:
    with pytest.raises(ComposeError, match=f"volumes_from.*{problem}"):
        read_services(web=f"volumes_from: ['{entry}']", db=keys)
