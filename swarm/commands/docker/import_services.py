"""Implements `swarm import docker`: takes over services of a Docker Swarm, with their networks and configs.

What exists already is left as it is, so the command can be repeated after what it asked for was done.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from attrs import frozen

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, fail, failing_if_refused
from swarm.commands.common.progress import Wait, wait_for_service
from swarm.commands.docker.source_swarm import TIMEOUT_S, OldSwarm
from swarm.docker_api.swarm_import import Moved, Unmoved, at_its_data, grace_s, held, moved, notes, stop_command
from swarm.model.cron.swarm_cronjob import as_scheduled
from swarm.model.specs import ServiceSpec
from swarm.model.states import FileKind
from swarm.ports.network.engine_net import address_of, behind
from swarm.ports.storage.paths import DOCKER_SOCKET_NAME
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import CreateService, ListNodes, ListServices, RemoveService
from swarm.wire.messages.networks import CreateNetwork, ListNetworks
from swarm.wire.messages.secrets import CreateFile, ListFiles

PATIENCE_S = 5.0
"""Seconds that a moved service must have been hopeless before it goes back: all that time it runs nowhere."""


@frozen
class ImportResult:
    """What became of one object, or would."""

    kind: str
    name: str
    result: str
    """`created`, `moved`, `exists`, `missing` or `refused`; with --plan, `to create` or `to move`."""
    text: str = ""

    @property
    def needs_hand(self) -> bool:
        """Whether the user has to do something."""
        return self.result in ("missing", "refused")


def import_docker(
    context: Context, names: Sequence[str], host: str | None, *, plan_only: bool, is_move: bool = False
) -> None:
    """Take over the named services, or all. With `is_move`, each ends there before it begins here."""
    old = OldSwarm(host or _engine_behind(context.socket))
    with failing_if_refused():
        found = moved(old.read())
    known = {each.spec.name if isinstance(each, Moved) else each.name: each for each in found}
    unknown = [name for name in names if name not in known]
    if unknown:
        fail(SwarmError(ErrorCode.NOT_FOUND, f"there is no service {unknown[0]} in that Docker Swarm"))
    steps = [*_Import(context, old, plan_only, is_move).run([known[name] for name in names or known])]
    rows = [(step.kind, step.name, step.result, step.text) for step in steps]
    context.show(
        steps, [step.name for step in steps], lambda: output.print_table(("KIND", "NAME", "RESULT", "NOTE"), rows)
    )
    if any(step.needs_hand for step in steps):
        raise SystemExit(int(ExitCode.FAILED))


def _engine_behind(socket: str) -> str:
    """The engine that DOCKER_HOST names. That may be this node's own socket, which shows what is here already."""
    return address_of(behind(os.environ, [str(Path(socket).parent / DOCKER_SOCKET_NAME)]))


class _Import:
    """One run of the command."""

    def __init__(self, context: Context, old: OldSwarm, plan_only: bool, is_move: bool) -> None:
        self._context = context
        self._old = old
        self._plan_only = plan_only
        self._is_move = is_move
        self._have = {
            "network": {view.network.name.casefold() for view in context.ask(ListNetworks())},
            "service": {view.service.spec.name.casefold() for view in context.ask(ListServices())},
            **{kind.value: {view.name.casefold() for view in context.ask(ListFiles(kind))} for kind in FileKind},
        }
        self._nodes = {view.node.description.hostname for view in context.ask(ListNodes())}
        self._listed: set[tuple[str, str]] = set()

    def run(self, services: Sequence[Moved | Unmoved]) -> Iterator[ImportResult]:
        """Each service's networks, configs and secrets, then the service. Those with data come first, since others
        need them."""
        for each in sorted(services, key=lambda it: isinstance(it, Unmoved) or not held(it)):
            if isinstance(each, Unmoved):
                yield ImportResult("service", each.name, "refused", each.why)
                continue
            for new in each.networks:
                yield from self._create("network", new.name, CreateNetwork.of(new))
            for config in each.configs:
                yield from self._create(
                    "config", config.name, CreateFile(FileKind.CONFIG, config.name, config.data or b"", config.labels)
                )
            missing = [name for name in each.secrets if name.casefold() not in self._have["secret"]]
            for name in missing:
                if self._is_news("secret", name):
                    hint = f"its content cannot be read: swarm secret create {name} FILE, then repeat this command"
                    yield ImportResult("secret", name, "missing", hint)
            name = each.spec.name
            if missing:
                yield ImportResult("service", name, "missing", f"it needs secret {', '.join(missing)}")
            else:
                yield from self._service(each)

    def _service(self, each: Moved) -> Iterator[ImportResult]:
        name = each.spec.name
        if name.casefold() in self._have["service"]:
            yield ImportResult("service", name, "exists")
            return
        try:
            spec = at_its_data(each, self._nodes)
        except SwarmError as error:
            yield ImportResult("service", name, "refused", error.text)
            return
        spec, scheduled = as_scheduled(spec)
        holds, note = held(each), "; ".join(filter(None, (*notes(each, spec), scheduled)))
        if self._is_move and each.runs_on:
            yield self._move(each, spec, note)
        elif holds:
            help = f"`{stop_command(spec)}` stops it there, and --move does everything in the right order"
            yield ImportResult("service", name, "refused", f"it runs in Docker Swarm and {holds}: {help}")
        else:
            yield from self._create("service", name, CreateService(spec), note)

    def _move(self, each: Moved, spec: ServiceSpec, note: str) -> ImportResult:
        """Start it here and stop it there. What cannot run twice stops there first, and starts there again if it does
        not run here."""
        name, holds = spec.name, held(each)
        if self._plan_only:
            first = f"it stops there first, since it {holds}" if holds else ""
            return ImportResult("service", name, "to move", "; ".join(filter(None, (first, note))))
        left = ""
        """What an error leaves behind, and the command that ends that."""
        try:
            plan = self._context.ask_quietly(CreateService(spec, plan_only=True), timeout_s=TIMEOUT_S).plan
            nowhere = [line.text for line in plan if line.verb == "start" and not line.node_name]
            if nowhere:
                return ImportResult("service", name, "refused", f"no node here can take it: {nowhere[0]}")
            start_there = self._stop(each) if holds else None
            why = self._start(CreateService(spec))
            if why:
                if start_there is not None:
                    left = f"it runs nowhere: `docker service rollback {name}` starts it there"
                    start_there()
                return ImportResult("service", name, "refused", f"{why}; it runs in Docker Swarm, as before")
            if start_there is None:
                left = f"it runs here and there: `{stop_command(spec)}` stops it there"
                self._stop(each)
        except SwarmError as error:
            return ImportResult("service", name, "refused", "; ".join(filter(None, (error.text, left))))
        done = f"`docker service rm {name}` removes what is left there"
        return ImportResult("service", name, "moved", "; ".join(filter(None, (note, done))))

    def _stop(self, each: Moved) -> Callable[[], None]:
        output.note(f"{each.spec.name}: stopping it in Docker Swarm")
        return self._old.stop(each.id, grace_s(each.spec))

    def _start(self, request: CreateService) -> str:
        """Start a service and wait until it runs. Returns why it does not, once nothing is left of it here."""
        try:
            service = self._context.ask_quietly(request, timeout_s=TIMEOUT_S).service
        except SwarmError as error:
            return error.text
        try:
            wait_for_service(self._context, service, Wait(quiet=self._context.quiet, patience_s=PATIENCE_S))
        except SystemExit as end:
            if end.code == ExitCode.NOT_CONVERGED:  # Ctrl-C: it was told that the service goes on here
                raise
            output.note(f"{service.spec.name}: back to Docker Swarm")
            removed = self._context.ask(RemoveService(service.id))
            wait_for_service(self._context, removed, Wait(quiet=self._context.quiet), removal=True)
            return "it did not run here"
        return ""

    def _is_news(self, kind: str, name: str) -> bool:
        is_news = (kind, name) not in self._listed
        self._listed.add((kind, name))
        return is_news

    def _create(self, kind: str, name: str, request: Any, note: str = "") -> Iterator[ImportResult]:
        if not self._is_news(kind, name):
            return
        if name.casefold() in self._have[kind]:
            yield ImportResult(kind, name, "exists")
        elif self._plan_only:
            yield ImportResult(kind, name, "to create", note)
        else:
            try:
                self._context.ask_quietly(request, timeout_s=TIMEOUT_S)
            except SwarmError as error:
                yield ImportResult(kind, name, "refused", error.text)
            else:
                yield ImportResult(kind, name, "created", note)
