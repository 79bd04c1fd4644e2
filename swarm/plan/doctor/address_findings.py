"""Explains failed probes by a manager's address, if its host does not have the address that it advertises. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm.model.addresses.advertised import MissingAddress
from swarm.plan.conditions.phrases import quote_for_shell, truncate_node_text
from swarm.plan.doctor.facts import Check, Finding, TimedNodeFacts
from swarm.plan.doctor.node_findings import ExaminedNode

PATH_CHECKS = frozenset({Check.MANAGER_PORT, Check.TRANSFER_PORT, Check.TUNNEL, Check.PACKETS, Check.PACKET_SIZE})
"""The checks that send packets to a node's address, and suspect a firewall if they fail."""


def get_missing_address(examined: ExaminedNode) -> MissingAddress | None:
    return examined.answer.facts.missing_address if isinstance(examined.answer, TimedNodeFacts) else None


def has_lost_address(examined: ExaminedNode) -> bool:
    """Return True if the node's address in the store is known to be wrong, so that probing it would show nothing."""
    missing = get_missing_address(examined)
    return missing is not None and missing.is_lost


def explain_missing_addresses(findings: Iterable[Finding], examined_nodes: Sequence[ExaminedNode]) -> list[Finding]:
    """Return the findings, with one more for each manager whose advertised address explains failed probes.

    A lost address replaces the findings that it causes. An address that the host never had may belong to a NAT router,
    so it is mentioned only as a second explanation for probes that have failed.
    """
    result = list(findings)
    for examined in examined_nodes:
        if (missing := get_missing_address(examined)) is None:
            continue
        name, text = examined.name, truncate_node_text(missing.describe())
        remedy = missing.format_remedy(quote_for_shell(missing.suggested)) if missing.suggested else "ip address"
        failed = [it for it in result if it.check in PATH_CHECKS and name in (it.node, *it.peers)]
        if missing.is_lost:
            note = truncate_node_text(missing.describe_with_remedy())
            result = [it for it in result if it not in failed and (it.node, it.text) != (name, note)]
            result.append(examined.make_finding(Check.ADDRESS, text, remedy))
        elif failed or any(it.check == Check.PUBLISHED_PORT and it.node in ("", name) for it in result):
            text += ": unless a router forwards that address to the host, advertise the host's own"
            result.append(examined.make_finding(Check.ADDRESS, text, remedy, is_suggestion=True))
    return result
