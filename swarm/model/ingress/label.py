"""Converts between a service's routes and the label `swarm.routes`, through which Docker clients read and write routes.

The label is never stored. It is converted to routes wherever a spec is written, and derived from the routes whenever a
Docker client reads one, so the two cannot disagree.

A version of swarm that predates routes may have stored an ordinary label with this name. Such a label is not converted
to routes until a user changes its value, so that an unrelated update neither fails nor exposes the service.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from attrs import evolve

from swarm.model.ingress.syntax import format_route, parse_route
from swarm.model.ingress.validation import ROUTES_PER_SERVICE_MAX
from swarm.model.labels import ROUTES_LABEL, STACK_LABEL
from swarm.model.specs import Labels, Route, ServiceSpec

LABEL_LENGTH_MAX = 512 << 10
"""The maximum length of the label's value, which is checked before the value is parsed."""
_SEPARATOR_PATTERN = re.compile(r"[ ;]|,(?![a-zA-Z][a-zA-Z_-]*=)")
"""The separators between routes: a space, a semicolon, or a comma that is not followed by `KEY=`."""


def split_routes_label(text: str) -> list[str]:
    """Split the label's value into the texts of its routes. Raises `ValueError` if the value is too large."""
    if len(text) > LABEL_LENGTH_MAX:
        raise ValueError(f"the value has {len(text)} characters; at most {LABEL_LENGTH_MAX} are allowed")
    compact = " ".join(text.split()).replace(", ", ",").replace(" ,", ",")
    texts = [*filter(None, _SEPARATOR_PATTERN.split(compact))]
    if len(texts) > ROUTES_PER_SERVICE_MAX:
        raise ValueError(f"the value has {len(texts)} routes; at most {ROUTES_PER_SERVICE_MAX} are allowed")
    return texts


def format_routes_label(routes: Sequence[Route]) -> str:
    """Return the value of the label for these routes."""
    return " ".join(map(format_route, routes))


def add_routes_label(spec: ServiceSpec) -> Labels:
    """Return the service's labels as Docker's clients see them, which includes `swarm.routes` if the service has routes."""
    return {**spec.labels, ROUTES_LABEL: format_routes_label(spec.routes)} if spec.routes else spec.labels


def apply_routes_label(spec: ServiceSpec, labels: Labels) -> ServiceSpec:
    """Return the spec with these labels, and with the routes that their `swarm.routes` label describes.

    This is the inverse of `add_routes_label`. If `labels` lacks that label, the result has no routes. A route whose
    text is unchanged keeps the fields that the leader assigned. Raises `ValueError` if the label's value is invalid.
    """
    other_labels = {key: value for key, value in labels.items() if key != ROUTES_LABEL}
    if labels.get(ROUTES_LABEL) == add_routes_label(spec).get(ROUTES_LABEL):
        return evolve(spec, labels=other_labels if spec.routes else labels)
    current = {format_route(route): route for route in spec.routes}
    try:
        texts = split_routes_label(labels.get(ROUTES_LABEL, ""))
        routes = tuple([current.get(text) or parse_route(text) for text in texts])
    except ValueError as error:
        raise ValueError(f"label {ROUTES_LABEL}: {error}") from None
    return evolve(spec, labels=other_labels, routes=routes)


def qualify_auth_secrets(spec: ServiceSpec, has_secret: Callable[[str], bool]) -> ServiceSpec:
    """Return the spec with each route's `auth` name prefixed with the service's stack, as in `shop_logins`, if
    `has_secret` finds a secret with the prefixed name.

    `docker stack deploy` prefixes the secrets of a Compose file with the stack's name, but it does not know that the
    `swarm.routes` label refers to them. Routes whose secret is already pinned to a version are left unchanged.
    """
    stack = spec.labels.get(STACK_LABEL)
    if not stack or not spec.routes:
        return spec
    routes = [
        evolve(route, auth=name)
        if route.auth and not route.auth_number and has_secret(name := f"{stack}_{route.auth}")
        else route
        for route in spec.routes
    ]
    return evolve(spec, routes=tuple(routes))
