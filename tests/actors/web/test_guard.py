"""Which requests a node's HTTP port serves."""

from __future__ import annotations

import pytest

from swarm.actors.web.guard import refusal_of_stranger
from swarm.http.values import HttpRequest, ReadBody

NAMES = frozenset({"m1", "m1.example.com"})


def status(host: str, method: str = "GET", **headers: str) -> int:
    """The refusal's status; 0 for a request that is served."""
    fields = tuple((name.replace("_", "-"), value) for name, value in headers.items())
    request = HttpRequest(method, "/metrics", "/metrics", {}, (("Host", host), *fields), ReadBody())
    refusal = refusal_of_stranger(request, NAMES)
    return 0 if refusal is None else refusal.status


@pytest.mark.parametrize(
    "host",
    ["127.0.0.1:4280", "10.0.0.5", "[::1]:4280", "localhost:4280", "M1:4280", "m1.example.com.", "a.localhost", ""],
)
def test_a_node_is_asked_by_its_addresses_and_names(host: str) -> None:
    assert status(host) == 0


@pytest.mark.parametrize(
    "host", ["evil.example:4280", "m1.evil.example", "localhost.evil.example", "[x]:1", "127.0.0.1.nip.io"]
)
def test_a_foreign_name_that_leads_here_gets_nothing(host: str) -> None:
    assert status(host) == 421


def test_a_page_of_another_site_gets_nothing() -> None:
    here = "127.0.0.1:4280"
    assert status(here, Origin="http://127.0.0.1:4280") == 0
    assert status(here, Origin="https://127.0.0.1:4280") == 0  # behind a proxy that ends TLS
    assert status(here, Origin="http://127.0.0.1:8080") == 403
    assert status(here, Origin="null") == 403
    assert status(here, Sec_Fetch_Site="same-origin") == 0
    assert status(here, Sec_Fetch_Site="cross-site") == 403
    assert status(here, Sec_Fetch_Site="same-site", Sec_Fetch_Mode="no-cors", Sec_Fetch_Dest="script") == 403


def test_a_person_may_follow_a_link_to_a_page_here_but_no_frame_or_form_may() -> None:
    visit = {"Sec_Fetch_Site": "cross-site", "Sec_Fetch_Mode": "navigate"}
    assert status("localhost", **visit, Sec_Fetch_Dest="document") == 0
    assert status("localhost", **visit, Sec_Fetch_Dest="iframe") == 403
    assert status("localhost", "POST", **visit, Sec_Fetch_Dest="document") == 403
