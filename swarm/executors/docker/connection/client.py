"""Creates an SDK client that ignores the user's registry credentials and has a larger connection pool. Importing this
module imports the SDK.

The SDK reads `~/.docker/config.json` whenever a client is created. A single entry that it cannot parse, for any
registry, would break every call for every container, and credentials that are renewed later would be missed. Clients
are therefore created without that file, and credentials are read when an image is pulled
(`docker/registry_credentials.py`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from docker import APIClient
from docker.transport import UnixHTTPAdapter
from docker.utils import kwargs_from_env

CONNECTIONS_MAX = 80
"""The size of the connection pool. It exceeds the number of threads that can use an engine at once: calls, pulls, the
event stream, and log readers.
"""


class CredentialFreeClient(APIClient):
    """An `APIClient` that ignores everything in the user's Docker configuration except the HTTP headers. An engine
    behind a proxy may require those headers.
    """

    @property
    def _general_configs(self) -> dict[str, Any]:
        """The SDK's configuration, reduced to the HTTP headers. The dict is never empty, because an empty dict would
        make the SDK reread the configuration file.
        """
        return self._headers_only

    @_general_configs.setter
    def _general_configs(self, loaded_config: object) -> None:
        headers = loaded_config.get("HttpHeaders") if isinstance(loaded_config, dict) else None
        self._headers_only = {"auths": {}, "HttpHeaders": dict(headers) if isinstance(headers, dict) else {}}


class SharedPoolAdapter(UnixHTTPAdapter):
    """An adapter that shares one connection pool among all requests. The SDK's adapter keeps a pool per URL, so every
    container would need new connections.
    """

    def get_connection(self, url: str | bytes, proxies: object = None) -> Any:
        """Return the shared connection pool, regardless of the URL."""
        return super().get_connection(self.socket_path)


def connect(env: Mapping[str, str], address: str, timeout_s: int) -> APIClient:
    """Return a client for the newest API version that the engine at `address` supports. This call blocks.

    Exceptions from the SDK are not translated.
    """
    settings = kwargs_from_env(environment=dict(env))
    settings["base_url"] = settings.get("base_url") or address
    client = CredentialFreeClient(version="auto", timeout=timeout_s, max_pool_size=CONNECTIONS_MAX, **settings)
    if address.startswith("unix://"):
        client.trust_env = False  # a Unix socket has no proxy; the proxy lookup costs a fifth of a call's CPU time
        client.get_adapter(client.base_url).close()
        path = address.removeprefix("unix://")
        client.mount("http+docker://", SharedPoolAdapter(path, timeout_s, max_pool_size=CONNECTIONS_MAX))
    return client
