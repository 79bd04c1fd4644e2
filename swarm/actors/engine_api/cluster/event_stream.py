"""Streams the cluster's events as newline-delimited JSON."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing

import trio

from swarm.actors.control.streams.event_watch import stream_new_events
from swarm.actors.control.user_replies import filter_object
from swarm.actors.control.user_reply_fields import is_visible_event
from swarm.actors.engine_api.cluster.answers import parse_time_parameter
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.cluster.visible import VisibleView
from swarm.docker_api.event_json import PAST_EVENTS_MAX, ApiEvent, convert_events
from swarm.docker_api.filters import Filters, parse_filters_with_any_keys
from swarm.docker_api.service_json import encode_compact_json
from swarm.http.values import JSON_CONTENT_TYPE, HandlerResult, HttpRequest, Response
from swarm.model.ids import Instant
from swarm.model.users import User
from swarm.plan.cluster_events import ClusterEvent, EventSubject
from swarm.runtime.errors import SwarmError


async def stream_events(cluster: ClusterClient, request: HttpRequest) -> HandlerResult:
    """Stream past events from `since`, if given, and then new events until the client disconnects or `until` is reached."""
    filters = parse_filters_with_any_keys(request.get_query_value("filters"))
    since, until = parse_time_parameter(request, "since"), parse_time_parameter(request, "until")
    view: object = await cluster.view()  # fails on a worker, before the response starts
    user = view.user if isinstance(view, VisibleView) else None  # the connection is closed if their permissions change
    return Response(200, (("Content-Type", JSON_CONTENT_TYPE),), _generate_lines(cluster, user, filters, since, until))


async def _generate_lines(
    cluster: ClusterClient, user: User | None, filters: Filters, since: Instant | None, until: Instant | None
) -> AsyncGenerator[bytes, None]:
    manager = cluster.manager
    end = math.inf if until is None else trio.current_time() + until - cluster.node.clock.now()
    journal, last = manager.journal(), manager.journal().newest
    if since is not None:
        past = [event for event in journal.list_since(manager.view(), since) if until is None or event.at <= until]
        yield _encode_events([*_convert_visible_events(past, user)][-PAST_EVENTS_MAX:], filters)
    try:
        async with aclosing(stream_new_events(manager.store, manager.journal, last, end)) as items:
            async for item in items:
                yield _encode_events(_convert_visible_events(item.events, user), filters)
    except (SwarmError, trio.EndOfChannel):
        return  # this node is no longer a manager


def _convert_visible_events(events: Iterable[ClusterEvent], user: User | None) -> Iterable[ApiEvent]:
    """Convert cluster events to Docker's format. Events about users are dropped because Docker has no such event type.
    `user` is None for an admin.
    """
    if user is not None:
        events = [filter_object(user, event) for event in events if is_visible_event(user, event)]
    return convert_events([event for event in events if event.subject != EventSubject.USER])


def _encode_events(events: Iterable[ApiEvent], filters: Filters) -> bytes:
    return b"".join(encode_compact_json(event.json) + b"\n" for event in events if event.matches(filters))
