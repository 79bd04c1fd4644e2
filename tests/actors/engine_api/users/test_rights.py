"""Who may ask for which route of Docker's API."""

from __future__ import annotations

import pytest

from swarm.actors.control.user_permissions import rule_for
from swarm.actors.engine_api.users.rights import OF_MACHINE, TABLE, Way, access_for, admit, entry_for
from swarm.model.users import Access, Person
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.actors.engine_api.users.routes import ROUTES
from tests.conftest import Golden

PEOPLE = (Person("vic"), Person("anna", Access.DEPLOYER, ("shop",)), Person("ada", Access.ADMIN))


def routes() -> list[tuple[str, str]]:
    lines = [line.split() for line in ROUTES.split("\n") if line]
    return [(method, pattern) for methods, pattern in lines for method in methods.split(",")]


def refusal(person: Person, method: str, path: str) -> str:
    """Why this person may not; empty if they may."""
    try:
        admit(person, method, path)
    except SwarmError as error:
        assert error.code is ErrorCode.DENIED and error.details["hint"]
        return error.text
    return ""


def test_the_matrix(golden: Golden) -> None:
    """Each route and each role. Whoever is refused learns who may."""
    head = "".join(f"{person.access.name.lower():10}" for person in PEOPLE).rstrip()
    lines = [f"{'':42}{head}"]
    for method, pattern in routes():
        path = pattern.replace("{id}", "x").replace("{name}", "x")
        refused = [refusal(person, method, path) for person in PEOPLE]
        words = "".join(f"{'-' if why else 'yes':10}" for why in refused)
        lines.append(f"{method:7}{pattern:35}{words}".rstrip())
        needed = access_for(method, path)
        for person, why in zip(PEOPLE, refused, strict=True):
            if path in OF_MACHINE:
                assert "only on that machine" in why
            else:
                assert bool(why) is (person.access < needed)
                assert not why or (person.name in why and why.endswith(needed.name.lower())), why
    golden("docker_rights.txt", "\n".join(lines) + "\n")


def test_each_entry_is_a_route_and_takes_the_role_of_its_message() -> None:
    known = {(method, pattern.replace("{name}", "{id}")) for method, pattern in routes()}
    for entry in TABLE:
        assert (entry.method, entry.pattern.replace("{name...}", "{id}")) in known
        path = entry.pattern.replace("{id}", "x").replace("{name...}", "host:5000/a/b@sha256:1")
        assert entry_for(entry.method, path) is entry
        assert access_for(entry.method, path) is rule_for(entry.like).access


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
def test_other_spellings_are_for_admins_alone(path: str) -> None:
    """An engine may take them for another route than they look like."""
    assert entry_for("GET", path) is None and access_for("GET", path) is Access.ADMIN


def test_no_engine_is_reached_by_a_change_of_somebody_who_is_no_admin() -> None:
    changing = {entry.pattern for entry in TABLE if entry.way in (Way.NODE, Way.ENGINE) and entry.method != "GET"}
    assert changing == {"/auth"}
