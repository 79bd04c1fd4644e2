"""Creating, listing and removing limited join tokens."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.control import views
from swarm.actors.control.cluster.tokens import TOKENS_MAX, create_token, list_token_views, remove_tokens
from swarm.ca import certificates as pki
from swarm.model.changes import Create, Update
from swarm.model.codec.plain import get_encoder
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster, Node
from swarm.model.specs import NodeDescription
from swarm.model.states import Role
from swarm.plan.requests.lookup import require_cluster
from swarm.plan.requests.transactions import check_manager_versions
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.tokens import CreateToken, LimitedTokenView
from tests.plan.members import RAFT_MEMBER
from tests.plan.requests.world import NOW, World

ROOT = pki.create_root_certificate(pki.generate_key(b"r" * pki.KEY_RANDOM_BYTES), bytes(pki.SERIAL_RANDOM_BYTES), 1.8e9)
ENTROPY = SeededEntropy("tokens")


@pytest.fixture
def world() -> World:
    made = World()
    made.apply((Update(evolve(require_cluster(made.store), root_certificate=ROOT)),))
    return made


def add_token(world: World, uses: int | None = 1, expires_s: float = 60.0) -> tuple[LimitedTokenView, str]:
    group, shown, text = create_token(world.store, CreateToken(Role.WORKER, expires_s, uses), NOW, ENTROPY)
    check_manager_versions(world.store, group)
    world.apply(group)
    return shown, text


def test_cluster_state_does_not_contain_the_token_secret(world: World) -> None:
    shown, text = add_token(world)
    assert list_token_views(world.store, NOW) == (shown,)
    assert (shown.uses_left, shown.expires_at) == (1, NOW + 60)
    stored = repr(get_encoder(Cluster)(require_cluster(world.store))) + repr(require_cluster(world.store))
    assert text[-25:] not in stored
    assert not views.redact_cluster(require_cluster(world.store)).limited_tokens


def test_token_is_removed_by_id_prefix(world: World) -> None:
    (first, _), (second, _) = add_token(world), add_token(world)
    with pytest.raises(SwarmError, match="there is no join token"):
        remove_tokens(world.store, (first.id, "zzzz"), NOW)
    group, removed = remove_tokens(world.store, (first.id[:12],), NOW)
    world.apply(group)
    assert removed == (first,)
    assert list_token_views(world.store, NOW) == (second,)
    assert list_token_views(world.store, Instant(NOW + 60)) == ()


@pytest.mark.parametrize(
    ("uses", "expires_s", "flag"),
    [(0, 60.0, "--uses"), (-1, 60.0, "--uses"), (10**9, 60.0, "--uses"), (1, 0.0, "--expires"), (1, float("nan"), "--expires")],
)  # fmt: skip
def test_invalid_limits_are_rejected(world: World, uses: int, expires_s: float, flag: str) -> None:
    with pytest.raises(SwarmError, match=flag) as caught:
        add_token(world, uses, expires_s)
    assert caught.value.code is ErrorCode.INVALID


def test_number_of_tokens_is_limited(world: World) -> None:
    for _ in range(TOKENS_MAX):
        add_token(world)
    with pytest.raises(SwarmError, match=f"already has {TOKENS_MAX}"):
        add_token(world)


def test_token_creation_fails_naming_an_outdated_manager(world: World) -> None:
    old = Node(NodeId("m0"), role=Role.MANAGER, manager=RAFT_MEMBER, description=NodeDescription("elder", version=3))
    world.apply((Create(old),))
    with pytest.raises(SwarmError, match="elder runs an older version"):
        add_token(world)
