"""Tests the messages for failed address checks and for the CA's errors."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.certificates import CertificateProblem as Kind
from swarm.plan.certificates.address_check import (
    ProbeOutcome,
    ProbeResult,
    drop_private_addresses,
    evaluate_probes,
    is_forbidden_address,
    select_addresses,
)
from swarm.plan.certificates.problems import PROBLEM_LENGTH_MAX, AcmeError, explain_acme_error

HOST, NODE, OTHER, IPV6 = "shop.example.com", "203.0.113.5", "198.51.100.9", "2001:db8::7"
GOOD = ProbeResult("203.0.113.6", ProbeOutcome.ANSWERED, 200)


@pytest.mark.parametrize(
    ("results", "kind", "text"),
    [
        ([], Kind.NO_DNS, "has no address yet"),
        ([ProbeResult(OTHER, ProbeOutcome.WRONG_ANSWER, 404)], Kind.NO_DNS, "(it answers with status 404)"),
        ([ProbeResult(OTHER, ProbeOutcome.FORBIDDEN)], Kind.NO_DNS, "which is not this cluster: point it"),
        ([GOOD, ProbeResult(IPV6, ProbeOutcome.NO_RESPONSE)], Kind.PORT_CLOSED, "does not answer from the leader"),
        ([ProbeResult(OTHER, ProbeOutcome.NO_RESPONSE), GOOD], Kind.PORT_CLOSED, "does not answer from the leader"),
        (
            [ProbeResult(OTHER, ProbeOutcome.NO_RESPONSE), GOOD, ProbeResult(IPV6, ProbeOutcome.WRONG_ANSWER, 404)],
            Kind.WRONG_ADDRESS,
            "remove that AAAA record",
        ),
        ([GOOD, ProbeResult(OTHER, ProbeOutcome.WRONG_ANSWER, 200)], Kind.WRONG_ADDRESS, "remove that A record"),
        ([GOOD, ProbeResult(NODE, ProbeOutcome.NO_RESPONSE)], Kind.PORT_CLOSED, f"{NODE}:80 does not answer"),
        ([ProbeResult(IPV6, ProbeOutcome.NO_ROUTE)], Kind.PORT_CLOSED, f"[{IPV6}]:80 does not answer"),
        ([ProbeResult(OTHER, ProbeOutcome.WRONG_ANSWER, 526)], Kind.FRONT_PROXY, "answers 526"),
        ([ProbeResult(OTHER, ProbeOutcome.REDIRECT_LOOP, 301)], Kind.REDIRECT_LOOP, "--trusted-proxies"),
    ],
)
def test_failed_check_is_explained(results: list[ProbeResult], kind: Kind, text: str) -> None:
    problem = evaluate_probes(HOST, results, {NODE}, 80)
    assert problem is not None and problem.kind is kind and text in problem.text


def test_address_that_the_leader_cannot_reach_for_lack_of_ipv6_is_ignored() -> None:
    assert evaluate_probes(HOST, [GOOD, ProbeResult(IPV6, ProbeOutcome.NO_ROUTE)], (), 80) is None


def test_link_local_and_metadata_addresses_are_forbidden_in_every_notation() -> None:
    link_local = ["169.254.7.7", "::ffff:169.254.7.7", "64:ff9b::a9fe:707", "fe80::1%eth0"]
    assert all(map(is_forbidden_address, [*link_local, "fd00:ec2::254", "0.0.0.0", "::", "224.0.0.1"]))
    assert not any(map(is_forbidden_address, [NODE, IPV6, "10.0.0.1", "127.0.0.1"]))


def test_addresses_are_sorted_and_limited() -> None:
    assert select_addresses([IPV6, NODE, OTHER, NODE]) == [OTHER, NODE, IPV6]
    assert len(select_addresses(f"10.0.0.{number}" for number in range(200))) == 32


@pytest.mark.parametrize(
    ("type", "detail", "kind", "text"),
    [
        ("caa", "CAA record for example.com prevents issuance", Kind.CAA, 'of example.com excludes this CA: add 0 issue "ca'),
        ("caa", "SERVFAIL looking up CAA", Kind.CAA, "SERVFAIL"),
        ("rateLimited", "too many certificates", Kind.RATE_LIMIT, "too many certificates"),
        ("rejectedIdentifier", "not a public suffix", Kind.NEEDS_CUSTOM, "swarm cert set"),
        ("externalAccountRequired", "", Kind.CA_ERROR, "external account binding"),
        ("dns", "NXDOMAIN looking up A", Kind.NO_DNS, "no public address"),
        ("dns", "DNSSEC: Bogus", Kind.CA_ERROR, "DNSSEC"),
        ("connection", f"the CA says: {NODE}: Fetching http://x: Timeout during connect", Kind.PORT_CLOSED, f"{NODE}:80 does"),
        ("connection", f'Get "http://x": dial tcp {NODE}:80: i/o timeout', Kind.PORT_CLOSED, f"{NODE}:80 does not answer"),
        ("connection", 'Get "http://x": dial tcp [2001:db8::7]:80: refused', Kind.PORT_CLOSED, "[2001:db8::7]:80 does not"),
        ("connection", "refused", Kind.PORT_CLOSED, "needs port 80"),
        ("unauthorized", f"{OTHER}: Invalid response from https://x: 526", Kind.FRONT_PROXY, "answers 526"),
        ("unauthorized", f"{IPV6}: Invalid response from http://x: 404", Kind.WRONG_ADDRESS, f"also leads to {IPV6}"),
        ("incorrectResponse", "wrong answer", Kind.WRONG_ADDRESS, "proxy in front; wrong answer"),
    ],
)  # fmt: skip
def test_error_of_the_ca_is_explained(type: str, detail: str, kind: Kind, text: str) -> None:
    problem = explain_acme_error(AcmeError(detail, type), HOST, "ca.test", 80)
    assert problem.kind is kind and text in problem.text


@pytest.mark.parametrize(
    ("type", "detail", "advice"),
    [
        ("connection", f"During secondary validation: {NODE}: Fetching http://x: Timeout during connect", "countries"),
        ("connection", f"{NODE}: Fetching https://x/a: Connection refused", "cannot fetch"),
        ("connection", f"{NODE}: Fetching http://x/a: Redirect loop detected", "cannot fetch"),
        ("connection", f"{NODE}: Fetching http://x/a: Timeout after connect (your server may be slow)", "cannot fetch"),
        ("unauthorized", f"{IPV6}: Invalid response from http://x/a: 403", "a proxy in front"),
        ("unauthorized", f"{IPV6}: Invalid response from http://x/a: 522", "a proxy in front"),
        ("unauthorized", f"During secondary validation: {IPV6}: Invalid response from http://x/a: 403", "countries"),
        ("caa", "Rechecking CAA: DNS problem: query timed out looking up CAA for example.com", "the CA says"),
    ],
)
def test_error_with_another_cause_gets_no_wrong_advice(type: str, detail: str, advice: str) -> None:
    text = explain_acme_error(AcmeError(f"the CA says: {detail}", type), HOST, "ca.test", 80).text
    assert advice in text
    assert not any(wrong in text for wrong in ("does not answer", "remove that", "excludes this CA"))


@given(
    st.sampled_from(["caa", "dns", "connection", "unauthorized", "rejectedIdentifier", "externalAccountRequired", ""]),
    st.lists(st.sampled_from([f"{NODE}:", f"{IPV6}:", "CAA record for a.test", "Connection refused", "404", "526"])),
)
def test_problem_always_ends_with_the_text_of_the_ca(type: str, words: list[str]) -> None:
    error = AcmeError(" ".join(["the CA says:", *words[:8]]), type)
    assert explain_acme_error(error, HOST, "ca.test", 80).text.endswith(error.text)


@given(st.sampled_from(["caa", "dns", "connection", "unauthorized", ""]), st.text(), st.text(), st.integers(1, 300))
def test_problem_is_one_short_printable_line(type: str, detail: str, identity: str, repeats: int) -> None:
    text = explain_acme_error(AcmeError(detail * repeats, type), HOST, identity * repeats, 80).text
    assert text.isprintable() and len(text) <= PROBLEM_LENGTH_MAX


def test_private_addresses_are_dropped_unless_a_node_has_them() -> None:
    private = ["127.0.0.1", "::1", "172.31.0.1", "100.64.0.1", "fd00::1", "::ffff:10.0.0.2", "64:ff9b::a00:2"]
    assert drop_private_addresses([*private, "10.0.0.1", OTHER, IPV6], {"10.0.0.1"}) == ["10.0.0.1", OTHER, IPV6]
