"""Decides what requests about the cluster's settings, join tokens and lock change. Pure, except for the new keys.

Managers follow the lock on their own (`actors/manager/lock.py`).
"""

from __future__ import annotations

from attrs import evolve

from swarm.ca.unlock_key import UNLOCK_KEY_BYTES, unlock_key_text
from swarm.model.changes import Group, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Version
from swarm.model.objects import Cluster, JoinTokens, ManagerLock
from swarm.model.rules.validate import settings_problems
from swarm.model.specs import ClusterSettings
from swarm.model.states import Role
from swarm.model.store.view import StoreView
from swarm.model.versions import LOCKED_MANAGERS
from swarm.plan.requests.lookup import the_cluster
from swarm.plan.requests.parameters import Entropy
from swarm.plan.requests.published_ports import check_data_path
from swarm.plan.requests.transactions import older_managers, out_of_date
from swarm.plan.requests.views import UnlockKeyView


def rotate_token(view: StoreView, role: Role, fresh: str) -> Group:
    """The group that replaces a role's join token."""
    cluster = the_cluster(view)
    tokens = cluster.tokens
    rotated = JoinTokens(
        worker=fresh if role is Role.WORKER else tokens.worker,
        manager=fresh if role is Role.MANAGER else tokens.manager,
    )
    return (Update(evolve(cluster, tokens=rotated)),)


def update_settings(view: StoreView, version: Version, settings: ClusterSettings, entropy: Entropy) -> Group:
    """The group that replaces the cluster's settings. Those that use them read them from the store."""
    cluster = the_cluster(view)
    if cluster.version != version:
        raise out_of_date("the cluster")
    wrong = settings_problems(settings)
    if wrong:
        raise SwarmError(ErrorCode.INVALID, "; ".join(wrong))
    if settings.data_path_port != cluster.settings.data_path_port:
        check_data_path(view, settings.data_path_port)
    return (Update(with_lock(view, evolve(cluster, settings=settings), entropy)),)


def with_lock(view: StoreView, cluster: Cluster, entropy: Entropy) -> Cluster:
    """The cluster with the lock that its settings demand: a new key when it becomes locked, none when it becomes unlocked."""
    if cluster.settings.autolock == bool(cluster.lock.key):
        return cluster
    older = older_managers(view, LOCKED_MANAGERS) if cluster.settings.autolock else ()
    if older:
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"managers cannot be locked yet: an older version of swarm runs on {', '.join(older)}",
            {"hint": "upgrade every manager first; if one is permanently lost, run swarm node rm --force NAME"},
        )
    key = entropy.bytes(UNLOCK_KEY_BYTES) if cluster.settings.autolock else b""
    return evolve(cluster, lock=ManagerLock(cluster.lock.generation + 1, key))


def rotate_unlock_key(cluster: Cluster, entropy: Entropy) -> Group:
    """The group that replaces the unlock key. PRECONDITION when managers are not locked."""
    if not cluster.lock.key:
        raise SwarmError(
            ErrorCode.PRECONDITION,
            "managers are not locked, so there is no unlock key",
            {"hint": "swarm cluster update --autolock locks them"},
        )
    lock = ManagerLock(cluster.lock.generation + 1, entropy.bytes(UNLOCK_KEY_BYTES))
    return (Update(evolve(cluster, lock=lock)),)


def show_unlock_key(cluster: Cluster) -> UnlockKeyView:
    """The present key; empty if managers are not locked."""
    return UnlockKeyView(unlock_key_text(cluster.lock.key) if cluster.lock.key else "")
