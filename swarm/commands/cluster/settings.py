"""Implements `swarm cluster`: shows and updates the cluster-wide settings."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from attrs import evolve

from swarm.commands.cluster.address_pools import apply_pool_flags
from swarm.commands.cluster.ingress import (
    build_ingress_fields,
    list_ingress_warnings,
    list_proxy_protocol_warnings,
    parse_ingress_flags,
)
from swarm.commands.cluster.locks import AUTOLOCK_NOTICE
from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_with_usage_error, parse_duration_flag, report_usage_errors
from swarm.model.addresses.subnets import CUSTOM_POOL_PREFIX, VXLAN_PORT
from swarm.model.objects import Cluster
from swarm.model.specs import ClusterSettings
from swarm.model.text.list_flags import describe_removed_items
from swarm.wire.messages.control import GetCluster, UpdateClusterSettings

DEFAULT_REPLACE_AFTER = "default"
"""The flag value that resets `--replace-after` to its default, which is derived from the heartbeat period."""
REBALANCE_MODES = ("auto", "off")
_DURATION_SETTINGS = ("heartbeat_period", "certificate_expiry", "replace_after", "tunnel_key_expiry")


def inspect(context: Context, now: float) -> None:
    """Show the cluster's ID and settings."""
    cluster = context.ask(GetCluster())
    context.show(cluster, [cluster.id], lambda: output.print_fields(_build_fields(cluster, now)))


def _build_fields(cluster: Cluster, now: float) -> Iterable[tuple[str, str]]:
    yield "ID", cluster.id
    yield "Created", f"{output.format_age(now, cluster.created_at)} ago"
    yield from _build_setting_fields(cluster.settings)
    yield "Removed nodes", str(len(cluster.removed_nodes))


def _build_setting_fields(settings: ClusterSettings) -> Iterable[tuple[str, str]]:
    replace = settings.replace_after_s
    yield "Task history limit", "all" if settings.task_history_limit < 0 else str(settings.task_history_limit)
    yield "Revision history limit", str(settings.revision_history_limit)
    yield "Heartbeat period", f"{settings.heartbeat_period_s:g} s"
    yield "Replace after", "three heartbeat periods" if replace is None else f"{replace:g} s"
    yield "Certificate expiry", f"{settings.certificate_expiry_s / 3600:g} h"
    yield "Tunnel key expiry", f"{settings.tunnel_key_expiry_s / 3600:g} h"
    interval = settings.raft.snapshot_interval
    yield "Snapshot interval", f"{interval} entries" if interval else "off"
    yield "Kept entries", str(settings.raft.kept_entries)
    yield "Network port", f"{settings.data_path_port or VXLAN_PORT}/udp, for networks created from now on"
    if settings.address_pools:
        prefix = settings.subnet_prefix or CUSTOM_POOL_PREFIX
        yield (
            "Network addresses",
            f"subnets of /{prefix} from {', '.join(settings.address_pools)}, for new networks",
        )
    yield "Managers", "locked: each manager needs the unlock key after a restart" if settings.autolock else "not locked"
    yield "Rebalance", "auto: tasks move to newly available nodes" if settings.rebalances else "off"
    yield from build_ingress_fields(settings.ingress)


def update(context: Context, flag_values: dict[str, Any]) -> None:
    """Apply the given changes. Print the cluster's ID on stdout, and what changed on stderr."""
    if not flag_values:
        exit_with_usage_error("nothing to change: run `swarm cluster update --help` to list the settings")
    values = {name: _parse_setting_value(name, value) for name, value in flag_values.items()}
    with report_usage_errors():
        values["ingress"] = parse_ingress_flags(flag_values)
    warnings: list[str] = []

    previous = ClusterSettings()

    def build_request() -> UpdateClusterSettings:
        nonlocal previous
        stored = context.ask(GetCluster())
        previous = stored.settings
        with report_usage_errors():
            settings = apply_changes(stored.settings, values)
        old, new = stored.settings.ingress, settings.ingress
        warnings[:] = [
            *describe_removed_items("--default-addr-pool", previous.address_pools, settings.address_pools),
            *describe_removed_items("--trusted-proxies", old.trusted_proxies, new.trusted_proxies),
            *describe_removed_items("--ingress-constraint", old.constraints, new.constraints),
            *list_proxy_protocol_warnings(old, new),
        ]
        return UpdateClusterSettings(stored.version, settings, supports_routes=True, supports_proxy_protocol=True)

    cluster = context.update_with_retry(build_request)
    if not context.quiet:
        for line in _describe_changes(previous, cluster.settings):
            output.note(line)
    output.warn([*warnings, *list_ingress_warnings(values["ingress"])])
    if values.get("autolock"):
        output.note(AUTOLOCK_NOTICE.format(""))
    context.show(cluster, [cluster.id])


def _describe_changes(old: ClusterSettings, new: ClusterSettings) -> list[str]:
    """Return a line for each changed setting, in the words of `swarm cluster inspect`."""
    before, after = dict(_build_setting_fields(old)), dict(_build_setting_fields(new))
    lines = [
        f"{name}: {before.get(name, 'none')} -> {after.get(name, 'none')}"
        for name in before | after
        if before.get(name) != after.get(name)
    ]
    if old.ingress.acme_root != new.ingress.acme_root and before.get("ACME root") == after.get("ACME root"):
        lines.append("ACME root: replaced")  # Its field only counts the certificates.
    return lines or ["nothing changed: the cluster already has these settings"]


def _parse_setting_value(name: str, value: Any) -> Any:
    if name == "rebalance" and value not in REBALANCE_MODES:
        exit_with_usage_error(f"--rebalance {value!r} is not valid: use {' or '.join(REBALANCE_MODES)}")
    if name not in _DURATION_SETTINGS or (name == "replace_after" and value == DEFAULT_REPLACE_AFTER):
        return value
    return parse_duration_flag(f"--{name.replace('_', '-')}", value)


def apply_changes(settings: ClusterSettings, values: dict[str, Any]) -> ClusterSettings:
    """Return `settings` updated with `values`, whose keys are named after the flags.

    The key `ingress` holds the result of `parse_ingress_flags`.
    """
    raft = {name: values[name] for name in ("snapshot_interval", "kept_entries") if name in values}
    plain = ("task_history_limit", "revision_history_limit", "data_path_port", "autolock")
    limits = {name: values[name] for name in plain if name in values}
    if "rebalance" in values:
        limits["rebalances"] = values["rebalance"] == "auto"
    durations = {f"{name}_s": values[name] for name in _DURATION_SETTINGS if name in values}
    if durations.get("replace_after_s") == DEFAULT_REPLACE_AFTER:
        durations["replace_after_s"] = None
    settings = apply_pool_flags(settings, values.get("default_addr_pool"), values.get("default_addr_pool_mask_length"))
    ingress = evolve(settings.ingress, **values.get("ingress", {}))
    return evolve(settings, raft=evolve(settings.raft, **raft), ingress=ingress, **limits, **durations)
