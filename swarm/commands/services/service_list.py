"""Implements `swarm svc ls`.

This is the most frequently run command, so it has a module of its own and does not load the code that builds and
changes specs.
"""

from __future__ import annotations

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context
from swarm.commands.common.listing import Listing
from swarm.commands.tables import SERVICES_HEADER, format_mode, format_service_row
from swarm.wire.messages.control import ListServices, ServiceView

OUTDATED_WARNING = (
    "these replica counts may be outdated, because the managers have not yet saved recent changes; "
    "run `swarm status` on each manager to see why"
)
SERVICE_LISTING = Listing[ServiceView](
    SERVICES_HEADER,
    lambda views: map(format_service_row, views),
    lambda view: view.service.id,
    {
        "id": lambda view: [view.service.id],
        "name": lambda view: [view.service.spec.name],
        "mode": lambda view: [format_mode(view.service.spec.mode)],
        "label": lambda view: listing.format_labels(view.service.spec.labels),
    },
)


def list_services(context: Context, stale: bool) -> None:
    """Print all services. With `stale`, a manager answers from its own state without asking the leader."""
    views = context.ask(ListServices(stale=stale))
    listing.show_list(context, views, SERVICE_LISTING)
    if any(view.is_outdated for view in views):
        output.warn([OUTDATED_WARNING])
