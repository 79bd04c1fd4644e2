"""Runs the ACME client against Pebble. `test_acme_pebble.py` starts this program in a network namespace of its own."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.actors.certificates.probes import probe_challenge
from swarm.ca.acme import compute_certificate_id, compute_thumbprint
from swarm.ca.certificates import KEY_RANDOM_BYTES, generate_key
from swarm.ca.server_certificates import validate_server_certificate
from swarm.model.certificates import AcmeAccount
from swarm.plan.certificates.address_check import ProbeOutcome
from swarm.plan.certificates.problems import AcmeError
from swarm.ports.clock import wall_seconds
from swarm.testing.doubles.certificate_signer import CertificateSigner
from swarm.wire.acme import AcmeClient
from swarm.wire.internet import SystemInternet

HOST, HTTP_PORT, URL = "shop.example.test", 5002, "https://localhost:14000/dir"


def make_key() -> str:
    return generate_key(os.urandom(KEY_RANDOM_BYTES)).decode()


def serve_challenges(thumbprint: str) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200 if self.headers["Host"].startswith(HOST) else 404)
            self.end_headers()
            self.wfile.write(f"{self.path.rpartition('/')[2]}.{thumbprint}".encode())

    threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", HTTP_PORT), Handler).serve_forever, daemon=True).start()


async def start_pebble(directory: Path) -> str:
    """Start Pebble and its DNS server, and return the root certificate that verifies Pebble's HTTPS endpoint."""
    signer, key = CertificateSigner(wall_seconds()), make_key()
    (directory / "chain.pem").write_text(signer.issue_for_key(["localhost"], key, wall_seconds() - 60, 3600))
    (directory / "key.pem").write_text(key)
    config = {
        "listenAddress": "127.0.0.1:14000",
        "certificate": "chain.pem",
        "privateKey": "key.pem",
        "httpPort": HTTP_PORT,
    }
    (directory / "config").write_text(json.dumps({"pebble": config}))
    environment = {**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "25"}
    for command in (
        ("pebble-challtestsrv", "-http01=", "-https01=", "-tlsalpn01=", "-doh=", "-defaultIPv6="),
        ("pebble", "-config=config", "-dnsserver=127.0.0.1:8053"),
    ):
        await trio.lowlevel.open_process(command, cwd=directory, env=environment)  # it ends with the PID namespace
    for port in (8053, 14000):
        while True:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    break
            await trio.sleep(0.05)
    return signer.root


async def run_session(directory: Path) -> None:
    roots, internet, account_key = await start_pebble(directory), SystemInternet(), make_key()
    dates: list[float | None] = []
    with pytest.raises(AcmeError, match=r"not trusted .* --acme-root"):
        await AcmeClient(internet, URL, "", dates.append).fetch_directory()
    client = AcmeClient(internet, URL, roots, dates.append)
    account = AcmeAccount(URL, account_key, compute_thumbprint(account_key), url=await client.register(account_key))
    assert await client.register(account_key) == account.url and all(dates)
    serve_challenges(account.thumbprint)
    results = await probe_challenge(internet, HOST, ["127.0.0.1", "127.0.0.2"], HTTP_PORT, "t" * 43, account.thumbprint)
    assert [result.outcome for result in results] == [ProbeOutcome.ANSWERED, ProbeOutcome.NO_RESPONSE]

    async def obtain(host: str, replaces: str = "") -> str:
        key, order_url = make_key(), await client.create_order(account, host, replaces)
        successor = AcmeClient(internet, URL, roots, dates.append)
        chain = await successor.complete_order(account, order_url, host, key)
        return validate_server_certificate(host, chain, key.encode(), wall_seconds()).chain

    first = compute_certificate_id(await obtain(HOST))
    window = await client.fetch_renewal_window(first)
    assert window is not None and window.start > wall_seconds()
    # Both orders claim to replace `first`. Pebble refuses the second claim with status 409, and the client must recover.
    assert len({first, *[compute_certificate_id(await obtain(HOST, first)) for _ in range(2)]}) == 3
    with pytest.raises(AcmeError, match="404") as refused:
        await obtain("other.example.test")
    assert (refused.value.type, refused.value.ends_order) == ("unauthorized", True)
    with pytest.raises(AcmeError) as unknown:
        await client.create_order(evolve(account, url=account.url + "0"), HOST)
    assert unknown.value.type == "accountDoesNotExist"


if __name__ == "__main__":
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "the namespace must have no route out"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    trio.run(run_session, Path(sys.argv[1]))
