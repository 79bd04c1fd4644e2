"""Turns a recovered state into a rehearsal, and keeps operators from undoing that. Pure.

`actors/node/rehearsal_ports.py` enforces the isolation. The rules here keep the cluster from attempting what would
fail there, and give the operator a reason.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.alerts import Webhook
from swarm.model.backups.targets import BackupTarget
from swarm.model.changes import Create, Transaction, Update
from swarm.model.cluster import Cluster, JoinTokens
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import IdGenerator
from swarm.model.store.view import StoreView
from swarm.model.text.rehearsals import END_REHEARSAL_HINT
from swarm.model.volumes.local import VolumeLineage
from swarm.model.volumes.markers import start_generation
from swarm.plan.volumes.lineage import get_lineage, resolve_lineage


def is_rehearsal(view: StoreView) -> bool:
    """Return whether this cluster was created by `swarm recover --rehearse`. The answer never changes."""
    return view.cluster is not None and view.cluster.is_rehearsal


def mark_as_rehearsal(cluster: Cluster, root_certificate: bytes, root_key: bytes, tokens: JoinTokens) -> Cluster:
    """Return the cluster as a rehearsal with its own root CA.

    The original cluster and the rehearsal then accept none of each other's certificates and tokens, and the rehearsal
    needs no external CA.
    """
    return evolve(
        cluster,
        is_rehearsal=True,
        root_certificate=root_certificate,
        root_key=root_key,
        tokens=tokens,
        rotation=None,
        signers=(),
    )


def separate_volumes(view: StoreView, ids: IdGenerator) -> Transaction:
    """Return the changes that give each volume an identity that is unrelated to the original's, but the same backups.

    The rehearsal's directories outlive it. With the original's identity, a real recovery on this machine would take them
    for newer data than the backup, and so would the original cluster if the machine joined it.
    """
    changes = []
    for volume in view.volumes.all():
        if volume.homes and volume.homes[0].generation is not None:
            generation, record = start_generation(ids.new()), volume.lineage
            former = () if record is None else record.former
            lineage = VolumeLineage(generation.volume_id, get_lineage(volume), resolve_lineage(volume, ""), former)
            primary = evolve(volume.homes[0], generation=generation, is_extra=False)
            changes.append(Update(evolve(volume, homes=(primary,), lineage=lineage)))
    return tuple(changes)


def make_rehearsal_error(action: str) -> SwarmError:
    """Return the error for an action that a rehearsal refuses, such as `add nodes`."""
    text = f"this cluster is a rehearsal, which has no effect outside its machine, so it cannot {action}"
    return SwarmError(ErrorCode.PRECONDITION, text, {"hint": END_REHEARSAL_HINT})


def check_rehearsal_changes(view: StoreView, transaction: Transaction) -> None:
    """Raise PRECONDITION if the transaction would connect a rehearsal to something outside its machine."""
    for change in transaction if is_rehearsal(view) else ():
        match change.object if isinstance(change, Create | Update) else None:
            case BackupTarget(is_read_only=False):
                raise make_rehearsal_error("write to a backup target")
            case Webhook():
                raise make_rehearsal_error("post to a webhook")
            case Cluster() as cluster if cluster.active_signers:
                raise make_rehearsal_error("use an external CA")
