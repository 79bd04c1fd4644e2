"""Deploys a stack with one request per step, if a manager is too old to store releases or the user may not start one.

The steps are those that a release would have. They are not validated together, and a failure leaves the earlier ones
applied.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, fail, is_unreachable
from swarm.commands.common.losses import omit_shown
from swarm.commands.services.services import update_service_spec
from swarm.commands.stacks.inventory import fetch_inventory
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.labels import SHIPPED_LABEL
from swarm.model.objects import Service, make_name_key
from swarm.model.reports.losses import DataLoss
from swarm.model.stacks import ReleaseStep, StackDeclaration, StackFile, StepVerb
from swarm.plan.stacks.backups import expand_backup_rules
from swarm.plan.stacks.conflicts import find_conflicts, find_empty_volume_warnings, list_notes
from swarm.plan.stacks.inventory import Inventory, has_volumes, list_stack_names
from swarm.plan.stacks.specs import merge_with_stored_spec
from swarm.plan.stacks.steps import plan_steps, resolve_declaration
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.backups import ListBackupTargets
from swarm.wire.messages.control import CreateService, ListTasks, ServiceWriteResult, UpdateService
from swarm.wire.messages.networks import CreateNetworkResult
from swarm.wire.messages.secrets import UpdateFile, UpdateFileResult
from swarm.wire.messages.stacks import DeployResult, StackProblem, build_step_request
from swarm.wire.messages.volumes import ListVolumes


class StepwiseDeploy:
    """A deploy that the command plans and carries out itself."""

    def __init__(self, context: Context, declaration: StackDeclaration, *, is_confirmed: bool = False) -> None:
        self._context, self._is_confirmed = context, is_confirmed
        self._listed = fetch_inventory(context)
        self._existing = Inventory(
            tuple([view.service for view in self._listed.services]),
            tuple([view.network for view in self._listed.networks]),
            self._listed.files,
            context.ask(ListVolumes()) if has_volumes(declaration) else (),
            stack_names=list_stack_names(view.service for view in self._listed.services),
        )
        self._declaration = evolve(declaration, backups=expand_backup_rules(declaration, self._existing))
        self._file_updates: dict[tuple[str, str], UpdateFile] = {}

    def plan(self, prune: bool) -> DeployResult:
        """Return the steps, or the conflicts that prevent the deploy."""
        declaration = self._declaration
        if conflicts := find_conflicts(declaration, self._existing):
            return DeployResult(problems=tuple([StackProblem(ErrorCode.INVALID.value, it.text) for it in conflicts]))
        if targets := tuple(dict.fromkeys(rule.target for rule in declaration.backups if rule.target)):
            self._context.ask(ListBackupTargets(targets))  # fails for an unknown target, before anything has changed
        for file in declaration.files:
            self._preview_file_update(file)
        existing = evolve(self._existing, given_up_databases=self._fetch_given_up_databases())
        resolved = resolve_declaration(declaration, existing)
        steps = plan_steps(resolved, existing, prune=prune)
        losses, problems = self._preview_services(resolved, steps)
        unchanged = {spec.name for spec in declaration.services} - {step.name for step in steps if step.is_listed}
        unfinished = [view.service for view in self._listed.services if view.running < view.desired]
        return DeployResult(
            tuple([step for step in steps if step.is_listed]),
            tuple(problems),
            losses=tuple(losses),
            warnings=tuple(find_empty_volume_warnings(declaration, existing)),
            notes=tuple(list_notes(declaration, existing, prune)),
            unfinished=tuple([service for service in unfinished if service.spec.name in unchanged]),
        )

    def _preview_services(
        self, resolved: StackDeclaration, steps: Sequence[ReleaseStep]
    ) -> tuple[list[DataLoss], list[StackProblem]]:
        """Preview the service steps, and return their data losses and the problems for which they would be refused.

        The refusals are collected in advance, so that a deploy is not refused after some of its steps have been
        applied.
        """
        losses, problems = list[DataLoss](), list[StackProblem]()
        stored = {service.spec.name: service for service in self._existing.services}
        for step in (it for it in steps if it.kind == "service"):
            request = build_step_request(step, resolved, stored.get(step.name))
            if not isinstance(request, CreateService | UpdateService):
                continue
            try:
                preview = evolve(request, plan_only=True, allows_any_data=self._is_confirmed)
                losses += self._context.ask_or_raise(preview, DAEMON_REQUEST_TIMEOUT_S).losses
            except SwarmError as error:  # other errors may disappear once the earlier steps are applied
                if is_unreachable(error):
                    fail(error)
                if has_cause(error, ErrorCause.DATABASE_LOSS):
                    problems.append(StackProblem(error.code.value, error.text, error.details["hint"], step.name))
        return losses, problems

    def _fetch_given_up_databases(self) -> frozenset[str]:
        """Return the names of the declared services that have a task which failed its database check.

        `--yes` gives up the databases of these services. Without `--yes`, the result is empty.
        """
        declared = {spec.name for spec in self._declaration.services} if self._is_confirmed else set()
        failing = [it.service for it in self._listed.services if it.running < it.desired]
        return frozenset(
            service.spec.name
            for service in failing
            if service.spec.name in declared
            for view in self._context.ask(ListTasks(service=service.id))
            if view.task.status.has_left_database and view.task.revision == service.revision
        )

    def _preview_file_update(self, file: StackFile) -> None:
        """Ask whether an existing secret or config would change, and which services lack its content."""
        key, existing = make_name_key(file.kind, file.name), self._existing
        stored = next((view for view in self._listed.files if make_name_key(view.kind, view.name) == key), None)
        if stored is None:
            return
        update = self._file_updates[file.kind.value, file.name] = UpdateFile(
            file.kind,
            stored.name,
            file.data,
            file.labels,
            tuple([label for label in stored.labels if label not in file.labels]),
            tuple([spec.name for spec in self._declaration.services]),
            template=None if file.template == stored.template else file.template,
            driver=None if file.driver == stored.driver else file.driver,
        )
        preview = self._context.ask(evolve(update, plan_only=True, leave=()))
        # The preview also lists the services whose paused update would resume, although they have the content.
        current = set() if preview.is_new else {user.service for user in stored.users if user.is_current}
        names = {service.spec.name for service in preview.services} - current
        if SHIPPED_LABEL in file.labels:  # the preview omits jobs
            names |= {user.service for user in stored.users} - current
        stale = {**existing.stale, **{name: existing.stale.get(name, frozenset()) | {key} for name in names}}
        changed = existing.changed_files | {key} if preview.is_new else existing.changed_files
        self._existing = evolve(existing, changed_files=changed, stale=stale)

    def apply(self, steps: Sequence[ReleaseStep], shown: Sequence[str] = ()) -> list[Service]:
        """Send the steps in order, and return the services to wait for. The `shown` warnings are not repeated."""
        written: dict[str, Service] = {}
        for step in steps:
            match self._send_step(step):
                case ServiceWriteResult() as result:
                    output.warn(omit_shown(result.warnings, shown))
                    written[result.service.id] = result.service
                case UpdateFileResult(services=services):
                    written.update({service.id: service for service in services if service.id not in written})
                case CreateNetworkResult(warnings=warnings):
                    output.warn(warnings)
        return list(written.values())

    def _send_step(self, step: ReleaseStep) -> object:
        stored = next((service for service in self._existing.services if service.spec.name == step.name), None)
        if step.kind == "service" and step.verb is StepVerb.UPDATE and stored is not None:
            desired = next(spec for spec in self._declaration.services if spec.name == step.name)
            merge = partial(
                merge_with_stored_spec, desired=desired, stale_files=self._existing.stale.get(step.name, ())
            )
            return update_service_spec(
                self._context, stored.id, merge, False, lambda _, it: evolve(it, allows_any_data=self._is_confirmed)
            )
        request = self._file_updates.get((step.kind, step.name)) or build_step_request(step, self._declaration, stored)
        if isinstance(request, CreateService):
            request = evolve(request, allows_any_data=self._is_confirmed)
        return None if request is None else self._context.ask(request)  # type: ignore[misc]  # their replies differ
