"""Encodes transactions as the payload of a Raft entry, and stored objects as the payload of a snapshot.

An entry is encoded once, then stored and sent in that form. The changes in a batch are sorted into one table per shape
(create a task, assign, advance, ...). A short table is written row by row, and a long one by columns (`columns.py`).
The transaction boundaries and the order of the changes are stored next to the tables.

    format byte, then msgpack of [sizes, order, table, table, ...]
    sizes: null if each transaction has one change, otherwise the number of changes in each transaction
    order: null if there is one table, otherwise one byte per change with the number of its table
    table: [code, rows] or [code, count, column]

If the rows need protocol version 14 or higher, the format byte is that version. Otherwise it is 1. The layout is the
same in both cases, but a downgraded manager refuses the newer data instead of dropping the fields that it does not
know.

The format byte and the codes are persisted, so their meaning must never change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, cast

import msgpack

from swarm.model.alerts import Alert, Webhook
from swarm.model.audit import AuditPage
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.certificates import AcmeAccount, AcmeRateBucket, HostCertificate
from swarm.model.changes import Advance, AppendAudit, Assign, Change, Create, Delete, Transaction, Update
from swarm.model.codec.columns import get_column_codec
from swarm.model.codec.plain import CodecError, get_decoder, get_encoder
from swarm.model.failures import TaskFailure
from swarm.model.features import VERSION, Reader
from swarm.model.gates import compute_version
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision, Service, StoreObject, Task, Volume
from swarm.model.stacks import Release, Stack, StackPart, StackPaths
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.inventory import DataMount

FORMAT_VERSION = 1
_FORMAT_1_PROTOCOL_MAX = 13
"""The last protocol version whose releases read only format 1."""
_READABLE_FORMATS = (FORMAT_VERSION, *range(_FORMAT_1_PROTOCOL_MAX + 1, VERSION + 1))
ENTRY_BYTES_MAX = 3 << 19
"""The maximum size of a Raft entry, and therefore of a single transaction (1.5 MiB). The limit exists because every
Raft member holds many entries in memory, and sending one entry must not tie up a connection for long.
"""
COLUMNAR_ROWS_MIN = 8
"""The minimum number of rows for columnar encoding. At this size and above, it is smaller and faster to decode than row
encoding (measured for tasks and assignments).
"""
TABLE_ROWS_MAX = 1 << 24
"""An upper bound for the rows in a table. No valid entry reaches it, because entries are limited in size.

It prevents a corrupt row count from exhausting memory.
"""

_OBJECT_CLASSES: tuple[type, ...] = (
    Cluster,
    Node,
    Service,
    Revision,
    Task,
    ClusterFile,
    Network,
    Volume,
    CsiVolume,
    AuditPage,
    Stack,
    Release,
    StackPart,
    TaskFailure,
    Alert,
    Webhook,
    HostCertificate,
    AcmeAccount,
    AcmeRateBucket,
    BackupTarget,
    BackupRepository,
    Backup,
    BackupOperation,
    DataMount,
    StackPaths,
)
_CREATE, _UPDATE = 10, 20
"""The base type codes for `Create` and `Update` changes of the first ten object classes."""
_CLASSES_PER_CODE_BLOCK = 10
"""The number of object classes whose codes form one block: first their `Create` codes, then their `Update` codes. Classes
1 to 10 have the codes 11 to 30, classes 11 to 20 have the codes 31 to 50, and so on.
"""
_CHANGE_CODES: dict[Any, int] = {Delete: 1, Advance: 2, Assign: 3, AppendAudit: 4}
_ROW_TYPES: dict[int, type] = {code: cls for cls, code in _CHANGE_CODES.items()}
_CHANGE_WRAPPERS: dict[int, Callable[[Any], Change]] = {}
for _number, _class in enumerate(_OBJECT_CLASSES, start=1):
    _offset = _number + (_number - 1) // _CLASSES_PER_CODE_BLOCK * _CLASSES_PER_CODE_BLOCK
    _CHANGE_CODES[Create, _class] = _CREATE + _offset
    _CHANGE_CODES[Update, _class] = _UPDATE + _offset
    _ROW_TYPES[_CREATE + _offset] = _ROW_TYPES[_UPDATE + _offset] = _class
    _CHANGE_WRAPPERS[_CREATE + _offset] = Create
    _CHANGE_WRAPPERS[_UPDATE + _offset] = Update
_OBJECT_CODES: dict[type, int] = {cls: number for number, cls in enumerate(_OBJECT_CLASSES, start=1)}
_OBJECT_TYPES: dict[int, type] = {number: cls for cls, number in _OBJECT_CODES.items()}


def encode_transactions(transactions: Sequence[Transaction]) -> bytes:
    """Encode transactions as the payload of a Raft entry."""
    tables: dict[int, list[Any]] = {}
    codes: list[int] = []
    for transaction in transactions:
        for change in transaction:
            cls = type(change)
            # For a creation or update, the row is the object itself, and the table's code identifies the operation.
            if cls is Create or cls is Update:
                row: Any = cast("Create | Update", change).object
                code = _CHANGE_CODES[cls, type(row)]
            else:
                row, code = change, _CHANGE_CODES[cls]
            rows = tables.get(code)
            if rows is None:
                tables[code] = [row]
            else:
                rows.append(row)
            codes.append(code)
    # In the common case, every transaction has exactly one change, and the sizes are omitted.
    sizes = (
        None
        if len(codes) == len(transactions) and all(transactions)
        else [len(transaction) for transaction in transactions]
    )
    return _pack_tables(sizes, codes, tables, _ROW_TYPES)


def decode_transactions(data: bytes) -> list[Transaction]:
    """Decode the transactions in `data`. Raises `CodecError` if the data is corrupt or was written by a newer version."""
    sizes, columns, order = _unpack_tables(data, _ROW_TYPES)
    tables = [_wrap_rows_as_changes(code, rows) for code, rows in columns]
    changes: list[Change] = tables[0] if order is None and tables else _restore_row_order(tables, order or b"")
    if sizes is None:
        return [(change,) for change in changes]
    if not _is_size_list(sizes) or sum(sizes) != len(changes):
        raise CodecError("the transaction sizes do not add up to the number of changes")
    transactions: list[Transaction] = []
    offset = 0
    for size in sizes:
        transactions.append(tuple(changes[offset : offset + size]))
        offset += size
    return transactions


def encode_objects(objects: Sequence[StoreObject]) -> bytes:
    """Encode the objects, in order, as one chunk of a snapshot."""
    tables: dict[int, list[Any]] = {}
    codes = [_OBJECT_CODES[type(stored)] for stored in objects]
    for code, stored in zip(codes, objects, strict=True):
        tables.setdefault(code, []).append(stored)
    return _pack_tables(None, codes, tables, _OBJECT_TYPES)


def decode_objects(data: bytes) -> list[StoreObject]:
    """Decode the objects in `data`, in order. Raises `CodecError` if the data is corrupt or was written by a newer version."""
    _, columns, order = _unpack_tables(data, _OBJECT_TYPES)
    tables = [rows for _, rows in columns]
    return tables[0] if order is None and tables else _restore_row_order(tables, order or b"")


def _pack_tables(
    sizes: list[int] | None, codes: list[int], tables: dict[int, list[Any]], types: dict[int, type]
) -> bytes:
    order = None
    if len(tables) > 1:
        numbers = {code: number for number, code in enumerate(tables)}
        order = bytes([numbers[code] for code in codes])
    written = [_encode_table(code, rows, types[code]) for code, rows in tables.items()]
    protocol = compute_version(tables, Reader.STORE, minimum=_FORMAT_1_PROTOCOL_MAX)
    format_byte = protocol if protocol > _FORMAT_1_PROTOCOL_MAX else FORMAT_VERSION
    return bytes((format_byte,)) + cast(bytes, msgpack.packb([sizes, order, *written]))


def _encode_table(code: int, rows: list[Any], cls: type) -> list[Any]:
    if len(rows) < COLUMNAR_ROWS_MIN:
        return [code, list(map(get_encoder(cls), rows))]
    return [code, len(rows), get_column_codec(cls).encode(rows)]


def _is_size_list(sizes: Any) -> bool:
    return isinstance(sizes, list) and set(map(type, sizes)) <= {int} and min(sizes, default=0) >= 0


def _unpack_tables(data: bytes, types: dict[int, type]) -> tuple[Any, list[tuple[int, list[Any]]], bytes | None]:
    if not data or data[0] not in _READABLE_FORMATS:
        raise CodecError(
            f"unknown format {data[0] if data else 'none'}; this version reads data up to protocol {VERSION}"
        )
    try:
        sizes, order, *tables = msgpack.unpackb(memoryview(data)[1:], strict_map_key=False)
        decoded = [(table[0], _decode_table(table, types)) for table in tables]
    except CodecError:
        raise
    except (ValueError, TypeError, KeyError, IndexError, msgpack.UnpackException) as error:
        # Avoid `error!r`, which may include the data and therefore a secret.
        raise CodecError(f"corrupt data: {type(error).__name__}") from error
    if order is None and len(decoded) > 1:
        raise CodecError("the data has several tables but does not specify their order")
    if order is not None and not isinstance(order, bytes):
        raise CodecError("the table order is corrupt")
    return sizes, decoded, order


def _decode_table(table: list[Any], types: dict[int, type]) -> list[Any]:
    code, rows_or_count = table[0], table[1]
    if code not in types:
        raise CodecError(f"change code {_describe_without_secrets(code)} is not known to this version")
    if isinstance(rows_or_count, list):
        return list(map(get_decoder(types[code]), rows_or_count))
    if type(rows_or_count) is not int or not 0 < rows_or_count <= TABLE_ROWS_MAX:
        raise CodecError(f"invalid row count for a table: {_describe_without_secrets(rows_or_count)}")
    return get_column_codec(types[code]).decode(table[2], rows_or_count)


def _describe_without_secrets(value: object) -> str:
    """Format an integer for an error message. For any other value, which may be a secret, return only its type name."""
    return str(value) if type(value) is int else type(value).__name__


def _wrap_rows_as_changes(code: int, rows: list[Any]) -> list[Change]:
    wrap = _CHANGE_WRAPPERS.get(code)
    return rows if wrap is None else list(map(wrap, rows))


def _restore_row_order(tables: Sequence[list[Any]], order: bytes) -> list[Any]:
    rows = [iter(table) for table in tables]
    try:
        ordered = [next(rows[number]) for number in order]
    except (StopIteration, IndexError):
        raise CodecError("the table order refers to rows that do not exist") from None
    if len(ordered) != sum(map(len, tables)):
        raise CodecError("the table order omits some rows")
    return ordered
