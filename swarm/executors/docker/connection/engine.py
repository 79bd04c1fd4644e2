"""Wraps the Docker SDK for one engine, so that no other module has to handle the SDK's exceptions.

The SDK blocks, so calls run in bounded thread pools. Calls are short, and none waits for a container; a single event
stream serves that purpose. A mutating call is never abandoned, since a container created after its task was removed
would leak. A canceled caller therefore waits for at most the call's own timeout.

An SDK exception never means that a container has exited. Each one is converted to an `ExecutorError`, and only an
explicit rejection by the engine is non-retryable.
"""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from operator import methodcaller
from typing import TYPE_CHECKING, Any, Literal, TypeAlias, TypeVar

import trio

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.ports import threads
from swarm.ports.network.engine_net import dial_engine, get_engine_address, has_engine
from swarm.ports.network.sockets import PERMISSION_DENIED_MESSAGE, probe_socket_address
from swarm.ports.storage import disk

if TYPE_CHECKING:
    from docker import APIClient

Result = TypeVar("Result")
EngineObjectKind: TypeAlias = Literal["container", "image", "network", "volume"]

WRITE_THREADS_MAX = 8
"""The maximum number of concurrent mutating calls to the engine. Raising the limit to 16 or 30 did not make containers
start any faster.
"""
READ_THREADS_MAX = 8
"""The maximum number of concurrent read-only calls. Reads have their own pool, so that inspecting a running container
does not wait for other containers to start.
"""
REMOVAL_THREADS_MAX = 2
"""The maximum number of concurrent removals of exited containers. Nothing waits for removals, so starts and stops take
priority.
"""
CALL_TIMEOUT_S = 60
"""Seconds after which the engine is considered hung. Creating and starting a container can take several seconds on a
busy host.
"""
HTTP_BAD_REQUEST = 400
"""The HTTP status that the engine returns for an unsupported API version, among other errors."""
LOGGED_SDK_ERRORS_MAX = 100
"""The maximum number of distinct unexpected SDK errors whose traceback is logged."""

log = logging.getLogger("swarm.docker")


class EngineRefused(ExecutorError):
    """Raised when the engine rejects a call. `status` is the HTTP status code."""

    def __init__(self, text: str, status: int) -> None:
        super().__init__(text)
        self.status = status

    @property
    def is_missing(self) -> bool:
        """True if the container, image, or volume does not exist."""
        return self.status == 404

    @property
    def is_conflict(self) -> bool:
        """True if a name is already in use, or the container is not in the state that the call requires."""
        return self.status == 409


class Engine:
    """A client for the engine selected by `env` (DOCKER_HOST, DOCKER_TLS_VERIFY, DOCKER_CERT_PATH), or for the host's
    default engine.
    """

    def __init__(self, env: Mapping[str, str]) -> None:
        self._env = dict(env)
        self._change_limiter = trio.CapacityLimiter(WRITE_THREADS_MAX)
        self._read_limiter = trio.CapacityLimiter(READ_THREADS_MAX)
        self._removal_limiter = trio.CapacityLimiter(REMOVAL_THREADS_MAX)
        self._poll_limiter = trio.CapacityLimiter(1)
        self._late_poll_results: dict[str, Any] = {}
        """The results of `poll` calls that arrived after their caller had timed out, keyed by the `what` argument of
        `poll`.
        """
        self._client: APIClient | None = None
        self._client_lock = threading.Lock()
        """The lock that guards updates of `_client`."""
        self._logged_errors: set[str] = set()

    @property
    def address(self) -> str:
        return get_engine_address(self._env)

    async def dial(self) -> trio.abc.HalfCloseableStream | None:
        """Open a raw connection without the SDK. Return None if the engine does not respond or requires TLS."""
        return await dial_engine(self._env)

    @property
    def api(self) -> APIClient:
        """The blocking SDK client, created on first use from any thread. Raises `TemporaryError` if the engine is
        unreachable.
        """
        return self._client or self._reconnect(None)

    def ask(self, function: Callable[[APIClient], Result], *, failing_is_final: bool = False) -> Result:
        """Call `function` with the SDK client in the current thread and return its result. This method blocks, and
        raises the same errors as `call`.

        After an engine upgrade or downgrade, the engine may reject the API version in use. The rejection happens before
        the operation is performed, so the call is safely retried with the version that the engine now supports.
        """
        api = self.api
        try:
            with self.translate_errors(failing_is_final=failing_is_final):
                return function(api)
        except EngineRefused as refused:
            if refused.status != HTTP_BAD_REQUEST:
                raise
            renewed = self._reconnect(api)
            # The API version has not changed, so the request itself was invalid.
            if renewed.api_version == api.api_version:
                raise
        with self.translate_errors(failing_is_final=failing_is_final):
            return function(renewed)

    def _reconnect(self, stale_client: APIClient | None) -> APIClient:
        """Return a client that is newer than `stale_client` and uses the engine's current API version.

        The socket is checked before the SDK is imported, so that a host without an engine does not pay for the import.
        """
        with self._client_lock:
            # Another thread may have replaced `last` while this one waited for the lock.
            if self._client is None or self._client is stale_client:
                reason = probe_socket_address(self.address)
                if reason:
                    raise self._make_unreachable_error(reason)
                with self.translate_errors():
                    from swarm.executors.docker.connection.client import connect

                    self._client = connect(self._env, self.address, CALL_TIMEOUT_S)
                if stale_client is not None:
                    stale_client.close()  # closes idle connections; active ones close when they finish
            return self._client

    async def poll(self, what: str, function: Callable[[APIClient], Result]) -> Result:
        """Read information about the engine itself. This method is intended for callers that poll with a short timeout.

        If the engine hangs, the worker thread stays busy after the caller has timed out. All polls therefore share one
        thread, so that they cannot use up the threads that tasks need. A result that arrives after its caller has timed
        out is returned to the next caller that passes the same `what`.
        """

        def read(api: APIClient) -> Result:
            if what not in self._late_poll_results:
                self._late_poll_results[what] = function(api)
            result: Result = self._late_poll_results[what]
            return result

        result = await self._run_in_thread(read, self._poll_limiter, is_read=True)
        self._late_poll_results.pop(what, None)
        return result

    look = poll  # the released name

    async def call(
        self,
        function: Callable[[APIClient], Result],
        *,
        failing_is_final: bool = False,
        is_read: bool = False,
        is_removal: bool = False,
    ) -> Result:
        """Run `function` in a worker thread and return its result. Raises `ExecutorError` if the engine rejects the
        call or does not respond.

        With `failing_is_final`, server errors (status 5xx) are also treated as rejections, because the engine returns
        them for containers that cannot be created or started, such as when a port is in use or a device is missing.
        With `is_read`, the call has no side effects, so a canceled caller does not wait for it. With `is_removal`, the
        call has lower priority than other mutating calls.
        """
        limiter = self._change_limiter
        if is_read or is_removal:
            limiter = self._read_limiter if is_read else self._removal_limiter
        return await self._run_in_thread(function, limiter, failing_is_final=failing_is_final, is_read=is_read)

    async def inspect(self, kind: EngineObjectKind, name: str) -> dict[str, Any]:
        """Inspect an engine object by name or ID. Raises the same errors as `call`."""
        info: dict[str, Any] = await self.call(methodcaller(f"inspect_{kind}", name), is_read=True)
        return info

    async def find(self, kind: EngineObjectKind, name: str) -> dict[str, Any] | None:
        """Inspect an engine object by name or ID, or return None if it does not exist."""
        try:
            return await self.inspect(kind, name)
        except EngineRefused as error:
            if error.is_missing:
                return None
            raise

    async def _run_in_thread(
        self,
        function: Callable[[APIClient], Result],
        limiter: trio.CapacityLimiter,
        *,
        failing_is_final: bool = False,
        is_read: bool,
    ) -> Result:
        ask = partial(self.ask, function, failing_is_final=failing_is_final)
        return await threads.run_sync(ask, limiter=limiter, abandon_on_cancel=is_read)

    @contextmanager
    def translate_errors(self, *, failing_is_final: bool = False) -> Iterator[None]:
        """Convert any exception raised in the block to an `ExecutorError`. Raise `EngineRefused` if the engine rejected
        the call, or `TemporaryError` if there was no valid response.
        """
        try:
            yield
        except (ExecutorError, trio.RunFinishedError):
            raise
        except Exception as error:
            raise self._translate_error(error, failing_is_final=failing_is_final) from None

    def _translate_error(self, error: Exception, *, failing_is_final: bool) -> ExecutorError:
        import http.client

        import docker.errors
        import urllib3.exceptions

        if isinstance(error, docker.errors.APIError):
            return _translate_api_error(error, failing_is_final=failing_is_final)
        cause = _find_root_cause(error) if isinstance(error, docker.errors.DockerException) else error
        is_unreachable = isinstance(cause, OSError | urllib3.exceptions.HTTPError | http.client.HTTPException)
        # a JSON decoding error is both an OSError and a ValueError
        if is_unreachable and not isinstance(cause, ValueError):
            return self._make_unreachable_error(_describe_root_cause(error))
        return self._make_unexpected_error(error)

    def _make_unreachable_error(self, reason: str) -> TemporaryError:
        if not has_engine(self._env):
            return TemporaryError("no Docker Engine was found on this host; only container tasks require one")
        return TemporaryError(
            f"the Docker Engine at {self.address} is not responding ({reason}); "
            + suggest_remedy(reason, "check that the engine is running with `systemctl status docker`")
        )

    def _make_unexpected_error(self, error: Exception) -> TemporaryError:
        """Return the error to raise for an unexpected SDK exception, and log the traceback of each distinct exception once."""
        text = f"{type(error).__name__}: {_describe_root_cause(error)}"
        if text not in self._logged_errors and len(self._logged_errors) < LOGGED_SDK_ERRORS_MAX:
            self._logged_errors.add(text)
            log.error("the Docker SDK failed", exc_info=error)
        return TemporaryError(f"the Docker Engine at {self.address} cannot be used ({text})")


def apply_docker_context(env: Mapping[str, str]) -> dict[str, str]:
    """Return `env` with the engine address from the current Docker context, unless `env` already names an engine.

    The context is the one selected with `docker context use`; its engine may be rootless or in a virtual machine.
    Raises `ExecutorError` if the context does not exist.
    """
    from docker.context.config import get_current_context_name, get_meta_file, get_tls_dir

    name = env.get("DOCKER_CONTEXT") or get_current_context_name()
    if env.get("DOCKER_HOST") or not name or name == "default":
        return dict(env)
    try:
        host = json.loads(disk.read_bytes(get_meta_file(name)))["Endpoints"]["docker"]["Host"]
    except (OSError, ValueError, KeyError, TypeError):
        raise ExecutorError(
            f"Docker context {name} does not exist; list the available contexts with `docker context ls`"
        ) from None
    keys = get_tls_dir(name, "docker")
    secured = {"DOCKER_TLS_VERIFY": "1", "DOCKER_CERT_PATH": keys} if disk.is_directory(keys) else {}
    return {**env, "DOCKER_HOST": str(host), **secured}


def suggest_remedy(why: str, otherwise: str) -> str:
    """Return advice for fixing a failed connection to the engine. `why` is the reason reported by `probe_socket_address`.

    If the user lacks permission to use the engine, explain how to get access. For any other reason, return `otherwise`.
    """
    if why == PERMISSION_DENIED_MESSAGE:
        return "grant access with `sudo usermod -aG docker $USER`, then log in again"
    return otherwise


def _translate_api_error(error: Any, *, failing_is_final: bool) -> ExecutorError:
    status = int(error.response.status_code) if error.response is not None else 500
    text = str(error.explanation or error)
    if isinstance(error.explanation, bytes):
        text = error.explanation.decode("utf-8", "replace")
    if status >= 500 and not failing_is_final:
        return TemporaryError(f"the Docker Engine failed: {text.strip()}")
    return EngineRefused(f"the Docker Engine refused: {text.strip()}", status)


def _find_root_cause(error: BaseException) -> BaseException:
    """Return the root cause of an exception that libraries may have wrapped several times."""
    while (inner := error.__cause__ or error.__context__) is not None:
        error = inner
    return error


def _describe_root_cause(error: BaseException) -> str:
    """Return a short description of an exception's root cause."""
    error = _find_root_cause(error)
    return (getattr(error, "strerror", None) or str(error) or type(error).__name__).strip()
