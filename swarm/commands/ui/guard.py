"""Decides which requests `swarm ui` serves.

Any user on this host can connect to the port, and any web page can make a browser send requests to it. Therefore:

- Data requires the key from the link, which was shown only in the terminal. The page sends it in a header, which other
  sites cannot set. A cookie would also be sent to every other port on this host, and to whoever listens there.
- The Host header must be a name that no other site can have. This defeats DNS rebinding.
- The page's own files need no key and contain no data. Other sites cannot frame or read them.
"""

from __future__ import annotations

from hmac import compare_digest

from swarm.http.values import Headers, HttpRejection, HttpRequest

LOOPBACK_NAMES = frozenset(("localhost", "127.0.0.1", "[::1]"))
"""The host names that can only refer to this host. The port is not checked, since it may differ behind `ssh -L`."""
AUTH_SCHEME_PREFIX = "Bearer "
SECURITY_HEADERS: Headers = (
    (
        "Content-Security-Policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
        "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cache-Control", "no-store"),
)
"""The security headers sent with every response. They allow scripts to load only from this package's files, and prevent
scripts from inserting text as HTML.
"""


def check_request(request: HttpRequest, key: str, *, is_public: bool) -> HttpRejection | None:
    """Return the reason to reject a request, or None to serve it. `is_public` is set for the page's own files."""
    host = request.header("Host").lower()
    name = host.rpartition(":")[0] if ":" in host.rpartition("]")[2] else host
    if name not in LOOPBACK_NAMES:
        return HttpRejection(403, "this page is only served as localhost: open the link that `swarm ui` printed")
    origin = request.header("Origin").lower()
    if origin and origin.partition("://")[2] != host:
        return HttpRejection(403, "cross-origin requests are not allowed")
    if is_public:
        return None
    given = request.header("Authorization")
    if not given.startswith(AUTH_SCHEME_PREFIX) or not compare_digest(
        given.removeprefix(AUTH_SCHEME_PREFIX).encode(), key.encode()
    ):
        return HttpRejection(401, "this link has expired: run `swarm ui` again, and open the new link that it prints")
    return None
