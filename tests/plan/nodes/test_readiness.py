"""Tests how a node turns its probes of a task's routed ports into the task's readiness."""

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.readiness import TRIAL_S_MAX, Listener, Readiness
from swarm.model.specs import ContainerSpec, Route, ServiceSpec, TaskSpec, UpdateConfig
from swarm.plan.nodes.readiness import (
    LISTEN_TIMEOUT_S,
    LOOPBACK_TIMEOUT_S,
    READY_PROBE_INTERVAL_S_MAX,
    ProbeResult,
    advance_readiness,
    compute_probe_interval_s,
)

SPEC = ServiceSpec("web", TaskSpec(ContainerSpec("web")), routes=(Route("shop.test", 8000),))
START = 1000.0
STARTED = Readiness(START, (8000,))
LOOPBACK, ANY, OTHER = Listener("127.0.0.1", 8000), Listener("0.0.0.0", 8000), Listener("::", 3000)
ENGINE_DNS = Listener("127.0.0.11", 40123)


@pytest.mark.parametrize(
    ("listeners", "timeout_s", "advice"),
    [
        (
            (LOOPBACK, OTHER),
            LOOPBACK_TIMEOUT_S,
            "it listens only on 127.0.0.1:8000; make the program listen on 0.0.0.0",
        ),
        ((OTHER, ENGINE_DNS), LISTEN_TIMEOUT_S, "it listens on [::]:3000; check the route's port"),
        ((LOOPBACK, ANY), LISTEN_TIMEOUT_S, "although it listens there"),
        ((ENGINE_DNS,), LISTEN_TIMEOUT_S, "add a health check with a start period"),
    ],
)
def test_closed_port_becomes_overdue_with_its_cause(listeners, timeout_s, advice):
    early, late = (ProbeResult(START + timeout_s + offset_s, (8000,), listeners) for offset_s in (-1, 0))
    assert advance_readiness(SPEC, STARTED, early) == STARTED
    overdue = advance_readiness(SPEC, STARTED, late)
    assert overdue.is_overdue and advice in overdue.describe()


def test_longer_monitor_period_gives_more_time():
    patient = evolve(SPEC, update=UpdateConfig(monitor_s=600))
    assert not advance_readiness(patient, STARTED, ProbeResult(START + 599, (8000,), (LOOPBACK,))).is_overdue


def test_task_is_on_trial_only_beside_another_version():
    assert advance_readiness(SPEC, STARTED, ProbeResult(START + 1)).is_ready
    on_trial = advance_readiness(SPEC, STARTED, ProbeResult(START + 1, is_other_version_serving=True))
    assert not on_trial.is_ready and not on_trial.closed_ports
    assert advance_readiness(SPEC, on_trial, ProbeResult(START + 2, is_other_version_serving=True)) == on_trial
    assert advance_readiness(SPEC, on_trial, ProbeResult(START + 2)).is_ready
    assert advance_readiness(
        SPEC, on_trial, ProbeResult(START + 1 + TRIAL_S_MAX, is_other_version_serving=True)
    ).is_ready


def test_task_of_an_earlier_release_changes_only_if_its_port_closes():
    assert advance_readiness(SPEC, None, ProbeResult(START)) is None
    assert (
        advance_readiness(SPEC, None, ProbeResult(START, (8000,))).describe() == "does not respond at port 8000 anymore"
    )


@given(st.lists(st.tuples(st.floats(-50, 200), st.booleans(), st.booleans()), max_size=20))
def test_any_probes_give_a_consistent_readiness(probes):
    current, now = STARTED, START
    for step_s, is_closed, has_rival in probes:
        now += step_s
        probe = ProbeResult(now or 1.0, (8000,) if is_closed else (), (), has_rival)
        before, current = current, advance_readiness(SPEC, current, probe)
        assert current.closed_ports == probe.closed_ports
        assert not current.is_overdue or is_closed
        assert current.was_ready == (before.was_ready or current.is_ready)
        assert bool(current.describe()) != current.is_ready
        assert advance_readiness(SPEC, current, probe) == current, "an unchanged result causes no report"
        assert 0 < compute_probe_interval_s(current, now) <= READY_PROBE_INTERVAL_S_MAX


def test_listener_that_is_no_address_does_not_crash_the_leader():
    readiness = Readiness(closed_ports=(80,), is_overdue=True, listeners=(Listener("nonsense", 80),))
    assert "port 80" in readiness.describe()
