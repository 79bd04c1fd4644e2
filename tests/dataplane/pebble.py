"""Runs Pebble, an ACME server for tests, and its DNS server on a lab's external host, which has no Internet access."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.dataplane.https import Client, PrivateCa
from tests.dataplane.lab import CLIENT, NODES, Lab

ACME_PORT, MANAGEMENT_PORT, DNS_MANAGEMENT_PORT = 14000, 15000, 8055
UNUSED_DNS_SERVER_FEATURES = ("-http01=", "-https01=", "-tlsalpn01=", "-doh=", "-defaultIPv6=")


@frozen
class Pebble:
    """A running ACME server that the lab's cluster uses."""

    root: Path
    """The file with the root certificate under which the server issues certificates."""
    client: Client
    """An HTTPS client that trusts only that root."""
    inside: tuple[str, ...]
    """The command prefix that runs a program on the external host, with the lab's DNS server."""


@contextmanager
def run_pebble(nodes: Lab) -> Iterator[Pebble]:
    """Start the servers and point the cluster at them. Every name resolves to the last manager, which is not the first
    leader, so a challenge is answered by a node that did not place the order.
    """
    directory = nodes.cluster.directory / "pebble"
    directory.mkdir()
    ca = PrivateCa()
    chain, key = ca.issue(CLIENT)
    config = {
        "listenAddress": f"{CLIENT}:{ACME_PORT}",
        "managementListenAddress": f"{CLIENT}:{MANAGEMENT_PORT}",
        "certificate": "chain.pem",
        "privateKey": "key.pem",
        "httpPort": 80,
        "tlsPort": 443,
    }
    files = {"server-root.pem": ca.root, "chain.pem": chain, "key.pem": key, "config": json.dumps({"pebble": config})}
    for name, text in files.items():
        (directory / name).write_text(text)
    nodes.client.run("ip", "link", "set", "lo", "up")
    dns_options = (f"-dns01={CLIENT}:53", f"-management=127.0.0.1:{DNS_MANAGEMENT_PORT}", *UNUSED_DNS_SERVER_FEATURES)
    commands = (
        ("pebble-challtestsrv", f"-defaultIPv4={nodes.on[NODES[-1]].address}", *dns_options),
        ("pebble", "-config=config", f"-dnsserver={CLIENT}:53"),
    )
    # By default, Pebble sleeps for up to 15 s before a validation, and reuses a valid authorization half of the time.
    environment = {**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
    with ExitStack() as stack:
        log = stack.enter_context((directory / "log").open("w"))
        for command in commands:
            server = subprocess.Popen(
                [*nodes.client.inside, *command], cwd=directory, env=environment, stdout=log, stderr=log
            )
            stack.enter_context(server)
            stack.callback(server.kill)
        root = directory / "root.pem"
        wait_until(lambda: _save_root(Client(nodes, ca.root), root), "Pebble has started")
        inside = nodes.use_name_server(CLIENT)
        url = f"https://{CLIENT}:{ACME_PORT}/dir"
        nodes.run("cluster", "update", "--acme-url", url, "--acme-root", str(directory / "server-root.pem"))
        yield Pebble(root, Client(nodes, root.read_text()), inside)


def _save_root(client: Client, path: Path) -> bool:
    """Save the root certificate that Pebble has generated. Return False if Pebble does not accept connections yet."""
    with suppress(ConnectionRefusedError):
        path.write_text(client.get(CLIENT, CLIENT, "/roots/0", port=MANAGEMENT_PORT).body)
    return path.exists()
