"""Reports a release's progress to a waiting client. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.model.ids import TaskId
from swarm.model.image import format_image_name
from swarm.model.reports.releases import ReleaseProgress, StepProgress
from swarm.model.stacks import Release, ReleasePhase
from swarm.model.store.view import StoreView
from swarm.plan.formatting import format_list
from swarm.plan.stacks.jobs import find_executing_task, is_unscheduled_job
from swarm.plan.stacks.monitor import ReleaseStatus
from swarm.plan.stacks.path_copies import describe_copies
from swarm.plan.stacks.prepare import find_executing_job, list_new_images
from swarm.plan.stacks.rollback import load_started_services
from swarm.plan.stacks.steps import only_creates_services


def build_release_progress(view: StoreView, release: Release, status: ReleaseStatus) -> ReleaseProgress:
    """Return the report on a release whose steps have this status."""
    stack, text, job = view.stacks.get(release.stack), "", ""
    if release.is_running and stack is not None and not stack.applied:
        is_pulling = release.phase is ReleasePhase.PREPARE and not only_creates_services(release.steps)
        if job := find_executing_job(view, release):
            text = f"waiting for the current run of {job} to finish"
        elif is_pulling and (images := list_new_images(view, load_started_services(view, release))):
            text = f"fetching {format_list(list(map(format_image_name, images)))}"
    elif release.is_running:
        text = describe_copies(view, release.stack)
    services = tuple([StepProgress(name, progress) for name, progress in status.progress.items()])
    summary = evolve(release, changes=(), rollback_steps=(), parts=())
    awaited = [job] if job else [step.name for step in services if release.is_running and not step.progress.converged]
    job, task = _find_job_task(view, awaited)
    return ReleaseProgress(summary, services, text, bool(text) or not status.ready, job, task)


def _find_job_task(view: StoreView, names: Iterable[str]) -> tuple[str, TaskId]:
    """Return the first of these services that is an executing job, and its task. Both are empty if there is none."""
    for service in filter(None, map(view.get_service_by_name, names)):
        if is_unscheduled_job(service.spec) and (task := find_executing_task(view, service)):
            return service.spec.name, task.id
    return "", TaskId("")
