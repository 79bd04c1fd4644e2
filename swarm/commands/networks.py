"""Implements the `swarm network` commands, which manage the networks shared by containers on all nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, exit_with_usage_error, report_usage_errors
from swarm.commands.common.listing import Listing
from swarm.commands.common.parse import parse_pairs
from swarm.model.addresses.networks_ipv6 import split_by_family
from swarm.wire.messages.networks import (
    CreateNetwork,
    InspectNetwork,
    ListNetworks,
    NetworkDetails,
    NetworkService,
    NetworkView,
    RemoveNetworks,
)

ADDRESSES_SHOWN_MAX = 8
"""The maximum number of task addresses shown per service in text output. `--format json` shows all of them."""


def create(
    context: Context,
    name: str,
    subnets: Sequence[str],
    labels: Sequence[str],
    options: Sequence[str] = (),
    *,
    is_internal: bool = False,
    mtu: int = 0,
    is_attachable: bool = False,
    has_ipv6: bool = False,
) -> None:
    if "" in subnets:
        exit_with_usage_error("--subnet is empty: use a value such as 10.8.0.0/16, or omit it to get a free subnet")
    with report_usage_errors():
        parsed_labels = parse_pairs(labels, "--label")
        is_encrypted = _parse_encrypted_option(options)
        subnet, subnet_ipv6 = split_by_family(subnets)
    request = CreateNetwork(
        name, subnet, parsed_labels, is_internal, mtu, is_encrypted, is_attachable, has_ipv6, subnet_ipv6
    )
    created = context.ask(request)
    output.warn(created.warnings)
    context.show(created.network, [created.network.name])


def _parse_encrypted_option(options: Sequence[str]) -> bool:
    """Return True if the options include `encrypted`, which is the only supported Docker network option. As in Docker,
    the option's value is ignored.
    """
    for text in options:
        if text.partition("=")[0] != "encrypted":
            raise ValueError(f"--opt {text!r} is not supported: networks support only --opt encrypted and --mtu")
    return bool(options)


def remove(context: Context, names: Sequence[str]) -> None:
    """Remove the given networks atomically: either all of them or none."""
    networks = context.ask(RemoveNetworks(tuple(names)))
    removed_names = [network.name for network in networks]
    context.show(networks, removed_names)


def list_networks(context: Context, stale: bool, now: float) -> None:
    views = context.ask(ListNetworks(stale=stale))

    def build_row(view: NetworkView) -> tuple[str, ...]:
        network = view.network
        created = f"{output.format_age(now, network.created_at)} ago"
        subnets = ", ".join(filter(None, (network.subnet, network.subnet_ipv6)))
        return network.name, subnets, created, view.encryption, ", ".join(view.services)

    header = ("NAME", "SUBNET", "CREATED", "ENCRYPTION", "SERVICES")
    listing.show_list(context, views, Listing(header, partial(map, build_row), _get_network_name, FILTER_KEYS))


def _get_network_name(view: NetworkView) -> str:
    return view.network.name


FILTER_KEYS: dict[str, Callable[[NetworkView], list[str]]] = {
    "name": lambda view: [view.network.name],
    "label": lambda view: listing.format_labels(view.network.labels),
}


def inspect(context: Context, names: Sequence[str]) -> None:
    """Show the details of networks, including the services attached to them."""
    details = [context.ask(InspectNetwork(name)) for name in names]
    context.show(
        details, (detail.network.name for detail in details), lambda: output.print_sections(map(_build_fields, details))
    )


def _build_fields(details: NetworkDetails) -> Iterable[tuple[str, str]]:
    network = details.network
    yield "Name", network.name
    yield "Subnet", network.subnet
    yield "IPv6 subnet", network.subnet_ipv6
    yield "Internal", "yes: containers cannot reach anything outside" if network.is_internal else ""
    yield (
        "Attachable",
        f"yes: use `docker run --network swarm-{network.number}` on any node" if network.is_attachable else "",
    )
    yield "MTU", str(network.mtu or "")
    always = "; nodes without WireGuard cannot run tasks on this network" if network.is_encrypted else ""
    yield "Encryption", details.encryption + always
    yield "Port", f"{network.port}/udp between nodes" if network.port else ""
    yield "Labels", ", ".join(listing.format_labels(network.labels))
    yield "Created", output.format_time(network.created_at)
    for service in details.services:
        yield "Service", _format_service(service)
    for node in details.nodes:
        ranges = ", ".join(filter(None, (node.range, node.range_ipv6)))
        yield "Node", f"{node.name}: {ranges}, {output.format_task_count(node.tasks)}"


def _format_service(service: NetworkService) -> str:
    """Format a service as `db, also database: 10.64.1.2, 10.64.3.2` or `db at 10.64.0.9: 10.64.1.2, 10.64.3.2`.

    For IPv6, only the service's own address is shown. Task addresses are long, and `--format json` has them.
    """
    virtual_ips = " and ".join(filter(None, (service.address, service.address_ipv6)))
    names = ", also ".join([service.name, *service.aliases]) + (f" at {virtual_ips}" if virtual_ips else "")
    task_ips = ", ".join(service.addresses[:ADDRESSES_SHOWN_MAX]) or "no task runs"
    more = len(service.addresses) - ADDRESSES_SHOWN_MAX
    return f"{names}: {task_ips}" + (f" and {more} more" if more > 0 else "")
