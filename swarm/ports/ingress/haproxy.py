"""Implements a node's proxy with HAProxy.

The routes and access rules are entries in one HAProxy map, which is a key-value lookup table. Each host's certificate
chain and private key form one PEM text, called a bundle.

Every change goes both to the running process, through its runtime API, and to the files from which the next process
starts. A new process is needed only if the ports, the configuration template, the binary or a library change. The new
process takes over the listening sockets, and the old process finishes its requests.

`apply` may be interrupted at any point, by an error, a cancellation or a crash of the daemon. The next call then
replaces the whole map, and repeats the certificate changes that were recorded as pending.
"""

from __future__ import annotations

import logging
import signal
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import trio

from swarm.plan.ingress.access_log import LogChunk
from swarm.plan.ingress.proxy_certificates import render_bundle
from swarm.plan.ingress.proxy_config import TEMPLATE_DIGEST, ProxyConfig, render_config
from swarm.plan.ingress.proxy_map import (
    EditKind,
    ProxyMap,
    list_counted_routes,
    plan_map_edits,
    plan_relay_handover,
    plan_retirement,
    render_map,
)
from swarm.plan.ingress.proxy_output import parse_counters, unwrap_counters
from swarm.plan.ingress.proxy_state import (
    SKIPPED_ROUTE_REASON,
    ProxySettings,
    ProxyState,
    RouteCounters,
    ServerCertificate,
)
from swarm.ports import threads
from swarm.ports.ingress import proxy_process
from swarm.ports.ingress.location import create_proxy_directory, find_proxy_directory
from swarm.ports.ingress.log_reader import read_log_chunk
from swarm.ports.ingress.proxy import ProxyConfigError, ProxyError
from swarm.ports.ingress.proxy_files import ProxyFiles
from swarm.ports.ingress.proxy_process import ProxyProcess
from swarm.ports.ingress.runtime_api import RuntimeApi
from swarm.ports.storage import disk
from swarm.ports.storage.paths import PROXY_LOG_NAME
from swarm.ports.system import processes

log = logging.getLogger("swarm.proxy")

MAP_EDITS_MAX = 100
"""The number of edits above which replacing the whole map is faster."""
DRAIN_S = 1.0
"""Seconds for which a replaced process asks active clients to reconnect, before it closes its idle connections."""
STALE_RULES_S_MAX = 15.0
"""Seconds for which a replaced process, which no longer receives rule changes, still serves requests on its open
connections. It covers the connections that browsers open in advance, which they use within ten seconds or not at all.
"""
STOP_GRACE_S = 2.0
"""The grace period, in seconds, for requests in progress when the proxy is stopped permanently."""
KILL_TIMEOUT_S = 10.0


class HAProxy:
    """The proxy of the node with this state directory. See `Proxy` for the contract of the methods.

    `runtime_dir` is XDG_RUNTIME_DIR, or empty. `netns_prefix` is a command prefix that enters a network namespace.
    """

    def __init__(
        self,
        state_dir: Path,
        runtime_dir: str = "",
        *,
        netns_prefix: Sequence[str] = (),
        is_loopback_only: bool = False,
    ) -> None:
        self._state_dir = state_dir
        self._is_loopback_only = is_loopback_only
        self._runtime_dir = runtime_dir
        self._netns_prefix = netns_prefix
        self._files: ProxyFiles | None = None
        self._process: ProxyProcess | None = None
        self._map = ProxyMap()
        """The routes and access rules that are currently in HAProxy's map file."""
        self._is_map_synced = False
        """Whether the running process is known to have exactly the entries of `_map`."""
        self._bundles: dict[str, str] = {}
        """The PEM bundles (chain and key) in the proxy's files, by host. The running process has the same bundles,
        except possibly for the hosts in `_pending_hosts`.
        """
        self._pending_hosts: set[str] = set()
        self._rendered: dict[str, tuple[ServerCertificate, str]] = {}
        """A cache of each well-formed certificate in the last desired state and the PEM bundle rendered from it, by host."""
        self._refusals: dict[str, tuple[str, str]] = {}
        """The PEM bundle that HAProxy rejected and the reason, by host. The same bundle is not sent to HAProxy again."""
        self._counters: tuple[processes.ProcessId | None, tuple[RouteCounters, ...]] = None, ()
        """The process whose counters were read last, and the result."""
        self._deleted_at_start: frozenset[str] = frozenset()
        """The code files that were already deleted just after the process started. They do not justify another reload."""

    async def restore(self) -> bool:
        """Adopt the running process, or start one from the files. Return False if there are no files."""
        with _translate_os_errors():
            await self._adopt()
            if self._files is None:
                return False
            if not self._is_running():
                config = await threads.run_sync(self._files.read_config)
                if not config:
                    return False
                await self._start(self._files, config)
                await self._sync_certificates(self._files, dict(self._bundles))
            return True

    async def apply(self, state: ProxyState) -> Mapping[str, str]:
        """Make HAProxy serve `state`. Return the reason for each refused certificate or skipped route, by host."""
        with _translate_os_errors():
            config = await threads.run_sync(_render_config, state.settings, self._is_loopback_only)
            await self._adopt()
            files = self._files or await self._create_files()
            new_map = await threads.run_sync(render_map, state, self._map)
            bundles, problems = await threads.run_sync(self._render_bundles, state.certificates)
            process = self._process
            if process is not None and process.is_serving and process.template_digest == TEMPLATE_DIGEST:
                # The reload comes last, so that a new port that is in use does not hold up changes to access rules.
                await self._sync_certificates(files, bundles)
                await self._sync_map(files, new_map)
                await self._reload_if_outdated(files, process, config)
            else:
                await threads.run_sync(self._write_files, files, config, new_map, bundles)
                await self._start(files, config)
                await self._sync_certificates(files, bundles)
            problems |= {host: reason for host, (_, reason) in self._refusals.items()}
            return problems | dict.fromkeys(new_map.list_incomplete_hosts(), SKIPPED_ROUTE_REASON)

    async def wait_for_exit(self) -> None:
        """Return once no process serves the ports. A reload does not count as an exit."""
        await trio.lowlevel.checkpoint()
        while (process := self._process) is not None:
            await processes.wait_for_exit(process.id)
            processes.reap(process.id.pid)  # a daemon that is PID 1 inherits the process
            if self._process == process:
                return

    async def read_counters(self) -> tuple[RouteCounters, ...]:
        """Return the counters of the current routes, or nothing if HAProxy does not answer."""
        process_id = self._process.id if self._process else None
        try:
            table = await self._get_api().read_counter_table()
        except ProxyError:
            return ()
        counters = await threads.run_sync(parse_counters, table, self._map.entries)
        if self._counters[0] == process_id:
            counters = unwrap_counters(counters, self._counters[1])
        self._counters = process_id, counters
        return counters

    async def read_log(self, offset: int) -> LogChunk:
        """Return the newest lines of the log that follow `offset`, or nothing if the log cannot be read."""
        try:
            return await threads.run_sync(read_log_chunk, self._state_dir / PROXY_LOG_NAME, offset)
        except OSError as error:
            log.warning("cannot read the proxy's log: %s", error)
            return LogChunk(end_offset=offset)

    def is_binary_replaced(self) -> bool:
        """Return True if the running process's binary or one of its libraries has been upgraded or removed."""
        return self._process is not None and bool(self._process.replaced_code - self._deleted_at_start)

    async def stop(self) -> None:
        """Stop all of the proxy's processes and remove its files. The log is kept."""
        with _translate_os_errors():
            directory = find_proxy_directory(self._state_dir, self._runtime_dir)
            found = await threads.run_sync(proxy_process.find_processes, directory) if directory else []
            await _stop_processes({*found, self._process} if self._process else set(found))
            self._files, self._process, self._map = None, None, ProxyMap()
            self._bundles, self._pending_hosts, self._rendered, self._refusals = {}, set(), {}, {}
            if directory is not None:
                await threads.run_sync(disk.remove_tree, str(directory))

    def _is_running(self) -> bool:
        return self._process is not None and self._process.is_serving

    def _get_api(self) -> RuntimeApi:
        if self._process is None:
            raise ProxyError("HAProxy is not running")
        return RuntimeApi(self._process.socket)

    async def _adopt(self) -> None:
        """Load the proxy's files and find the HAProxy process that an earlier daemon left, unless they are already
        loaded. If the loaded files have since been deleted, stop the proxy.
        """
        if self._files is not None and not self._files.directory.is_dir():
            # XDG_RUNTIME_DIR is removed when its user logs out. Without its socket, the process cannot be updated.
            await self.stop()
        if self._files is None and (directory := find_proxy_directory(self._state_dir, self._runtime_dir)):
            await threads.run_sync(self._load, ProxyFiles(directory))

    def _load(self, files: ProxyFiles) -> None:
        self._map, self._is_map_synced = ProxyMap(files.read_map()), False
        self._bundles, self._pending_hosts = files.read_bundles(), files.read_pending_hosts()
        found = proxy_process.find_processes(files.directory)
        self._process = found.pop() if found and found[-1].is_serving else None
        for process in found:
            _retire_process(process)  # the earlier daemon may have died in the middle of a reload
        self._files = files

    async def _create_files(self) -> ProxyFiles:
        await threads.run_sync(proxy_process.find_binary)  # fail before storing any keys if HAProxy is missing
        directory = create_proxy_directory(self._state_dir, self._runtime_dir)
        if directory is None:
            raise ProxyError("there is no memory file system for the certificates' keys: mount a tmpfs at /dev/shm")
        self._files = ProxyFiles(directory)
        return self._files

    def _render_bundles(self, certificates: Mapping[str, ServerCertificate]) -> tuple[dict[str, str], dict[str, str]]:
        """Return two mappings by host: the PEM bundles (chain and key) to serve, and an error message for each
        malformed certificate.

        A host keeps its old certificate if the new one is malformed or has already been rejected by HAProxy.
        """
        bundles, problems, rendered, refusals = {}, {}, {}, {}
        for certificate in certificates.values():
            host = certificate.host
            known = self._rendered.get(host)
            try:
                bundle = known[1] if known and known[0] == certificate else render_bundle(certificate)
            except ValueError as error:
                problems[host] = str(error)
            else:
                rendered[host] = certificate, bundle
                if host in self._refusals and self._refusals[host][0] == bundle:
                    refusals[host] = self._refusals[host]
                else:
                    bundles[host] = bundle
            if host not in bundles and host in self._bundles:
                bundles[host] = self._bundles[host]
        self._rendered, self._refusals = rendered, refusals
        return bundles, problems

    def _write_files(self, files: ProxyFiles, config: str, new_map: ProxyMap, bundles: Mapping[str, str]) -> None:
        """Write the files from which a new HAProxy process starts. An existing certificate file is not overwritten:
        `_sync_certificates` replaces it later, after HAProxy has accepted the new certificate.
        """
        for host in self._bundles.keys() - bundles.keys():
            files.remove_bundle(host)
            del self._bundles[host]
        for host in bundles.keys() - self._bundles.keys():
            files.write_bundle(host, bundles[host])
            self._bundles[host] = bundles[host]
        files.write_map(new_map.entries)
        self._map, self._is_map_synced = new_map, False
        files.write_config(config)

    async def _start(self, files: ProxyFiles, config: str) -> None:
        """Start a process from the files. The caller must synchronize the certificates afterward."""
        predecessor = self._process if self._is_running() else None
        try:
            await threads.run_sync(self._start_blocking, files, config, predecessor)
            if predecessor is not None:
                await _drain_process(predecessor)
        finally:
            if predecessor is not None and predecessor != self._process:
                _retire_process(predecessor)

    def _start_blocking(self, files: ProxyFiles, config: str, predecessor: ProxyProcess | None) -> None:
        command = [*self._netns_prefix, proxy_process.find_binary()]
        arguments = command, files.directory, config, self._state_dir / PROXY_LOG_NAME, predecessor
        files.write_certificate_list(self._bundles)
        try:
            self._process = proxy_process.start_process(*arguments)
            self._pending_hosts = set()
        except ProxyConfigError:
            if not self._bundles:
                raise
            # One unusable certificate prevents the start. Start without certificates, and then add them through the
            # runtime API, which rejects only the unusable ones.
            files.write_certificate_list(())
            files.write_pending_hosts(self._bundles)
            self._process = proxy_process.start_process(*arguments)
            self._pending_hosts = set(self._bundles)
        self._is_map_synced, self._deleted_at_start = True, self._process.replaced_code

    async def _reload_if_outdated(self, files: ProxyFiles, process: ProxyProcess, config: str) -> None:
        has_other_config = process.config_digest != proxy_process.compute_config_digest(config)
        if await threads.run_sync(files.read_config) != config:
            await threads.run_sync(files.write_config, config)
        if not has_other_config and not self.is_binary_replaced():
            return
        try:
            await self._start(files, config)
        except ProxyError as error:
            if has_other_config:
                raise
            log.warning("cannot switch to the upgraded HAProxy, so the old one keeps serving: %s", error)
        await self._sync_certificates(files, dict(self._bundles))

    async def _sync_map(self, files: ProxyFiles, new_map: ProxyMap) -> None:
        edits = await threads.run_sync(plan_map_edits, self._map.entries, new_map.entries)
        can_edit = self._is_map_synced and len(edits) <= MAP_EDITS_MAX
        if edits:
            self._is_map_synced = False
            await threads.run_sync(files.write_map, new_map.entries)
        removed = list_counted_routes({it.key: self._map.entries[it.key] for it in edits if it.kind is EditKind.DELETE})
        self._map = new_map
        if can_edit:
            await self._get_api().edit_map(edits)
        else:
            await self._get_api().replace_map(new_map.entries)
        self._is_map_synced = True
        for key in removed:  # if the route is added again, the deploy's summary must not count its old failures
            await self._get_api().clear_counters(key)

    async def _sync_certificates(self, files: ProxyFiles, bundles: Mapping[str, str]) -> None:
        """Add, replace and remove certificates in the running process and in the files so that both match `bundles`. A
        certificate's file is written only after HAProxy has accepted the certificate. Rejections are recorded in
        `_refusals`.
        """
        api = self._get_api()
        for host in sorted(self._pending_hosts):
            await api.abort_certificate(host)
        self._pending_hosts |= {host for host, _ in bundles.items() ^ self._bundles.items()}
        if not self._pending_hosts:
            return
        await threads.run_sync(files.write_pending_hosts, self._pending_hosts)
        for host in sorted(self._pending_hosts):
            if host not in bundles:
                await api.remove_certificate(host)
                self._forget_bundle(files, host)
            elif reason := await api.install_certificate(host, bundles[host]):
                self._refusals[host] = bundles[host], reason
                if self._bundles.get(host) == bundles[host]:
                    self._forget_bundle(files, host)
            else:
                files.write_bundle(host, bundles[host])
                self._bundles[host] = bundles[host]
        files.write_pending_hosts(())
        self._pending_hosts = set()

    def _forget_bundle(self, files: ProxyFiles, host: str) -> None:
        files.remove_bundle(host)
        self._bundles.pop(host, None)


def _render_config(settings: ProxySettings, is_loopback_only: bool) -> str:
    has_ipv6, account = proxy_process.probe_ipv6(), proxy_process.choose_account()
    open_files_max = proxy_process.read_open_files_limit()
    try:
        return render_config(
            ProxyConfig(settings.http_port, settings.https_port, has_ipv6, account, open_files_max, is_loopback_only)
        )
    except ValueError as error:
        raise ProxyError(str(error)) from None


async def _drain_process(process: ProxyProcess) -> None:
    """Make a replaced process send `Connection: close` with every response, and wait `DRAIN_S` seconds. Active clients
    then reconnect to the new process, so their requests do not race with the old process closing its idle connections.
    """
    with suppress(ProxyError):  # the process is about to be stopped anyway
        edits = [plan_relay_handover(), plan_retirement(time.time() + STALE_RULES_S_MAX)]
        await RuntimeApi(process.socket).edit_map(edits)
        await trio.sleep(DRAIN_S)


def _retire_process(process: ProxyProcess) -> None:
    """Tell a process to close its ports and to exit once its requests are finished."""
    if process.is_serving:
        processes.signal_process(process.id, signal.SIGUSR1)
        process.socket.unlink()


async def _stop_processes(running: set[ProxyProcess]) -> None:
    for process in running:
        _retire_process(process)
    await _wait_for_exits(running, STOP_GRACE_S)
    for process in running:
        processes.signal_process(process.id, signal.SIGKILL)
    await _wait_for_exits(running, KILL_TIMEOUT_S)


async def _wait_for_exits(running: set[ProxyProcess], timeout_s: float) -> None:
    with trio.move_on_after(timeout_s):
        for process in running:
            await processes.wait_for_exit(process.id)
            processes.reap(process.id.pid)


@contextmanager
def _translate_os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ProxyError(f"cannot set up the proxy: {error}") from None
