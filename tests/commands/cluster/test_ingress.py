"""Tests for the ingress flags of `cluster update`, and for the leader's validation of the same settings."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarm.ca.certificates import create_root_certificate
from swarm.commands.cluster.ingress import (
    build_ingress_fields,
    list_ingress_warnings,
    list_proxy_protocol_warnings,
    parse_ingress_flags,
)
from swarm.commands.cluster.settings import apply_changes
from swarm.model.rules.validate import find_settings_problems
from swarm.model.specs import ClusterSettings, IngressSettings

KEY = ec.derive_private_key(7, ec.SECP256R1()).private_bytes(
    serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
)
ROOT = create_root_certificate(KEY, b"\1" * 19, 1.7e9).decode()


def apply_flags(settings: ClusterSettings, **flags: Any) -> ClusterSettings:
    return apply_changes(settings, {"ingress": parse_ingress_flags(flags)})


def test_each_setting_is_set_shown_kept_and_cleared(tmp_path: Path) -> None:
    (tmp_path / "root.pem").write_text(f"# Our root\n{ROOT}", newline="\r\n")
    settings = apply_flags(
        ClusterSettings(),
        acme_url="https://ca.example/directory",
        acme_root=str(tmp_path / "root.pem"),
        trusted_proxies=["10.0.0.0/8, 192.0.2.7", "2001:DB8::/32"],
        ingress_constraint=["node.labels.edge==true"],
        ingress_ports="8080,8443",
        access_log=True,
        proxy_protocol=True,
    )
    assert settings.ingress.acme_root == ROOT and find_settings_problems(settings) == []
    assert dict(build_ingress_fields(settings.ingress)) == {
        "Ingress nodes": "node.labels.edge==true",
        "Ingress ports": "8080 for HTTP, 8443 for HTTPS",
        "Trusted proxies": "10.0.0.0/8, 192.0.2.7/32, 2001:db8::/32",
        "PROXY protocol": "required from trusted proxies",
        "Access log": "all requests",
        "ACME directory": "https://ca.example/directory",
        "ACME root": "1 custom certificate",
    }
    assert apply_flags(settings) == settings
    lists = {"trusted_proxies": ["none"], "ingress_constraint": ["none"]}
    cleared = apply_flags(
        settings,
        acme_url="default",
        acme_root="none",
        ingress_ports="default",
        access_log=False,
        proxy_protocol=False,
        **lists,
    )
    assert cleared == ClusterSettings()


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"acme_url": "http://ca.example"}, "begins with https://"),
        ({"acme_url": "https://me:pw@ca.example/dir"}, "must not contain a user name or password"),
        ({"acme_url": "none"}, "begins with https://"),
        ({"acme_url": ""}, "begins with https://"),
        ({"acme_root": "/nonexistent/root.pem"}, "cannot be read"),
        ({"trusted_proxies": ["10.0.0.1/8"]}, "did you mean 10.0.0.0/8"),
        ({"trusted_proxies": ["none", "10.0.0.0/8"]}, "'none' is not an IP address"),
        ({"trusted_proxies": [f"::{number:x}" for number in range(1001)]}, "1001 ranges"),
        ({"acme_root": ""}, "--acme-root is empty"),
        ({"trusted_proxies": [" ,"]}, "--trusted-proxies is empty"),
        ({"ingress_constraint": [""]}, "--ingress-constraint is empty"),
        ({"ingress_constraint": ["edge"]}, "has neither"),
        ({"ingress_constraint": ["node.edge==1"]}, "unknown key"),
        ({"ingress_ports": "8080"}, "write HTTP,HTTPS"),
        ({"ingress_ports": "80,80"}, "different ports"),
        ({"ingress_ports": "0,443"}, "between 1 and 65535"),
        ({"ingress_ports": "80,61000"}, "61000-65095"),
    ],
)
def test_invalid_flag_is_refused(flags: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_ingress_flags(flags)


@pytest.mark.parametrize(
    "text",
    [ROOT + KEY.decode(), ROOT + ROOT[:-40], ROOT[:100] + ROOT[230:], "hello", ROOT * 200],
    ids=["private key", "truncated", "damaged", "not PEM", "too large"],
)
def test_unusable_acme_root_is_refused_by_the_client_and_the_leader(text: str, tmp_path: Path) -> None:
    (tmp_path / "root.pem").write_text(text)
    with pytest.raises(ValueError, match="--acme-root"):
        parse_ingress_flags({"acme_root": str(tmp_path / "root.pem")})
    (problem,) = find_settings_problems(ClusterSettings(ingress=IngressSettings(acme_root=text)))
    assert problem.startswith("--acme-root")


def test_forgeable_constraint_and_trust_in_everyone_cause_warnings() -> None:
    constraints = ["node.hostname==w1", "node.role==manager", "node.labels.edge==true"]
    changes = parse_ingress_flags({"ingress_constraint": constraints, "trusted_proxies": ["0.0.0.0/0,10.0.0.0/10"]})
    hostname, everyone = list_ingress_warnings(changes)
    assert "node.hostname" in hostname and "0.0.0.0/0" in everyone


def test_proxy_protocol_needs_trusted_proxies() -> None:
    enabled = apply_flags(apply_flags(ClusterSettings(), trusted_proxies=["10.0.1.5"]), proxy_protocol=True)
    assert find_settings_problems(enabled) == []
    for wrong in (apply_flags(ClusterSettings(), proxy_protocol=True), apply_flags(enabled, trusted_proxies=["none"])):
        (problem,) = find_settings_problems(wrong)
        assert "--trusted-proxies" in problem and "--no-proxy-protocol" in problem


def test_change_that_the_load_balancer_must_follow_causes_a_warning() -> None:
    off = IngressSettings(trusted_proxies=("10.0.1.0/24",))
    on = IngressSettings(trusted_proxies=("10.0.1.0/24",), has_proxy_protocol=True)
    wider = IngressSettings(trusted_proxies=("10.0.1.0/24", "10.0.2.0/24"), has_proxy_protocol=True)
    for old, new, text in (
        (off, on, "from 10.0.1.0/24 now fail without"),
        (on, wider, "from 10.0.2.0/24 now fail without"),
        (on, off, "can forge"),
    ):
        (warning,) = list_proxy_protocol_warnings(old, new)
        assert text in warning
    for old, new in ((on, on), (off, off), (wider, on), (IngressSettings(), off), (on, IngressSettings())):
        assert list_proxy_protocol_warnings(old, new) == []
