"""Fuzz targets for the parsers of service settings and of responses from metric sources, CSI plugins and an external CA."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio

from swarm.actors.agent.usage import RESPONSE_BYTES_MAX, parse_metric_value
from swarm.ca import certificates as pki
from swarm.ca import cfssl
from swarm.ca.identity import PeerRole
from swarm.commands.services.after import parse_dependency
from swarm.commands.services.scaling import apply_scaling_flags
from swarm.csi import protobuf
from swarm.csi.errors import CsiCallError
from swarm.csi.methods import CSI_METHODS
from swarm.docker_api.csi_volume_json import parse_volume_spec
from swarm.executors import template
from swarm.executors.base import ExecutorError, Workload
from swarm.model.cron.crontab import parse_cron_expression
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import (
    Autoscale,
    ContainerSpec,
    CronSchedule,
    FileReference,
    MetricKind,
    Mount,
    ProcessSpec,
    ReplicatedJob,
    ScaleMetric,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind
from swarm.plan.autoscale import MEASUREMENT_PERIOD_S, MetricSample, decide_replicas
from swarm.plan.cron.due import find_next_due
from swarm.runtime.errors import SwarmError
from tests.csi.replay import make_response, replay
from tests.fuzz.network import LEAF, NOW, REQUEST, ROOT
from tests.fuzz.trial import Decoder

MESSAGE_LENGTH_MAX: Final = 1_000
_TASK: Final = TaskSpec(ProcessSpec(("httpd",), env=("MODE=fast",)))
_SERVICE: Final = ServiceSpec("web", _TASK, labels={"tier": "front"})
_WORKLOAD: Final = Workload(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n"), "host", _SERVICE)
_CONFIG, _SECRET = FileReference(FileKind.CONFIG, "settings"), FileReference(FileKind.SECRET, "key")
_TEMPLATES: Final = (
    b'a {{.Service.Name}} {{- index .Service.Labels "tier" -}} {{/* note */}} {{"{{"}}',
    b'{{if eq .Task.Slot "1" `2`}}x{{else if not (or "" "\\n")}}y{{else}}{{.Node.ID | join "-" "a"}}{{end}}',
    b'{{join (join (join .Task.Name "" "" "" "") "" "" "" "") "" "" "" ""}}',
)


def _read_text(read: Callable[[str], Any]) -> Callable[[bytes], None]:
    """Wrap a text parser. Its error messages must be short, and must not be Python's own message about long integers."""

    def decode(data: bytes) -> None:
        try:
            read(data.decode("utf-8", "replace"))
        except ValueError as error:
            assert len(str(error)) <= MESSAGE_LENGTH_MAX and "set_int_max_str_digits" not in str(error), error
            raise

    return decode


def _validate(spec: ServiceSpec) -> bool:
    found = find_spec_problems(spec)
    assert all(len(problem) <= MESSAGE_LENGTH_MAX for problem in found), "a message is too long"
    return not found


def _read_schedule(text: str) -> None:
    schedule = CronSchedule(text)
    if _validate(ServiceSpec("job", _TASK, ReplicatedJob(), schedule=schedule)):
        find_next_due(schedule, "job", Instant(NOW))
    parse_cron_expression(text, "job")


def _check_templates(text: str) -> None:
    runtime = ContainerSpec("a", args=(text,), env=(f"A={text}",), mounts=(Mount("/a", text),))
    template.validate_templates(ServiceSpec("web", TaskSpec(runtime), labels=_SERVICE.labels))


def _expand_config(data: bytes) -> None:
    template.expand_file(_WORKLOAD, _CONFIG, {_CONFIG: data, _SECRET: b"\xff"})


def _scale(rules: Autoscale, value: float) -> None:
    """Run the autoscaler often enough that it computes statistics over its history."""
    history = None
    for now in (MEASUREMENT_PERIOD_S * number for number in range(8)):
        history = decide_replicas(
            rules, rules.replicas_min, [[MetricSample(value, now)] * 2] * len(rules.metrics), history, now
        ).history


def _read_metric_answer(data: bytes) -> None:
    text = data[:RESPONSE_BYTES_MAX].decode("utf-8", "replace")
    _scale(Autoscale(1, 10, (ScaleMetric(MetricKind.COMMAND, 0.5, "count"),)), parse_metric_value(text))


def _read_autoscale_flags(text: str) -> None:
    bounds, *metrics = text.split("\n")
    try:
        spec = apply_scaling_flags(_SERVICE, {"autoscale": bounds, "autoscale_on": metrics})
    except ValueError as error:  # the command line repeats the flag in full, on the user's own terminal
        raise ValueError(str(error)[-MESSAGE_LENGTH_MAX:]) from None
    if _validate(spec) and spec.autoscale is not None:
        _scale(spec.autoscale, 100.0)


def _read_after_flag(text: str) -> None:
    _validate(ServiceSpec("web", _TASK, after=(parse_dependency(text),)))


def _read_csi_message(data: bytes) -> None:
    for _, response in CSI_METHODS.values():
        with suppress(ValueError):
            protobuf.decode(response, data)


def _encode_csi_response(method: str, **values: Any) -> bytes:
    return protobuf.encode(CSI_METHODS[method][1], values)


def _read_docker_volume(data: bytes) -> None:
    try:
        body = json.loads(data)
    except (ValueError, RecursionError):
        return  # the HTTP handler refuses it
    parse_volume_spec(body)


def _encode_cfssl_answer(certificate: bytes) -> bytes:
    return json.dumps({"success": True, "result": {"certificate": certificate.decode()}, "errors": []}).encode()


_ZONE: Final = {"segments": {"zone": "a"}}
_NODE_INFO: Final = _encode_csi_response(
    "Node/NodeGetInfo", node_id="w1", max_volumes_per_node=2, accessible_topology=_ZONE
)
_CREATED: Final = {
    "capacity_bytes": 1 << 40,
    "volume_id": "v",
    "volume_context": {"a": "b"},
    "accessible_topology": [_ZONE],
}
_DOCKER_VOLUME: Final = {
    "Name": "data",
    "Driver": "disk",
    "DriverOpts": {"a": "b"},
    "Labels": {"a": "b"},
    "ClusterVolumeSpec": {
        "Group": "g",
        "AccessMode": {"Scope": "multi", "Sharing": "all", "MountVolume": {"FsType": "xfs", "MountFlags": ["ro"]}},
        "AccessibilityRequirements": {"Requisite": [{"Segments": {"zone": "a"}}], "Preferred": []},
        "CapacityRange": {"RequiredBytes": 1024, "LimitBytes": 2048},
        "Secrets": [{"Key": "password", "Secret": "key"}],
        "Availability": "active",
    },
}
_read_leaf = partial(
    cfssl.parse_leaf_response,
    csr_pem=REQUEST,
    root_pem=ROOT,
    node_id="n",
    cluster_id="c",
    role=PeerRole.WORKER,
    now=NOW,
)

DECODERS: Final = (
    Decoder("crontab", _read_text(_read_schedule), (ValueError,), (
        b"*/15 0-6,22 1 jan-mar mon-sun", b"H(0-29)/10 H ? * 7", b"@daily",
    )),
    Decoder("template-spec", _read_text(_check_templates), (template.TemplateError,), _TEMPLATES),
    Decoder("template-file", _expand_config, (ExecutorError,), (
        *_TEMPLATES, b'{{env "MODE"}} {{secret "key"}} {{config "settings"}}',
    )),
    Decoder("metric-answer", _read_metric_answer, (ValueError,), (b"12\n", b"queue length 0.5", b"1e308")),
    Decoder("autoscale-flags", _read_text(_read_autoscale_flags), (ValueError,), (
        b"2..10\ncpu=70%\nmemory=80", b"1..3\ncommand='wc -l'=1e-300\nurl=http://localhost:8080/load=100",
    )),
    Decoder("after-flag", _read_text(_read_after_flag), (ValueError,), (b"db", b"db=healthy:2", b"import=completed")),
    Decoder("csi-protobuf", _read_csi_message, (), (
        _NODE_INFO,
        _encode_csi_response("Controller/CreateVolume", volume=_CREATED),
        _encode_csi_response("Node/NodeGetCapabilities", capabilities=[{"one": {"type": 1}}]),
    )),
    Decoder("csi-grpc", lambda data: trio.run(replay, data), (CsiCallError,), (make_response(_NODE_INFO),)),
    Decoder("docker-volume", _read_docker_volume, (SwarmError,), (json.dumps(_DOCKER_VOLUME).encode(),)),
    Decoder("cfssl-leaf", _read_leaf, (pki.CertificateError,), (_encode_cfssl_answer(LEAF),)),
    Decoder("cfssl-cross", lambda data: cfssl.parse_cross_sign_response(data, ROOT, ROOT), (pki.CertificateError,), (
        _encode_cfssl_answer(ROOT),
    )),
)  # fmt: skip
