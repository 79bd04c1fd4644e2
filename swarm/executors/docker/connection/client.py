"""The SDK's client without the user's logins, and with a larger connection pool. Importing this module loads the SDK.

The SDK reads `~/.docker/config.json` whenever a client is created. One entry that it cannot parse, for any registry,
would stop every call for every container, and a login renewed later would go unnoticed. So clients are created without
that file, and logins are read when an image is pulled (`docker/registry_credentials.py`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from docker import APIClient
from docker.transport import UnixHTTPAdapter
from docker.utils import kwargs_from_env

CONNECTIONS_MAX = 80
"""More than all threads that use an engine at once: calls, pulls, the event stream and readers of output."""


class Client(APIClient):
    """An `APIClient` that takes only the HTTP headers from the user's configuration, since engines behind a proxy may
    need them."""

    @property
    def _general_configs(self) -> dict[str, Any]:
        """Never empty, because the SDK would then read the file again."""
        return self._headers_only

    @_general_configs.setter
    def _general_configs(self, found: object) -> None:
        headers = found.get("HttpHeaders") if isinstance(found, dict) else None
        self._headers_only = {"auths": {}, "HttpHeaders": dict(headers) if isinstance(headers, dict) else {}}


class OneSocket(UnixHTTPAdapter):
    """Uses a connection again for any call. The SDK's own adapter keeps the connections of each URL apart, so every
    container would need new ones."""

    def get_connection(self, url: str | bytes, proxies: object = None) -> Any:
        """The only pool of connections."""
        return super().get_connection(self.socket_path)


def connect(env: Mapping[str, str], address: str, timeout_s: int) -> APIClient:
    """A client for the newest API version that the engine at `address` supports now. Blocks.

    Raises whatever the SDK raises.
    """
    settings = kwargs_from_env(environment=dict(env))
    settings["base_url"] = settings.get("base_url") or address
    client = Client(version="auto", timeout=timeout_s, max_pool_size=CONNECTIONS_MAX, **settings)
    if address.startswith("unix://"):
        client.trust_env = False  # a socket has no proxy; looking for one takes a fifth of a call's processor time
        client.get_adapter(client.base_url).close()
        path = address.removeprefix("unix://")
        client.mount("http+docker://", OneSocket(path, timeout_s, max_pool_size=CONNECTIONS_MAX))
    return client
