"""Talks to one Docker Engine through its SDK. No other module has to know the SDK's exceptions.

The SDK blocks, so calls run in a bounded pool of threads. They are short, and none waits for a container: one event
stream is used for that. A call that changes something is never abandoned, since a container created after its task was
removed would be left behind. So a cancelled caller waits at most for the call's own timeout.

No exception of the SDK means that a container has ended. So every one becomes an `ExecutorError`, and only a refusal in
the engine's own words is final.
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
from swarm.ports.network.engine_net import address_of, dial_engine, has_engine
from swarm.ports.network.sockets import NOT_PERMITTED, why_nobody_answers
from swarm.ports.storage import disk

if TYPE_CHECKING:
    from docker import APIClient

Result = TypeVar("Result")
Kind: TypeAlias = Literal["container", "image", "network", "volume"]

CHANGES_MAX = 8
"""Threads that let the engine change something at once. With 16 or 30, containers start no sooner."""
READS_MAX = 8
"""Threads that ask it something at once. They are apart, so that a question about a running container does not wait until
others have started."""
REMOVALS_MAX = 2
"""Threads that remove containers which have ended. Nobody waits for those, but for others that start or stop."""
CALL_TIMEOUT_S = 60
"""Creating and starting a container takes seconds on a busy machine. If a call takes longer than this, the engine
hangs."""
BAD_REQUEST = 400
"""Among other things, the engine's answer to an API version that it does not support."""
SURPRISES_MAX = 100
"""Different errors of the SDK whose traceback is logged."""

log = logging.getLogger("swarm.docker")


class EngineRefused(ExecutorError):
    """The engine refused the call. `status` is its HTTP status."""

    def __init__(self, text: str, status: int) -> None:
        super().__init__(text)
        self.status = status

    @property
    def is_missing(self) -> bool:
        """Whether there is no such container, image or volume."""
        return self.status == 404

    @property
    def is_conflict(self) -> bool:
        """Whether a name is taken, or the container is not in the state that the call needs."""
        return self.status == 409


class Engine:
    """The engine named by `env` (DOCKER_HOST, DOCKER_TLS_VERIFY, DOCKER_CERT_PATH), or the machine's own."""

    def __init__(self, env: Mapping[str, str]) -> None:
        self._env = dict(env)
        self._change_limiter = trio.CapacityLimiter(CHANGES_MAX)
        self._read_limiter = trio.CapacityLimiter(READS_MAX)
        self._removal_limiter = trio.CapacityLimiter(REMOVALS_MAX)
        self._poll_limiter = trio.CapacityLimiter(1)
        self._unheard: dict[str, Any] = {}
        """Results of `poll` that came too late for the caller that asked, by subject."""
        self._client: APIClient | None = None
        self._connecting = threading.Lock()
        """Protects changes of `_client`."""
        self._surprises: set[str] = set()

    @property
    def address(self) -> str:
        return address_of(self._env)

    async def dial(self) -> trio.abc.HalfCloseableStream | None:
        """A connection of its own, without the SDK. None when the engine does not answer, or only over TLS."""
        return await dial_engine(self._env)

    @property
    def api(self) -> APIClient:
        """The SDK's client, created at first use in any thread. Its calls block. Raises `TemporaryError`."""
        return self._client or self._connected(None)

    def ask(self, function: Callable[[APIClient], Result], *, failing_is_final: bool = False) -> Result:
        """Call `function` and return its result. Blocks. Raises the same errors as `call`.

        After an upgrade or downgrade, an engine may refuse the API version used so far. It does so before it does
        anything, so the call is repeated in the version that it supports now.
        """
        api = self.api
        try:
            with self.translated(failing_is_final=failing_is_final):
                return function(api)
        except EngineRefused as refused:
            if refused.status != BAD_REQUEST:
                raise
            renewed = self._connected(api)
            if renewed.api_version == api.api_version:
                raise
        with self.translated(failing_is_final=failing_is_final):
            return function(renewed)

    def _connected(self, last: APIClient | None) -> APIClient:
        """A client that is newer than `last`, for the engine's present API version.

        The socket is checked before the SDK is loaded, so that a machine without an engine does not pay for it.
        """
        with self._connecting:
            if self._client is None or self._client is last:
                why = why_nobody_answers(self.address)
                if why:
                    raise self._silence(why)
                with self.translated():
                    from swarm.executors.docker.connection.client import connect

                    self._client = connect(self._env, self.address, CALL_TIMEOUT_S)
                if last is not None:
                    last.close()  # closes idle connections; those in use end by themselves
            return self._client

    async def poll(self, what: str, function: Callable[[APIClient], Result]) -> Result:
        """Read something of the engine itself, for callers that ask repeatedly and do not wait long.

        If the engine hangs, the thread stays busy after the caller has gone. So all polls share one thread, and those
        for tasks stay free. A result that comes too late for one caller goes to the next one that asks for the same.
        """

        def read(api: APIClient) -> Result:
            if what not in self._unheard:
                self._unheard[what] = function(api)
            found: Result = self._unheard[what]
            return found

        found = await self._run(read, self._poll_limiter, is_read=True)
        self._unheard.pop(what, None)
        return found

    look = poll  # the released name

    async def call(
        self,
        function: Callable[[APIClient], Result],
        *,
        failing_is_final: bool = False,
        is_read: bool = False,
        is_removal: bool = False,
    ) -> Result:
        """Run `function` in a thread and return its result. The engine's refusals and its silence are raised as
        `ExecutorError`s.

        With `failing_is_final`, the engine's own failures (status 5xx) count as refusals too, because it reports them
        for containers that cannot be created or started: a port is taken, a device is missing. With `is_read`, the call
        changes nothing, so a cancelled caller need not wait for it. With `is_removal`, it gives way to other changes.
        """
        limiter = self._change_limiter
        if is_read or is_removal:
            limiter = self._read_limiter if is_read else self._removal_limiter
        return await self._run(function, limiter, failing_is_final=failing_is_final, is_read=is_read)

    async def inspect(self, kind: Kind, name: str) -> dict[str, Any]:
        """The engine's description of an object, given by its name or ID. Raises the same errors as `call`."""
        found: dict[str, Any] = await self.call(methodcaller(f"inspect_{kind}", name), is_read=True)
        return found

    async def find(self, kind: Kind, name: str) -> dict[str, Any] | None:
        """The same, or None if the engine has no such object."""
        try:
            return await self.inspect(kind, name)
        except EngineRefused as error:
            if error.is_missing:
                return None
            raise

    async def _run(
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
    def translated(self, *, failing_is_final: bool = False) -> Iterator[None]:
        """Turn every exception inside into an `ExecutorError`: `EngineRefused`, or `TemporaryError` when there was no
        proper answer."""
        try:
            yield
        except (ExecutorError, trio.RunFinishedError):
            raise
        except Exception as error:
            raise self._translation(error, failing_is_final=failing_is_final) from None

    def _translation(self, error: Exception, *, failing_is_final: bool) -> ExecutorError:
        import http.client

        import docker.errors
        import urllib3.exceptions

        if isinstance(error, docker.errors.APIError):
            return _refusal(error, failing_is_final=failing_is_final)
        cause = _innermost(error) if isinstance(error, docker.errors.DockerException) else error
        is_silence = isinstance(cause, OSError | urllib3.exceptions.HTTPError | http.client.HTTPException)
        if is_silence and not isinstance(cause, ValueError):  # an answer that is not JSON is both
            return self._silence(_brief(error))
        return self._surprise(error)

    def _silence(self, why: str) -> TemporaryError:
        if not has_engine(self._env):
            return TemporaryError("no Docker Engine was found here; only containers need one")
        return TemporaryError(
            f"the Docker Engine at {self.address} does not answer ({why}); "
            + remedy(why, "is it running? `systemctl status docker`")
        )

    def _surprise(self, error: Exception) -> TemporaryError:
        """The error for an unexpected exception of the SDK. The traceback of each is logged once."""
        text = f"{type(error).__name__}: {_brief(error)}"
        if text not in self._surprises and len(self._surprises) < SURPRISES_MAX:
            self._surprises.add(text)
            log.error("the Docker SDK failed", exc_info=error)
        return TemporaryError(f"the Docker Engine at {self.address} cannot be used ({text})")


def in_context(env: Mapping[str, str]) -> dict[str, str]:
    """`env` with the address of the engine in its Docker context, unless it names an engine itself.

    That is the one chosen with `docker context use`, which may be rootless or in a virtual machine. Raises
    `ExecutorError` when there is no such context.
    """
    from docker.context.config import get_current_context_name, get_meta_file, get_tls_dir

    name = env.get("DOCKER_CONTEXT") or get_current_context_name()
    if env.get("DOCKER_HOST") or not name or name == "default":
        return dict(env)
    try:
        host = json.loads(disk.read_bytes(get_meta_file(name)))["Endpoints"]["docker"]["Host"]
    except (OSError, ValueError, KeyError, TypeError):
        raise ExecutorError(f"there is no Docker context {name}; `docker context ls` has those that are") from None
    keys = get_tls_dir(name, "docker")
    secured = {"DOCKER_TLS_VERIFY": "1", "DOCKER_CERT_PATH": keys} if disk.is_directory(keys) else {}
    return {**env, "DOCKER_HOST": str(host), **secured}


def remedy(why: str, otherwise: str) -> str:
    """Advice for the reason `why` that `why_nobody_answers` gave: `otherwise`, unless the engine runs but this user may
    not use it."""
    if why == NOT_PERMITTED:
        return "`sudo usermod -aG docker $USER` permits it, from this user's next login on"
    return otherwise


def _refusal(error: Any, *, failing_is_final: bool) -> ExecutorError:
    status = int(error.response.status_code) if error.response is not None else 500
    text = str(error.explanation or error)
    if isinstance(error.explanation, bytes):
        text = error.explanation.decode("utf-8", "replace")
    if status >= 500 and not failing_is_final:
        return TemporaryError(f"the Docker Engine failed: {text.strip()}")
    return EngineRefused(f"the Docker Engine refused: {text.strip()}", status)


def _innermost(error: BaseException) -> BaseException:
    """The original cause of an exception that libraries have wrapped several times."""
    while (inner := error.__cause__ or error.__context__) is not None:
        error = inner
    return error


def _brief(error: BaseException) -> str:
    """The original cause in words."""
    error = _innermost(error)
    return (getattr(error, "strerror", None) or str(error) or type(error).__name__).strip()
