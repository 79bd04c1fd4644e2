"""The cluster's events as a stream of JSON objects, one per line."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing

import trio

from swarm.actors.control.streams.event_watch import new_events
from swarm.actors.control.user_replies import filter_object
from swarm.actors.control.user_reply_fields import is_visible_event
from swarm.actors.engine_api.cluster.answers import read_time
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.cluster.visible import VisibleView
from swarm.docker_api.event_json import PAST_MAX, ApiEvent, api_events
from swarm.docker_api.filters import Filters, read_any_filters
from swarm.docker_api.service_json import compact
from swarm.http.values import JSON_TYPE, Answer, HttpRequest, Response
from swarm.model.ids import Instant
from swarm.model.users import Person
from swarm.plan.cluster_events import ClusterEvent, Subject
from swarm.runtime.errors import SwarmError


async def events(cluster: ClusterClient, request: HttpRequest) -> Answer:
    """Past events from the time `since`, if given, then new ones until the client leaves, or until the time
    `until`."""
    filters = read_any_filters(request.value("filters"))
    since, until = read_time(request, "since"), read_time(request, "until")
    view: object = await cluster.view()  # refuses on a worker, before the answer begins
    user = view.user if isinstance(view, VisibleView) else None  # the connection ends if their rights change
    return Response(200, (("Content-Type", JSON_TYPE),), _lines(cluster, user, filters, since, until))


async def _lines(
    cluster: ClusterClient, user: Person | None, filters: Filters, since: Instant | None, until: Instant | None
) -> AsyncGenerator[bytes, None]:
    manager = cluster.manager
    end = math.inf if until is None else trio.current_time() + until - cluster.node.clock.now()
    journal, last = manager.journal(), manager.journal().newest
    if since is not None:
        past = [event for event in journal.since(manager.view(), since) if until is None or event.at <= until]
        yield _text([*_convert(past, user)][-PAST_MAX:], filters)
    try:
        async with aclosing(new_events(manager.store, manager.journal, last, end)) as items:
            async for item in items:
                yield _text(_convert(item.events, user), filters)
    except (SwarmError, trio.EndOfChannel):
        return  # this node is no longer a manager


def _convert(events: Iterable[ClusterEvent], user: Person | None) -> Iterable[ApiEvent]:
    """Return the events in Docker's form. Its API has none about users. `user` is None for an admin."""
    if user is not None:
        events = [filter_object(user, event) for event in events if is_visible_event(user, event)]
    return api_events([event for event in events if event.subject != Subject.USER])


def _text(events: Iterable[ApiEvent], filters: Filters) -> bytes:
    return b"".join(compact(each.json) + b"\n" for each in events if each.passes(filters))
