"""Decides which requests `swarm ui` answers. Pure.

Everyone on this machine can connect to the port, and every page that a browser opens can make it send requests there. So:

- Data needs the key from the link, which only the terminal showed. The page sends it in a header, which pages of other sites
  cannot set. A cookie would also go to every other port of this machine, and to whoever listens there.
- The request has to name this machine by a name that no other site can have. A site whose own name suddenly leads here
  (DNS rebinding) is refused.
- What needs no key, the page's own files, has no data in it. Other sites cannot put it into a frame or read it.
"""

from __future__ import annotations

from hmac import compare_digest

from swarm.http.values import Headers, HttpRequest, Refusal

OWN_NAMES = frozenset(("localhost", "127.0.0.1", "[::1]"))
"""Names under which a browser reaches this machine, and nothing else. The port may be another one, as behind `ssh -L`."""
SCHEME = "Bearer "
HEADERS: Headers = (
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
"""Sent with every answer. Scripts come from files of the package only, and cannot turn text into markup."""


def refusal_of(request: HttpRequest, key: str, *, is_public: bool) -> Refusal | None:
    """Why a request gets nothing; None for one that is answered. `is_public` is set for the page's own files."""
    host = request.header("Host").lower()
    name = host.rpartition(":")[0] if ":" in host.rpartition("]")[2] else host
    if name not in OWN_NAMES:
        return Refusal(403, "this page is only served as localhost: open the link that swarm ui printed")
    origin = request.header("Origin").lower()
    if origin and origin.partition("://")[2] != host:
        return Refusal(403, "this request comes from a page of another site")
    if is_public:
        return None
    given = request.header("Authorization")
    if not given.startswith(SCHEME) or not compare_digest(given.removeprefix(SCHEME).encode(), key.encode()):
        return Refusal(401, "this link has ended: run swarm ui again, and open its new link")
    return None
