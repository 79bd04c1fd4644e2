"""Reads `x-copies` of a Compose file's volumes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.commands.compose.place import Place
from swarm.model.copies import OnLoss
from swarm.model.durations import duration_s
from swarm.model.mounts import is_on_one_node, local_volumes
from swarm.model.specs import ANYWHERE, Mount, ServiceSpec
from swarm.wire.messages.volumes import SetCopies

COPIES = "x-copies"
SECTION = f"volumes.NAME.{COPIES}"


def problems(wanted: Iterable[SetCopies], specs: Iterable[ServiceSpec]) -> Iterator[str]:
    """What keeps services from starting from a copy by themselves."""
    names = {one.name for one in wanted if one.on_loss is OnLoss.COPY}
    for spec in specs:
        if not spec.at_most_one and (found := sorted(names & local_volumes(spec))):
            yield f"service {spec.name} needs x-at-most-one: true, since volume {found[0]} has on_loss: copy"


def copies(place: Place, volume: Mount) -> Iterator[SetCopies]:
    """How the volume is to be copied, if the file says it."""
    if place.value is None:
        return
    if not is_on_one_node(volume) or ANYWHERE in volume.options:
        place.refuse("only a volume whose data are on one node, and which its tasks follow, has copies")
    fields = place.fields(SECTION)
    on_loss = fields["on_loss"].choice(OnLoss, OnLoss.WAIT) if "on_loss" in fields else None
    yield SetCopies(
        volume.source, fields["count"].number(1), fields["every"].read(duration_s, None), on_loss, may_create=True
    )
