"""Which roles may call each route of the Docker API."""

from __future__ import annotations

import pytest

from swarm.actors.engine_api.users.rights import (
    LOCAL_ONLY_PATHS,
    ROUTE_RULES,
    RouteBackend,
    authorize_route,
    find_route_rule,
    get_required_role,
)
from swarm.model.users import User, UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.permissions import get_rule
from tests.actors.engine_api.users.routes import ROUTES
from tests.conftest import Golden

PEOPLE = (User("vic"), User("anna", UserRole.DEPLOYER, ("shop",)), User("ada", UserRole.ADMIN))


def list_routes() -> list[tuple[str, str]]:
    lines = [line.split() for line in ROUTES.split("\n") if line]
    return [(method, pattern) for methods, pattern in lines for method in methods.split(",")]


def get_denial_reason(person: User, method: str, path: str) -> str:
    """Return why the user may not call the route, or "" if they may."""
    try:
        authorize_route(person, method, path)
    except SwarmError as error:
        assert error.code is ErrorCode.DENIED and error.details["hint"]
        return error.text
    return ""


def test_permission_matrix_matches_the_golden_file(golden: Golden) -> None:
    """Covers every route and role. Each denial names the required role."""
    head = "".join(f"{person.access.name.lower():10}" for person in PEOPLE).rstrip()
    lines = [f"{'':42}{head}"]
    for method, pattern in list_routes():
        path = pattern.replace("{id}", "x").replace("{name}", "x")
        refused = [get_denial_reason(person, method, path) for person in PEOPLE]
        words = "".join(f"{'-' if why else 'yes':10}" for why in refused)
        lines.append(f"{method:7}{pattern:35}{words}".rstrip())
        needed = get_required_role(method, path)
        for person, why in zip(PEOPLE, refused, strict=True):
            if path in LOCAL_ONLY_PATHS:
                assert "must be run on that node" in why
            else:
                assert bool(why) is (person.access < needed)
                assert not why or (person.name in why and why.endswith(needed.name.lower())), why
    golden("docker_rights.txt", "\n".join(lines) + "\n")


def test_each_entry_is_a_known_route_and_requires_the_role_of_its_message() -> None:
    known = {(method, pattern.replace("{name}", "{id}")) for method, pattern in list_routes()}
    for entry in ROUTE_RULES:
        assert (entry.method, entry.pattern.replace("{name...}", "{id}")) in known
        path = entry.pattern.replace("{id}", "x").replace("{name...}", "host:5000/a/b@sha256:1")
        assert find_route_rule(entry.method, path) is entry
        assert get_required_role(entry.method, path) is get_rule(entry.like).access


@pytest.mark.parametrize(
    "path",
    [
        "/images/../volumes/json",
        "/images/x/../../volumes/json",
        "/images/%2e%2e/volumes/json",
        "/images/a%2F..%2f..%2Fvolumes/json",
        "/images/./json",
        "//containers/json",
        "/containers/json/",
        "/containers//json",
        "/%63ontainers/json",
        "/images/x/json\n",
        "/no/such/thing",
        "",
    ],
)
def test_non_canonical_paths_are_admin_only(path: str) -> None:
    """An engine may resolve such a path to a different route than it appears to be."""
    assert find_route_rule("GET", path) is None and get_required_role("GET", path) is UserRole.ADMIN


def test_non_admin_writes_never_reach_the_engine_except_auth() -> None:
    changing = {
        entry.pattern
        for entry in ROUTE_RULES
        if entry.way in (RouteBackend.NODE, RouteBackend.ENGINE) and entry.method != "GET"
    }
    assert changing == {"/auth"}
