"""Adding, updating, inviting and admitting users."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.control.users import apply_user_request, authenticate_token, check_token_lifetime, issue_login_token
from swarm.ca.certificates import KEY_RANDOM_BYTES, SERIAL_RANDOM_BYTES, create_root_certificate, generate_key
from swarm.model.ids import ClusterId, Instant
from swarm.model.objects import Cluster
from swarm.model.users import User, UserRole
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.users import WriteUser

NOW = Instant(1_000_000.0)
ANNA = User("anna", UserRole.DEPLOYER, ("shop",), created_at=NOW)


def test_new_user_is_a_viewer() -> None:
    person = apply_user_request((), WriteUser("vic"), NOW, "m1")
    assert (person.access, person.stacks, person.since, person.created_by) == (UserRole.VIEWER, (), NOW, "m1")


def test_update_keeps_unspecified_fields() -> None:
    person = apply_user_request((ANNA,), WriteUser("anna", has_power=True, is_new=False), NOW, "m1")
    assert person == evolve(ANNA, has_power=True)


def test_stored_invalid_stack_name_does_not_block_an_update() -> None:
    anna = evolve(ANNA, stacks=("shop*",))
    assert apply_user_request((anna,), WriteUser("anna", is_new=False), NOW, "m1") == anna


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (WriteUser("anna"), ErrorCode.EXISTS),
        (WriteUser("eve", is_new=False), ErrorCode.NOT_FOUND),
        (WriteUser("Eve"), ErrorCode.INVALID),
        (WriteUser("eve", UserRole.DEPLOYER), ErrorCode.INVALID),
        (WriteUser("eve", UserRole.VIEWER, ("shop",)), ErrorCode.INVALID),
        (WriteUser("eve", UserRole.ADMIN, has_power=True), ErrorCode.INVALID),
        (WriteUser("eve", UserRole.DEPLOYER, ("",)), ErrorCode.INVALID),
        (WriteUser("eve", UserRole.DEPLOYER, ("shop*",)), ErrorCode.INVALID),
        (WriteUser("anna", stacks=("shop,blog",), is_new=False), ErrorCode.INVALID),
        (WriteUser("eve", UserRole.DEPLOYER, tuple(map(str, range(101)))), ErrorCode.INVALID),
        (WriteUser("anna", stacks=(), is_new=False), ErrorCode.INVALID),
    ],
)
def test_invalid_user_write_is_rejected(request_: WriteUser, code: ErrorCode) -> None:
    with pytest.raises(SwarmError) as caught:
        apply_user_request((ANNA,), request_, NOW, "m1")
    assert caught.value.code is code


def test_refusal_of_a_long_name_is_short() -> None:
    with pytest.raises(SwarmError) as caught:
        apply_user_request((), WriteUser("x" * 100_000), NOW, "m1")
    assert len(caught.value.text) < 300


def test_token_admits_its_user_until_expired_used_or_replaced() -> None:
    entropy = SeededEntropy(1)
    key = generate_key(entropy.bytes(KEY_RANDOM_BYTES))
    cluster = Cluster(
        ClusterId("c"), root_certificate=create_root_certificate(key, entropy.bytes(SERIAL_RANDOM_BYTES), NOW)
    )
    person, text = issue_login_token(cluster, ANNA, Instant(NOW + 60), entropy)
    other, replaced = issue_login_token(cluster, User("vic"), Instant(NOW + 60), entropy)
    cluster = evolve(cluster, people=(person, other))
    assert authenticate_token(cluster, text, NOW) == person and text.rpartition("-")[2] not in repr(cluster)
    assert authenticate_token(cluster, replaced, NOW) == other

    def code(at: float, *people: Any, token: str = text) -> ErrorCode:
        with pytest.raises(SwarmError) as caught:
            authenticate_token(evolve(cluster, people=people), token, Instant(at))
        return caught.value.code

    assert code(NOW + 60, person) is ErrorCode.DENIED, "it has expired"
    assert code(NOW, evolve(person, token="", token_until=Instant(0.0))) is ErrorCode.DENIED, "it was used"
    assert code(NOW, issue_login_token(cluster, person, Instant(NOW + 60), entropy)[0]) is ErrorCode.DENIED, (
        "another replaced it"
    )
    assert code(NOW, person, token=text[:-3]) is ErrorCode.INVALID


@pytest.mark.parametrize("seconds", [0.0, 59.0, 31 * 86400.0, float("nan")])
def test_token_lifetime_out_of_range_is_rejected(seconds: float) -> None:
    with pytest.raises(SwarmError):
        check_token_lifetime(seconds)
    check_token_lifetime(86400.0)
