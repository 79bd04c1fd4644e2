"""Creates an SDK client that ignores the user's registry credentials and has a larger connection pool. Importing this
module imports the SDK.

The SDK reads `~/.docker/config.json` whenever a client is created. A single entry that it cannot parse, for any
registry, would break every call for every container, and credentials that are renewed later would be missed. Clients
are therefore created without that file, and credentials are read when an image is pulled
(`docker/registry_credentials.py`).
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any, cast

from docker import APIClient
from docker.transport.unixconn import UnixHTTPAdapter, UnixHTTPConnection, UnixHTTPConnectionPool
from docker.utils import kwargs_from_env
from requests.adapters import BaseAdapter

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

    def mount(self, prefix: str, adapter: BaseAdapter) -> None:
        """Mount the adapter, or a `SharedPoolAdapter` in place of the SDK's adapter for Unix sockets. Replacing it after
        the constructor would be too late, because the constructor already asks the engine for its version.
        """
        if type(adapter) is UnixHTTPAdapter:
            adapter = SharedPoolAdapter(adapter.socket_path, adapter.timeout, max_pool_size=adapter.max_pool_size)
            self.trust_env = False  # a Unix socket has no proxy; the proxy lookup costs a fifth of a call's CPU time
        super().mount(prefix, adapter)

    def _retrieve_server_version(self) -> str:
        """Return the engine's API version. On failure, close the client, which the constructor's caller never gets."""
        with ExitStack() as on_failure:
            on_failure.callback(self.close)
            version: str = cast("Any", super())._retrieve_server_version()
            on_failure.pop_all()
        return version


class _UnixConnection(UnixHTTPConnection):
    """A connection that closes its socket if it cannot connect. The SDK leaves that socket to the garbage collector."""

    def connect(self) -> None:
        with ExitStack() as on_failure:
            opened = on_failure.enter_context(socket.socket(socket.AF_UNIX))
            opened.settimeout(self.timeout)
            opened.connect(self.unix_socket)
            on_failure.pop_all()
        self.sock = opened


class _UnixConnectionPool(UnixHTTPConnectionPool):
    def _new_conn(self) -> Any:
        return _UnixConnection(self.base_url, self.socket_path, cast("int", self.timeout))


class SharedPoolAdapter(UnixHTTPAdapter):
    """An adapter that shares one connection pool among all requests. The SDK's adapter keeps a pool per URL, so every
    container would need new connections.
    """

    def get_connection(self, url: str | bytes, proxies: object = None) -> Any:
        """Return the shared connection pool, regardless of the URL."""
        path = self.socket_path
        with self.pools.lock:
            if path not in self.pools:
                self.pools[path] = _UnixConnectionPool(path, path, self.timeout, self.max_pool_size)
            return self.pools[path]


def connect(env: Mapping[str, str], address: str, timeout_s: int) -> APIClient:
    """Return a client for the newest API version that the engine at `address` supports. This call blocks.

    Exceptions from the SDK are not translated.
    """
    settings = kwargs_from_env(environment=dict(env))
    settings["base_url"] = settings.get("base_url") or address
    return CredentialFreeClient(version="auto", timeout=timeout_s, max_pool_size=CONNECTIONS_MAX, **settings)
