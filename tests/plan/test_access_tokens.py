"""Creating, verifying and revoking access tokens, and tracking the use of credentials."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.ca.certificates import KEY_RANDOM_BYTES, SERIAL_RANDOM_BYTES, create_root_certificate, generate_key
from swarm.ca.tokens import TokenError, check_token_matches_root, parse_access_token, parse_token
from swarm.model.audit import mask_credentials
from swarm.model.ids import ClusterId, Instant
from swarm.model.objects import Cluster
from swarm.model.users import AccessToken, CredentialUse, LoginRecord, User
from swarm.plan.access import credential_usage as usage
from swarm.plan.access import tokens
from swarm.plan.user_logins import BACKDATED_LOGINS_MAX, accept_login, is_login_revoked, revoke_logins
from swarm.runtime.errors import ErrorCode, SwarmError

NOW = Instant(1_800_000_000.0)
ROOT = create_root_certificate(generate_key(bytes(KEY_RANDOM_BYTES)), bytes(SERIAL_RANDOM_BYTES), NOW)
CLUSTER = Cluster(ClusterId("c"), root_certificate=ROOT)
ANNA = User("anna", since=Instant(100.0))
TOKEN = AccessToken("t", "digest", Instant(NOW + 60))


def create(
    user: User = ANNA, number: int = 0, lifetime_s: float = 60, description: str = "", cluster: Cluster = CLUSTER
) -> tuple[User, str]:
    return tokens.create_access_token(cluster, user, lifetime_s, description, "m1", NOW, bytes([number + 1]) * 16)


def build_use(credential: str, at: float, valid_from: float = 100.0, expires_at: float = NOW) -> CredentialUse:
    return CredentialUse("anna", credential, Instant(at), Instant(valid_from), Instant(expires_at))


def test_token_pins_the_root_and_is_stored_only_as_a_digest() -> None:
    user, text = create()
    secret = parse_access_token(f" '{text}'\n")
    check_token_matches_root(secret, ROOT)
    assert secret.secret not in f"{user} {user.access_tokens[0].digest} {mask_credentials(text)}"
    with pytest.raises(TokenError, match="access token, not a join token"):
        parse_token(text)


def test_each_token_is_valid_until_it_expires_or_is_revoked() -> None:
    user, first = create()
    user, second = create(user, 1, 120)
    assert tokens.authenticate_access_token([User("vic"), user], first, NOW) == (user, user.access_tokens[0])
    with pytest.raises(SwarmError, match="has expired"):
        tokens.authenticate_access_token([user], first, Instant(NOW + 60))
    id = user.access_tokens[0].id
    user, revoked = tokens.revoke_access_tokens(user, [id, f"token/{id}"])
    assert revoked == (id,) and tokens.authenticate_access_token([user], second, NOW)[0] == user
    for users, text in (([user], first), ([revoke_logins(user, NOW)], second)):
        with pytest.raises(SwarmError, match="not valid"):
            tokens.authenticate_access_token(users, text, NOW)


@pytest.mark.parametrize(
    "text", ["", "secret", create()[1][:-1], create()[1] + "x", create()[1].replace("-ACCESS", "")]
)
def test_malformed_token_is_invalid(text: str) -> None:
    with pytest.raises(SwarmError, match="access token") as caught:
        tokens.authenticate_access_token([create()[0]], text, NOW)
    assert caught.value.code is ErrorCode.INVALID


@pytest.mark.parametrize(
    ("lifetime_s", "description"), [(59, ""), (731 * 86400, ""), (float("nan"), ""), (60, "x" * 101), (60, "a\x1b[2J")]
)
def test_bad_lifetime_or_description_is_refused(lifetime_s: float, description: str) -> None:
    with pytest.raises(SwarmError, match="must be"):
        create(lifetime_s=lifetime_s, description=description)


def test_number_of_tokens_is_limited_but_expired_ones_make_room() -> None:
    with pytest.raises(SwarmError, match="anna already has"):
        create(evolve(ANNA, access_tokens=(TOKEN,) * tokens.TOKENS_PER_USER_MAX))
    with pytest.raises(SwarmError, match="the cluster already has"):
        create(cluster=evolve(CLUSTER, people=(User("vic", access_tokens=(TOKEN,) * tokens.TOKENS_MAX),)))
    expired = (evolve(TOKEN, expires_at=NOW),) * tokens.TOKENS_PER_USER_MAX
    assert len(create(evolve(ANNA, access_tokens=expired))[0].access_tokens) == 1


def test_no_token_is_created_during_a_root_rotation() -> None:
    with pytest.raises(SwarmError, match="being replaced"):
        create(cluster=evolve(CLUSTER, rotation=object()))


def test_revoking_an_unknown_id_explains_why_and_echoes_no_secret() -> None:
    user, text = create(evolve(ANNA, logins=(LoginRecord("abc", NOW, NOW),)))
    for id, expected in (("login/abc", "is a login"), ("xyz", "no access token 'xyz'"), (text, "with this ID")):
        with pytest.raises(SwarmError, match=expected):
            tokens.revoke_access_tokens(user, [user.access_tokens[0].id, id])


@pytest.mark.parametrize("credential", ["token/t", "login/a"])
def test_constant_use_is_stored_once_per_hour(credential: str) -> None:
    users, writes = (evolve(ANNA, access_tokens=(TOKEN,)), User("vic")), 0
    for minute in range(180):
        if uses := usage.select_uses_to_store(users, [build_use(credential, NOW + 60 * minute)]):
            users, writes = usage.apply_uses(users, uses), writes + 1
    assert writes == 3 and usage.strip_usage(users[0]) == evolve(ANNA, access_tokens=(TOKEN,))


@pytest.mark.parametrize(
    "use",
    [
        build_use("token/revoked", NOW),
        build_use("login/revoked", NOW, valid_from=99.0),
        evolve(build_use("login/a", NOW), user="removed"),
    ],
)
def test_use_does_not_bring_back_a_revoked_credential(use: CredentialUse) -> None:
    assert usage.apply_uses([ANNA], [use]) == (ANNA,) and not usage.select_uses_to_store([ANNA], [use])


def test_renewal_of_a_login_is_stored() -> None:
    user = usage.apply_use(ANNA, build_use("login/a", NOW))
    assert usage.needs_storing(user, build_use("login/a", NOW + 1, expires_at=NOW + 9))


@given(st.lists(st.tuples(st.integers(0, 15), st.integers(1, 10**5)), max_size=40))
def test_merged_uses_need_no_further_write_in_any_order(pairs: list[tuple[int, int]]) -> None:
    uses = [build_use(f"login/{number}", at) for number, at in pairs]
    (user,) = usage.apply_uses([ANNA], uses)
    assert (user,) == usage.apply_uses([ANNA], reversed(uses)) and len(user.logins) <= usage.LOGIN_RECORDS_MAX
    assert not usage.select_uses_to_store([user], uses)


def test_memory_is_bounded_and_keeps_the_dates_of_a_certificate() -> None:
    remembered = usage.CredentialUsage()
    for number in range(100):
        remembered.add(build_use(f"login/{number}", number))
    remembered.add(build_use("login/99", 500, 0.0, 0.0))
    remembered.retain_users([ANNA, User("vic")])
    assert len(remembered.list_uses()) == usage.TRACKED_CREDENTIALS_PER_USER_MAX
    assert remembered.list_uses()[-1] == build_use("login/99", 500)
    remembered.retain_users([])
    assert remembered.list_uses() == ()


@given(st.integers(100, 500), st.floats(0, 1000), st.integers(0, 300))
def test_new_login_is_accepted_without_reviving_a_revoked_one(old_start: int, now: float, backdate_s: int) -> None:
    # The first certificate starts at the cutoff, so it is the newest that can exist if the clock is behind.
    revoked = revoke_logins(evolve(ANNA, since=Instant(old_start), backdated_logins=("login/old",)), Instant(now))
    valid_from = Instant(now // 1 - backdate_s)
    user = accept_login(revoked, "login/new", valid_from, can_exempt=True)
    assert not is_login_revoked(user, "login/new", valid_from) and is_login_revoked(user, "login/old", old_start)
    assert is_login_revoked(revoke_logins(user, Instant(now)), "login/new", valid_from)


def test_exempted_logins_are_bounded_and_need_upgraded_managers() -> None:
    full = evolve(ANNA, backdated_logins=tuple(map(str, range(BACKDATED_LOGINS_MAX))))
    user = accept_login(full, "login/new", Instant(40.0), can_exempt=True)
    assert user.backdated_logins == (*full.backdated_logins[1:], "login/new")
    assert accept_login(ANNA, "login/new", Instant(40.0), can_exempt=False) == evolve(ANNA, since=Instant(40.0))
