"""Tests that `svc inspect` shows every setting that a flag can change."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.commands.services.fields import build_spec_fields
from swarm.commands.services.spec import build_new_spec


@pytest.mark.parametrize(
    ("flags", "field", "text"),
    [
        ({"generic_resource": ["gpu=2", "fpga=1"]}, "Resources", "gpu=2, fpga=1"),
        ({"limit_pids": 9}, "Processes", "at most 9"),
        ({"limit_memory": "1g", "limit_swap": "0"}, "Swap", "none"),
        ({"limit_memory": "1g", "limit_swap": "512m"}, "Swap", "at most 512 MiB"),
        ({"limit_memory": "1g", "limit_swap": "default"}, "Swap", ""),
        ({"reserve_cpu": "0.5", "limit_cpu": "2"}, "CPU", "reserved 0.5, at most 2"),
        ({"platform": ["linux/arm64"]}, "Platforms", "linux/arm64"),
        ({"restart_condition": "none"}, "Restart", "never"),
        (
            {
                "restart_condition": "on-failure",
                "restart_max_attempts": 3,
                "restart_window": "1m",
                "restart_delay": "0s",
            },
            "Restart",
            "on-failure, after 0 s, at most 3 times within 60 s",
        ),
        ({"replace_after": "2s"}, "Replace", "2 s after its node stops responding"),
        (
            {"update_parallelism": 0, "update_max_failure_ratio": "0.25", "update_delay": "1s"},
            "Updates",
            "all at a time, stop-first (automatic), 1 s apart, watched for 5 s, pause on failure of more than 25%",
        ),
        ({"rollback_order": "start-first"}, "Rollbacks", "1 at a time, start-first, watched for 5 s, pause on failure"),
        ({"publish": ["8080:80"]}, "Ports", "8080:80/tcp"),
        ({"replicas_max_per_node": 2}, "Per node", "at most 2"),
        ({"stop_signal": "INT", "stop_grace_period": "3s"}, "Stop", "INT, grace 3 s"),
    ],
)
def test_inspect_shows_service_settings(flags: dict[str, Any], field: str, text: str) -> None:
    assert dict(build_spec_fields(build_new_spec({"name": "web", **flags}, ["true"])))[field] == text


@pytest.mark.parametrize(
    ("flags", "field", "text"),
    [
        (
            {"health_cmd": "test -e /ready", "health_interval": "2s", "health_retries": 3, "health_start_period": "1m"},
            "Health check",
            "test -e /ready, every 2 s, 3 failures in a row, failures ignored in the first 60 s",
        ),
        ({"health_timeout": "5s"}, "Health check", "the image's own, for at most 5 s"),
        ({"no_healthcheck": True}, "Health check", "none"),
        ({"log_driver": "json-file", "log_opt": ["max-size=10m"]}, "Logging", "json-file max-size=10m"),
        ({"hostname": "db"}, "Hostname", "db"),
        ({"host": ["old:10.0.0.1"]}, "Hosts", "old:10.0.0.1"),
        ({"group": ["audio"]}, "Groups", "audio"),
        ({"cap_add": ["NET_ADMIN"], "cap_drop": ["MKNOD"]}, "Capabilities", "+NET_ADMIN, -MKNOD"),
        ({"security_opt": ["no-new-privileges"]}, "Security", "no-new-privileges=true"),
        ({"sysctl": ["net.core.somaxconn=9"]}, "Sysctls", "net.core.somaxconn=9"),
        ({"ulimit": ["nofile=9"]}, "Ulimits", "nofile=9"),
        ({"init": True, "tty": True, "read_only": True}, "Container", "init process, terminal, read-only"),
    ],
)
def test_inspect_shows_container_settings(flags: dict[str, Any], field: str, text: str) -> None:
    spec = build_new_spec({"name": "web", "image": "app:1", **flags}, [])
    assert dict(build_spec_fields(spec))[field] == text
