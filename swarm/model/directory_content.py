"""Defines the kinds of data that a node recognizes in a directory. `volumes/contents.py` has the rules."""

from __future__ import annotations

from enum import StrEnum


class DirectoryContent(StrEnum):
    """The kind of data in a directory. Members are stored and sent, so a new one needs a new protocol version."""

    UNKNOWN = "unknown"
    """The directory could not be read."""
    EMPTY = "empty"
    """No files, although there may be empty directories."""
    FILES = "files"
    """Files in which no database was recognized."""
    POSTGRESQL = "postgresql"
    MYSQL = "mysql"
    MONGODB = "mongodb"
    REDIS = "redis"
    SQL_SERVER = "sql-server"
    ETCD = "etcd"
    PROMETHEUS = "prometheus"
    ELASTICSEARCH = "elasticsearch"

    @property
    def is_database(self) -> bool:
        return self in _DATABASE_DESCRIPTIONS

    @property
    def description(self) -> str:
        """A noun phrase that completes "the volume holds ..."."""
        return _DATABASE_DESCRIPTIONS.get(self) or _OTHER_DESCRIPTIONS[self]


_OTHER_DESCRIPTIONS = {
    DirectoryContent.UNKNOWN: "unknown content",
    DirectoryContent.EMPTY: "no files",
    DirectoryContent.FILES: "files",
}
_DATABASE_DESCRIPTIONS = {
    DirectoryContent.POSTGRESQL: "a PostgreSQL database",
    DirectoryContent.MYSQL: "a MySQL or MariaDB database",
    DirectoryContent.MONGODB: "a MongoDB database",
    DirectoryContent.REDIS: "a Redis or Valkey database",
    DirectoryContent.SQL_SERVER: "a SQL Server database",
    DirectoryContent.ETCD: "an etcd database",
    DirectoryContent.PROMETHEUS: "a Prometheus database",
    DirectoryContent.ELASTICSEARCH: "an Elasticsearch or OpenSearch database",
}
