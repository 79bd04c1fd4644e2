"""Decides which requests a rehearsal passes on to its engine. Pure.

The engine would start a standalone container or a build outside the rehearsal's firewall, and would push images. So only
requests that read, or that act on a container that already runs, are allowed.
"""

from __future__ import annotations

import re

from swarm.http.values import HttpRejection, HttpRequest

_ALLOWED_POST_PATTERN = re.compile(
    r"/containers/[\w.-]+/(?:exec|attach|stop|kill|wait|resize)|/exec/\w+/(?:start|resize)"
    r"|/images/(?:create|load)|/networks/create"
)
REHEARSAL_REJECTION = HttpRejection(
    403,
    "this cluster is a rehearsal, which has no effect outside its machine, so it does not pass this request to the "
    "Docker Engine; create a service, or use `swarm run`",
)


def is_allowed_in_rehearsal(request: HttpRequest) -> bool:
    """Return whether a rehearsal may pass the request to its engine."""
    return request.method in ("GET", "HEAD") or (
        request.method == "POST" and _ALLOWED_POST_PATTERN.fullmatch(request.path) is not None
    )
