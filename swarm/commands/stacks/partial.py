"""Prepares a deploy of only some services. `commands/compose/selection.py` says what it may change."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from typing import NoReturn

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_with_error, exit_with_usage_error
from swarm.commands.compose import selection
from swarm.commands.compose.scope import qualify_name
from swarm.commands.compose.selection import SharedChange
from swarm.commands.compose.stack import Stack
from swarm.commands.compose.wording import list_briefly
from swarm.commands.stacks.inventory import DeployedStack
from swarm.model.labels import SHIPPED_LABEL
from swarm.model.specs import LATEST_FILE_NUMBER, Route, ServiceSpec
from swarm.model.stacks import StackDeclaration
from swarm.plan.ingress.protection import is_same_rule, list_rule_keys, map_rules
from swarm.plan.stacks.routes import spread_access_rules
from swarm.wire.messages.secrets import ListFiles, UpdateFile

NAMES_SHOWN_MAX = 10
"""The maximum number of services that a message lists by name. The rest are only counted."""


class PartialDeploy:
    """The services that a partial deploy includes. The constructor exits with a usage error if a name is unknown."""

    def __init__(self, context: Context, stack: Stack, given: Sequence[str], *, with_dependencies: bool) -> None:
        self._context, self._stack = context, stack
        named = list(dict.fromkeys(_find_service(stack, it) for it in given))
        deployed = {spec.name for spec in DeployedStack(context, stack.name).specs} if with_dependencies else set()
        self.names = selection.add_dependencies(stack, named, deployed) if with_dependencies else named
        """The names of the services to deploy."""
        self.builders = selection.select_builders(stack, self.names)
        """The services to build."""
        if (added := self.names[len(named) :]) and not context.quiet:
            keys = list_briefly(list(map(stack.get_service_key, added)), NAMES_SHOWN_MAX)
            output.note(f"note: also deploying these dependencies: {keys}; use --no-deps to skip them")

    def limit_paths(self, stack: Stack) -> Stack:
        """Return the stack with only the project paths that the selected services need."""
        return selection.limit_paths(stack, self.names)

    def select_objects(self, stack: Stack) -> Stack:
        """Return the selected part of a stack whose paths are resolved. Exit if deploying it would affect the rest."""
        # A selected service may rely on the access rule that another one declares for their host.
        specs = spread_access_rules(StackDeclaration(stack.name, services=stack.services)).services
        self._stack = evolve(stack, services=specs)
        self.check_other_services()
        return selection.select_objects(self._stack, self.names)

    def check_other_services(self) -> None:
        """Fetch the stack's current state, and exit with an error if the deploy would affect an unselected service."""
        stack, current = self._stack, DeployedStack(self._context, self._stack.name)
        part, deployed = selection.select_objects(stack, self.names), {it.name: it for it in current.specs}
        others = [spec for spec in deployed.values() if spec.name not in self.names]
        changes = [
            *self._find_changed_files(part),
            *_find_changed_rules(part.services, others, list(deployed.values())),
            *selection.find_moved_paths(part, others),
            *selection.find_abandoned_routes(stack, self.names, deployed),
            *selection.find_superseded_steps(current.releases, self.names),
        ]
        for change in dict.fromkeys(changes):
            output.note(f"error: {change.text}, which also affects {list_briefly(change.services, NAMES_SHOWN_MAX)}")
        if changes:
            hint = "name those services too, or name none to deploy the whole stack"
            exit_with_error(
                "nothing was changed: a deploy of some services must leave the others as they are", hint=hint
            )

    def _find_changed_files(self, part: Stack) -> Iterator[SharedChange]:
        """Yield a change for each secret or config whose new content would also reach an unselected service.

        Shipped files are skipped, because the leader does not propagate them to other services.
        """
        files = {(file.kind, file.name): file for file in part.files if SHIPPED_LABEL not in file.labels}
        for kind in dict.fromkeys(kind for kind, _ in files):
            for view in self._context.ask(ListFiles(kind)):
                others = [user for user in view.users if user.service not in self.names]
                if not others or (file := files.get((kind, view.name))) is None:
                    continue
                preview = UpdateFile(
                    kind, file.name, file.data, plan_only=True, template=file.template, driver=file.driver
                )
                result = self._context.ask(preview)
                # Without a new version, the release would still update a service that was rolled back to an older one.
                outdated = {it.spec.name for it in result.services} & {it.service for it in others if not it.is_current}
                if names := sorted({it.service for it in others} if result.is_new else outdated):
                    yield SharedChange(f"{kind.value} {file.name} has new content", tuple(names))


def _find_service(stack: Stack, given: str) -> str:
    """Return the cluster's name for a service that is given by its Compose key or by that name. Exit if it is unknown."""
    names = [spec.name for spec in stack.services]
    return next((it for it in (qualify_name(stack.name, given), given) if it in names), "") or _reject_name(
        stack, given
    )


def _reject_name(stack: Stack, given: str) -> NoReturn:
    if given.endswith((".yaml", ".yml")):
        exit_with_usage_error(f"{given} is a file: use `swarm stack deploy -f {shlex.quote(given)} {stack.name}`")
    keys = list(map(stack.get_service_key, (*(spec.name for spec in stack.services), *stack.left_out)))
    similar = get_close_matches(given.removeprefix(f"{stack.name}_"), keys, 1)
    advice = f"did you mean {similar[0]}?" if similar else f"it has {list_briefly(keys, NAMES_SHOWN_MAX)}"
    exit_with_usage_error(f"the Compose file has no service {given!r}; {advice}")


def _find_changed_rules(
    selected: Sequence[ServiceSpec], others: Sequence[ServiceSpec], deployed: Sequence[ServiceSpec]
) -> Iterator[SharedChange]:
    """Yield a change for each access rule that would change on a host that also has a route to one of the `others`."""

    def map_unpinned_rules(specs: Sequence[ServiceSpec]) -> dict[tuple[str, str], Route]:
        rules = [item for spec in specs for item in map_rules(spec).items()]
        return {rule: evolve(route, auth_number=LATEST_FILE_NUMBER) for rule, route in rules if route is not None}

    old, new = map_unpinned_rules(deployed), map_unpinned_rules(selected)
    for host, key in (rule for spec in selected for rule in list_rule_keys(spec)):
        users = tuple([spec.name for spec in others if any(route.host == host for route in spec.routes)])
        if users and not is_same_rule(key, old.get((host, key)), new.get((host, key))):
            yield SharedChange(f"the `{key}` rule of {host} changes", users)
