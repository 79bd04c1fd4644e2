"""How people are added, changed, invited and let in."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.control.users import admitted, check_expiry, invited, written
from swarm.ca.certificates import KEY_RANDOM_BYTES, SERIAL_RANDOM_BYTES, create_root, new_key
from swarm.model.ids import ClusterId, Instant
from swarm.model.objects import Cluster
from swarm.model.users import Access, Person
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.users import WritePerson

NOW = Instant(1_000_000.0)
ANNA = Person("anna", Access.DEPLOYER, ("shop",), created_at=NOW)


def test_a_new_person_is_a_viewer() -> None:
    person = written((), WritePerson("vic"), NOW, "m1")
    assert (person.access, person.stacks, person.since, person.created_by) == (Access.VIEWER, (), NOW, "m1")


def test_a_change_keeps_what_is_not_named() -> None:
    person = written((ANNA,), WritePerson("anna", has_power=True, is_new=False), NOW, "m1")
    assert person == evolve(ANNA, has_power=True)


def test_a_stored_stack_that_none_can_be_called_is_in_nobodys_way() -> None:
    anna = evolve(ANNA, stacks=("shop*",))
    assert written((anna,), WritePerson("anna", is_new=False), NOW, "m1") == anna


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (WritePerson("anna"), ErrorCode.EXISTS),
        (WritePerson("eve", is_new=False), ErrorCode.NOT_FOUND),
        (WritePerson("Eve"), ErrorCode.INVALID),
        (WritePerson("eve", Access.DEPLOYER), ErrorCode.INVALID),
        (WritePerson("eve", Access.VIEWER, ("shop",)), ErrorCode.INVALID),
        (WritePerson("eve", Access.ADMIN, has_power=True), ErrorCode.INVALID),
        (WritePerson("eve", Access.DEPLOYER, ("",)), ErrorCode.INVALID),
        (WritePerson("eve", Access.DEPLOYER, ("shop*",)), ErrorCode.INVALID),
        (WritePerson("anna", stacks=("shop,blog",), is_new=False), ErrorCode.INVALID),
        (WritePerson("eve", Access.DEPLOYER, tuple(map(str, range(101)))), ErrorCode.INVALID),
        (WritePerson("anna", stacks=(), is_new=False), ErrorCode.INVALID),
    ],
)
def test_what_is_refused(request_: WritePerson, code: ErrorCode) -> None:
    with pytest.raises(SwarmError) as caught:
        written((ANNA,), request_, NOW, "m1")
    assert caught.value.code is code


def test_refusal_of_a_long_name_is_short() -> None:
    with pytest.raises(SwarmError) as caught:
        written((), WritePerson("x" * 100_000), NOW, "m1")
    assert len(caught.value.text) < 300


def test_a_token_lets_in_its_person_until_it_ends() -> None:
    entropy = SeededEntropy(1)
    key = new_key(entropy.bytes(KEY_RANDOM_BYTES))
    cluster = Cluster(ClusterId("c"), root_certificate=create_root(key, entropy.bytes(SERIAL_RANDOM_BYTES), NOW))
    person, text = invited(cluster, ANNA, Instant(NOW + 60), entropy)
    other, replaced = invited(cluster, Person("vic"), Instant(NOW + 60), entropy)
    cluster = evolve(cluster, people=(person, other))
    assert admitted(cluster, text, NOW) == person and text.rpartition("-")[2] not in repr(cluster)
    assert admitted(cluster, replaced, NOW) == other

    def code(at: float, *people: Any, token: str = text) -> ErrorCode:
        with pytest.raises(SwarmError) as caught:
            admitted(evolve(cluster, people=people), token, Instant(at))
        return caught.value.code

    assert code(NOW + 60, person) is ErrorCode.DENIED, "it has expired"
    assert code(NOW, evolve(person, token="", token_until=Instant(0.0))) is ErrorCode.DENIED, "it was used"
    assert code(NOW, invited(cluster, person, Instant(NOW + 60), entropy)[0]) is ErrorCode.DENIED, "another replaced it"
    assert code(NOW, person, token=text[:-3]) is ErrorCode.INVALID


@pytest.mark.parametrize("seconds", [0.0, 59.0, 31 * 86400.0, float("nan")])
def test_how_long_a_token_may_last(seconds: float) -> None:
    with pytest.raises(SwarmError):
        check_expiry(seconds)
    check_expiry(86400.0)
