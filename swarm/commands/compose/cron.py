"""Parses a service's cron schedule from `x-schedule` or from swarm-cronjob's labels."""

from __future__ import annotations

from swarm.commands.common import parse
from swarm.commands.compose.values import ComposeSection, ComposeValue
from swarm.model.cron.crontab import split_time_zone
from swarm.model.cron.swarm_cronjob import CRONJOB_LABEL_PREFIX, list_cronjob_warnings, parse_cronjob_labels
from swarm.model.specs import CronSchedule, Labels, OverlapPolicy
from swarm.model.specs.cron import UTC

SCHEDULE_KEY = "x-schedule"
TIME_LIMIT_KEY = "x-time-limit"
SCHEDULE_SECTION = f"services.NAME.{SCHEDULE_KEY}"


def parse_schedule(fields: ComposeSection, labels: Labels, deploy: ComposeValue) -> CronSchedule | None:
    """Return the service's cron schedule, or None if it has none."""
    element = fields.place.entries().get(SCHEDULE_KEY)
    if element is not None and element.value is not None:
        return _parse_schedule_key(element)
    schedule = parse_cronjob_labels(labels)
    if schedule is not None:
        deploy.warn(
            f"the labels {CRONJOB_LABEL_PREFIX}* make this service a job that the cluster starts on the schedule "
            f"{schedule.times!r}; times are in {schedule.time_zone}; for another time zone, begin it with CRON_TZ=ZONE"
        )
    for warning in list_cronjob_warnings(labels):
        deploy.warn(warning)
    return schedule


def _parse_schedule_key(element: ComposeValue) -> CronSchedule:
    """Parse `x-schedule`, which is either a cron expression or a mapping."""
    if not isinstance(element.value, dict):
        zone, times = split_time_zone(element.text())
        return CronSchedule(times, zone or UTC)
    fields = element.fields(SCHEDULE_SECTION)
    if "times" not in fields:
        element.refuse("the key `times` is required, as in times: '0 3 * * *'")
    zone, times = split_time_zone(fields["times"].text())
    if zone and fields["time_zone"].text(zone) != zone:
        element.refuse("`times` and `time_zone` name different time zones: remove one of them")
    return CronSchedule(
        times,
        fields["time_zone"].text(zone or UTC),
        fields["overlap"].read_enum(OverlapPolicy, OverlapPolicy.SKIP),
        fields["deadline"].read(parse.parse_duration_s, None),
        fields["paused"].read_bool(),
    )
