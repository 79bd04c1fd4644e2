"""Defines the fuzz targets for file input: users' Compose files and backups, a node's state directory, and task output."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, cast

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from swarm.actors.identity.join import NodeSettings, bootstrap_cluster
from swarm.ca import backup
from swarm.ca.unlock_key import UNLOCK_KEY_BYTES, UnlockKeyError, format_unlock_key, parse_unlock_key
from swarm.commands.compose.source.env_files import parse_env_file
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import read_stack
from swarm.executors.base import ExecutorError
from swarm.executors.docker.demux import Demultiplexer
from swarm.executors.docker.engine_events import parse_event
from swarm.executors.docker.image_pulls import parse_auth
from swarm.executors.process.record import parse_record
from swarm.executors.process.time_marks import TimeMark, decode_marks, encode_marks
from swarm.model.changes import Create
from swarm.model.codec.changes import decode_objects, decode_transactions, encode_objects, encode_transactions
from swarm.model.codec.plain import CodecError
from swarm.model.ids import ClusterId, Instant, NodeId, RaftId, ServiceId
from swarm.model.objects import Cluster, Node, Service
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.ports.entropy import SeededEntropy
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.raft_log.records import InvalidRecordError, pack_record, unpack_record
from swarm.ports.storage.raft_log.wal import read_wal
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.storage.vault import LOCK_FILE
from swarm.raft.messages import Entry, EntryKind, HardState
from swarm.testing.doubles.memory_files import MemoryFiles
from tests.fuzz.trial import Decoder

ENTROPY: Final = SeededEntropy("fuzz")
COMPOSE: Final = b"""\
name: shop
x-common: &common
  environment: {A: "1", B: "${B:-two}"}
services:
  web:
    <<: *common
    image: nginx:1
    command: ["a", "b c"]
    ports: ["8080:80", {target: 443, published: 8443, protocol: tcp}]
    healthcheck: {test: ["CMD", "true"], interval: 5s, retries: 3}
    deploy: {replicas: 2, resources: {limits: {cpus: "0.5", memory: 64M}}, placement: {constraints: [node.role==worker]}}
    networks: [back]
    volumes: [data:/data, ./here:/there:ro]
networks: {back: {}}
volumes: {data: {}}
"""
ENV: Final = b"# comment\nA=1\nexport B='two $A'\nC=\"a\\n${A:-x} b\"\nD\nE=$A$B\n"


# --- users' files ----------------------------------------------------------------------------------------------------
def _raise_file_not_found(path: str) -> bytes:
    raise FileNotFoundError(2, "No such file", path)


def _decode_compose(data: bytes) -> None:
    read_stack(
        "shop",
        [ComposeFile("/srv/compose.yaml", data.decode("utf-8", "replace"), "/srv")],
        {"C": "3"},
        _raise_file_not_found,
    )


def _decode_env_file(data: bytes) -> None:
    parse_env_file(data.decode("utf-8", "surrogateescape"), ".env", {"C": "3"}, lambda name: None)


def _make_sealed_backup() -> bytes:
    """Return an encrypted backup like that of `backup.encode`, but with a key derivation that takes almost no time."""
    salt, nonce = bytes(backup.SALT_BYTES), bytes(backup.NONCE_BYTES)
    header = backup.BackupHeader("c", 7, 1.8e9, sealed=True, salt=salt.hex(), nonce=nonce.hex(), n=2)
    head = backup._encode_header(header)
    return head + AESGCM(backup._derive_key(header, "passphrase")).encrypt(nonce, b"body", head)


# --- the state directory -----------------------------------------------------------------------------------------------
def _make_manager_files() -> dict[str, bytes]:
    """Return the state files of a newly bootstrapped manager."""
    files = MemoryFiles()
    state = StateDir(files)
    bootstrap_cluster(state, NodeSettings("m", "0.0.0.0:1", "10.0.0.1:1"), clock=_Clock(), entropy=ENTROPY)
    state.ensure_data_keys(ENTROPY)
    state.load_or_create_join(ENTROPY)
    return files.content


class _Clock:
    def now(self) -> Instant:
        return Instant(1.8e9)

    def monotonic(self) -> float:
        return 0.0


FOUNDED: Final = _make_manager_files()
LOCK: Final = b'{"generation": 1, "locked": false, "keys": "", "settled": true, "data_key_generation": 1}\n'


def _make_state_file_decoder(name: str) -> Callable[[bytes], None]:
    """Return a decoder that reads a state directory in which the input replaces the named file."""

    def read(data: bytes) -> None:
        state = StateDir(MemoryFiles(content={**FOUNDED, name: data}))
        state.require_node()
        state.require_credentials()
        state.ensure_data_keys(ENTROPY)
        state.load_bootstrap()
        state.load_or_create_join(ENTROPY)
        state.load_tunnel_keys()
        state.load_tunnel_nodes()

    return read


def _make_wal_sample() -> bytes:
    with TemporaryDirectory() as directory:
        with sqlite3.connect(f"{directory}/log.db") as log:
            log.execute("PRAGMA journal_mode=WAL")
            log.execute("CREATE TABLE t (a)")
        data = Path(f"{directory}/log.db-wal").read_bytes()
        log.close()
    return data


class _FakePath:
    """A stand-in for the `PreferencePath` of a file with the given content."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def read_bytes(self) -> bytes:
        return self._data


def _make_log_decoder(tty: bool) -> Callable[[bytes], Any]:
    def read(data: bytes) -> None:
        demultiplexer = Demultiplexer(tty=tty)
        for at in range(0, len(data), 500):
            list(demultiplexer.feed(data[at : at + 500]))
        list(demultiplexer.flush())

    return read


_LINE: Final = b"2026-01-02T03:04:05.123456789Z hello\n"
_NODE: Final = Node(NodeId("n"))
_SERVICE: Final = Service(ServiceId("s"), ServiceSpec("web", TaskSpec(ContainerSpec("nginx", labels={"a": "b"}))))
_CLUSTER: Final = Cluster(ClusterId("c"))

DECODERS: Final = (
    Decoder("compose", _decode_compose, (ComposeError,), (COMPOSE,)),
    Decoder("env-file", _decode_env_file, (ValueError,), (ENV,)),
    Decoder("backup", lambda data: backup.decode(data, "passphrase"), (backup.BackupError,), (
        backup.encode("c", 7, 1.8e9, b"body", "", bytes(backup.SALT_BYTES + backup.NONCE_BYTES)), _make_sealed_backup(),
    )),
    Decoder("unlock-key", lambda data: parse_unlock_key(data.decode("utf-8", "replace")), (UnlockKeyError,), (
        format_unlock_key(bytes(UNLOCK_KEY_BYTES)).encode(),
    )),
    *[
        Decoder(f"state-{name.replace('/', '-')}", _make_state_file_decoder(name), (StateDirError,), (data,))
        for name, data in sorted({**FOUNDED, LOCK_FILE: LOCK}.items())
    ],
    Decoder("log-record", unpack_record, (InvalidRecordError,), (
        pack_record(HardState(3, RaftId(1), 4), [Entry(5, 3, EntryKind.NORMAL, b"data")]),
    )),
    Decoder("log-wal", lambda data: read_wal(cast(Path, _FakePath(data))), (ValueError,), (_make_wal_sample(),)),
    Decoder("log-changes", decode_transactions, (CodecError,), (
        encode_transactions([(Create(_NODE), Create(_SERVICE)), (Create(_CLUSTER),)]), encode_transactions([(Create(_SERVICE),)]),
    )),
    Decoder("snapshot", decode_objects, (CodecError,), (encode_objects([_NODE, _SERVICE, _CLUSTER, _NODE]),)),
    Decoder("task-record", parse_record, (), (
        b"boot 1234\nshell 10 20\nchild 11 21\nstop 15 10.0\nmemory 4096\nexit 0\n",
    )),
    Decoder("task-marks", decode_marks, (), (encode_marks([TimeMark(10, Instant(1.0)), TimeMark(20, Instant(2.0))]),)),
    Decoder("engine-event", parse_event, (ExecutorError,), (b'{"Type": "container", "Actor": {"ID": "x"}}',)),
    Decoder("engine-logs", _make_log_decoder(tty=False), (), (
        b"\1\0\0\0" + len(_LINE).to_bytes(4, "big") + _LINE + b"\2\0\0\0" + len(_LINE).to_bytes(4, "big") + _LINE,
    )),
    Decoder("engine-terminal", _make_log_decoder(tty=True), (), (_LINE * 3,)),
    Decoder("registry-login", lambda data: parse_auth(data.decode("utf-8", "replace")), (ExecutorError,), (
        b"eyJ1c2VybmFtZSI6ICJhIn0=",
    )),
)  # fmt: skip
