"""Reads when a service of a file runs by itself: `x-schedule`, or the labels that swarm-cronjob reads. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.commands.common import parse
from swarm.commands.compose.values import Fields, Place
from swarm.model.cron.swarm_cronjob import PREFIX, cronjob
from swarm.model.specs import Labels, Overlap, Schedule
from swarm.model.specs.cron import UTC

KEY = "x-schedule"
SECTION = f"services.NAME.{KEY}"


def schedule(fields: Fields, labels: Labels, deploy: Place) -> Schedule | None:
    """The service's schedule; None if it has none."""
    place = fields.place.entries().get(KEY)
    if place is not None and place.value is not None:
        return _own(place)
    found = cronjob(labels)
    if found is None:
        return None
    labelled, why = found
    if why:
        deploy.refuse(f"{PREFIX}schedule: {why}")
    else:
        zone = f"the clock of UTC counts; for another one, write {KEY} with a time_zone"
        deploy.warn(
            f"the labels {PREFIX}* make it a job with the schedule {labelled.times!r}, which the cluster starts: {zone}"
        )
    return labelled


def _own(place: Place) -> Schedule:
    """A text with the times, or a mapping."""
    if not isinstance(place.value, dict):
        return Schedule(place.text())
    fields = place.fields(SECTION)
    if "times" not in fields:
        place.refuse("it needs times, as in times: '0 3 * * *'")
    return Schedule(
        fields["times"].text(),
        fields["time_zone"].text(UTC),
        fields["overlap"].choice(Overlap, Overlap.SKIP),
        fields["deadline"].read(parse.duration_s, None),
        fields["paused"].switch(),
    )


def kept_pause(stored: Schedule | None, wanted: Schedule | None) -> Schedule | None:
    """The schedule of the file, paused if somebody has paused it: a deploy says nothing about that."""
    if stored is None or wanted is None:
        return wanted
    return evolve(wanted, is_paused=wanted.is_paused or stored.is_paused)
