"""Tests the configuration and certificates that HAProxy reads, and the interpretation of its output."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.plan.ingress.proxy_certificates import format_certificate_path, render_bundle, render_certificate_list
from swarm.plan.ingress.proxy_config import COUNTER_COUNT, ProxyConfig, render_config
from swarm.plan.ingress.proxy_map import ProxyMap, list_counted_routes, render_map
from swarm.plan.ingress.proxy_output import explain_start_failure, is_supported_version, parse_counters
from swarm.plan.ingress.proxy_state import ProxyState, RouteCounters, RouteTarget, ServerCertificate, Site


def make_block(label: str, body: str = "QUJD") -> str:
    return f"-----BEGIN {label}-----\n{body}\n-----END {label}-----\n"


CHAIN, KEY = make_block("CERTIFICATE"), make_block("PRIVATE KEY")


def test_configuration_names_the_ports_and_the_user() -> None:
    text = render_config(ProxyConfig(80, 443, account=(7, 8)))
    assert "bind 0.0.0.0:80,:::80 " in text and "uid 7\n    gid 8\n" in text
    text = render_config(ProxyConfig(8080, 8443, has_ipv6=False))
    assert "bind 0.0.0.0:8443 " in text and ":::" not in text and " uid " not in text


@pytest.mark.parametrize("ports", [(0, 443), (80, 65536), (80, 80)])
def test_invalid_ports_are_refused(ports: tuple[int, int]) -> None:
    with pytest.raises(ValueError, match="--ingress-ports"):
        render_config(ProxyConfig(*ports))


@given(st.lists(st.sampled_from((CHAIN, KEY, CHAIN[:30], CHAIN[30:], "\n\n", "\r\n", "show info\n", ";"))).map("".join))
def test_bundle_contains_nothing_but_pem_blocks(text: str) -> None:
    bundle = render_bundle(ServerCertificate("a.test", CHAIN + text[:2000], KEY + text[:2000]))
    assert re.fullmatch(r"((-----(BEGIN|END) [A-Z ]+-----|[A-Za-z0-9+/=]{1,64})\n)+", bundle)
    assert bundle.count("BEGIN PRIVATE KEY") == 1


@pytest.mark.parametrize(
    ("certificate", "reason"),
    [
        (ServerCertificate("a.test\n", CHAIN, KEY), "host name"),
        (ServerCertificate("a.test", KEY, KEY), "PEM"),
        (ServerCertificate("a.test", CHAIN, make_block("ENCRYPTED PRIVATE KEY")), "PEM"),
        (ServerCertificate("a.test", CHAIN * 300, KEY), "shorter chain"),
    ],
)
def test_unusable_bundle_is_refused(certificate: ServerCertificate, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        render_bundle(certificate)


def test_certificate_list_begins_with_the_default() -> None:
    assert render_certificate_list(["*.a.test"]) == f"default.pem !*\n{format_certificate_path('*.a.test')} *.a.test\n"


def test_version_must_be_at_least_2_6() -> None:
    outputs = (
        "HAProxy version 2.6.12-1",
        "HAProxy version 3.0.11",
        "HAProxy version 2.10",
        "HA-Proxy version 2.2.9",
        "",
    )
    assert list(map(is_supported_version, outputs)) == [True, True, True, False, False]


@pytest.mark.parametrize(
    ("output", "explanation"),
    [
        ("cannot bind socket (Address already in use) for [:::443]", "port 443 is in use"),
        ("cannot bind socket (Address in use) [0.0.0.0:80]", "port 80 is in use"),
        (
            "cannot bind socket (Permission denied) for [0.0.0.0:80]",
            "no permission to listen on port 80: run the node as root, or choose --ingress-ports 8080,8443",
        ),
        ("cannot bind socket (No buffer space) for [0.0.0.0:80]", "cannot listen on port 80: No buffer space"),
        (
            "[NOTICE] (1) : x\n[ALERT] (1) : bind :\n  bad key\n[ALERT] (1) : y",
            "HAProxy does not start: bind : bad key",
        ),
        ("", "HAProxy does not start: it gives no reason"),
    ],
)
def test_failed_start_is_explained(output: str, explanation: str) -> None:
    assert explain_start_failure(output) == explanation


def test_counters_of_removed_routes_are_left_out() -> None:
    entries = render_map(ProxyState(sites={"a.test": Site("a.test", (RouteTarget("/api", 1),))}), ProxyMap()).entries
    (key,) = list_counted_routes(entries)
    columns = " ".join(f"gpc{index}={index + 1}" for index in range(COUNTER_COUNT))
    table = f"# table: web\n0x1: key={key} use=0 exp=0 shard=0 {columns}\n0x2: key=removed use=0 exp=0 {columns}"
    table = table.replace(f"gpc{COUNTER_COUNT - 1}={COUNTER_COUNT}", f"gpc{COUNTER_COUNT - 1}={COUNTER_COUNT - 5}")
    buckets, retried, unanswered = tuple(range(3, COUNTER_COUNT - 2)), COUNTER_COUNT - 2, 4
    assert parse_counters(table, entries) == (
        RouteCounters("a.test", "/api", sum(buckets), 1, 2, buckets, retried + unanswered, unanswered),
    )
