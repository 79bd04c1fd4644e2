"""Tests what a deploy says about the volumes of removed stacks, build secrets and a route's logins."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable

import pytest

from swarm.commands.compose import stack
from swarm.testing.sim.images import make_sharing_executors
from swarm.testing.world import World, run_world
from tests.sim.command_line import CommandLine

Run = Callable[..., str]


def operate(commands: Callable[[Run], None]) -> None:
    """Give `commands` a function that runs a command, which must succeed, with a text or a Compose file as its input."""

    async def story(world: World) -> None:
        world.executors = make_sharing_executors(world)
        await world.boot(managers=1, workers=0)
        await world.converge(60)
        shell = CommandLine(world)

        def run(command: str, stdin: str | dict = "") -> str:
            if isinstance(stdin, dict):
                command, stdin = f"stack deploy {command} -f - --resolve-image=never", json.dumps(stdin)
            code, text = shell.run(shlex.split(command), stdin)
            assert code == 0, text
            return " ".join(text.split())

        await shell.host(lambda: commands(run))

    assert run_world("1", story).violations == []


def write_site(key="web", image="blog:1", volume="static", target="/static", media="", **others) -> dict:
    targets = {volume: target} | ({"media": media} if media else {})
    services = {
        key: {"image": image, "volumes": [f"{name}:{path}" for name, path in targets.items()]},
        "db": {"image": "store:1"},
        **others,
    }
    return {"services": services, "volumes": dict.fromkeys(targets)}


@pytest.mark.parametrize(
    ("old", "new", "is_renamed"),
    [
        ({}, {}, True),
        ({}, {"image": "registry.test/team/blog:2", "cache": {"image": "cache:1"}}, True),
        ({}, {"target": "/static/"}, True),
        ({}, {"key": "app"}, True),
        ({}, {"key": "app", "target": "/static/"}, True),
        ({}, {"target": "/srv/static"}, True),
        ({}, {"key": "app", "target": "/srv/static"}, False),
        ({"media": "/media"}, {"key": "app", "target": "/srv/static", "media": "/srv/media"}, True),
        ({"key": "admin", "volume": "admin_static", "target": "/admin"}, {}, False),
    ],
    ids=str,
)
def test_only_a_renamed_stack_is_pointed_to_the_old_volume(old: dict, new: dict, is_renamed: bool) -> None:
    def commands(run: Run) -> None:
        run("old", write_site(**old))
        run("stack rm old --yes")
        for options in ("--plan", ""):
            text = run(f"new {options}", write_site(**new))
            assert ("`name: old_" in text) == ("if it is another application" in text) == is_renamed

    operate(commands)


def test_build_secret_of_an_earlier_deploy_breaks_no_deploy_or_rollback(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NPM", "token")

    def write(version: int) -> dict:
        web = {"image": f"web:{version}", "build": {"context": ".", "secrets": ["npm"]}}
        return {"services": {"web": web}, "secrets": {"npm": {"environment": "NPM"}}}

    def commands(run: Run) -> None:
        assert "npm" not in run("fresh", write(1)) + run("secret ls")
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(stack, "_list_build_secrets", lambda _: set())
            run("shop", write(1))
        assert "`swarm secret rm shop_npm`" in run("shop --prune", write(2))
        run("stack rollback shop")
        run("shop", write(3))
        run("secret rm shop_npm")
        run("stack rollback shop --to 1")
        assert "web:1" in run("svc inspect shop_web")
        assert "npm" not in run("shop", write(4)) + run("secret ls")

    operate(commands)


def test_trailing_space_in_a_login_is_reported_wherever_it_arrives(monkeypatch: pytest.MonkeyPatch) -> None:
    web = {"image": "web:1", "x-routes": ["a.test:80,tls=off,auth=logins"]}
    site = {"services": {"web": web}, "secrets": {"logins": {"environment": "LOGINS"}}}

    def commands(run: Run) -> None:
        for logins, warns in (("ann:one ", True), ("ann:two", False), ("ann:three ", True)):
            monkeypatch.setenv("LOGINS", logins)
            assert ("secret shop_logins, line 1:" in run("shop", site)) == warns
        assert "line 2:" in run("secret update shop_logins - --detach", "ann:one\nbob:two \n")

    operate(commands)
