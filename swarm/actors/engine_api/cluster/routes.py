"""The paths that the cluster answers.

`/info`, `/networks` and `/events` are answered here for the cluster alone. `engine_api/front.py` adds the engine's part.
A handler may raise `SwarmError`, which becomes a status (`engine_api/refusals.py`).

What the handlers need is loaded for the first request, since most nodes never get one.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.actors.engine_api.cluster.cluster import ClusterClient
from swarm.http.routes import Route


def cluster_routes(cluster: ClusterClient) -> Iterator[Route]:
    """The table of a node."""
    from swarm.actors.engine_api.cluster.event_stream import Events
    from swarm.actors.engine_api.cluster.logs import Logs
    from swarm.actors.engine_api.cluster.reads import Reads
    from swarm.actors.engine_api.cluster.service_writes import ServiceWrites
    from swarm.actors.engine_api.cluster.volume_writes import Volumes
    from swarm.actors.engine_api.cluster.writes import Writes

    writes = ServiceWrites(cluster), Writes(cluster), Volumes(cluster)
    for group in (Reads(cluster), *writes, Logs(cluster), Events(cluster)):
        yield from group.routes()
