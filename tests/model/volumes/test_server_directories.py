"""Tests which server and which data directory a spec shows."""

from __future__ import annotations

import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Slot
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.server_directories import DatabaseServer, describe_server


def make_spec(line: str, directory: str = "") -> ServiceSpec:
    """Return the spec for `[NAME=VALUE...] IMAGE [ARGUMENT...]`."""
    words = shlex.split(line)
    count = next(index for index, word in enumerate(words) if "=" not in word)
    container = ContainerSpec(words[count], args=tuple(words[count + 1 :]), env=tuple(words[:count]), dir=directory)
    return ServiceSpec("db", TaskSpec(container))


@pytest.mark.parametrize(
    ("line", "directory", "setting"),
    [
        ("postgres", "", ""),
        ("postgres:17.2-alpine", "/var/lib/postgresql/data", ""),
        ("postgres:9.6", "/var/lib/postgresql/data", ""),
        ("mirror:5000/postgres:18", "/var/lib/postgresql/18/docker", ""),
        ("pgvector/pgvector:0.8.1-pg18", "/var/lib/postgresql/18/docker", ""),
        ("PGDATA= postgres:17", "/var/lib/postgresql/data", ""),
        ("POSTGRESQL_DATA_DIR=/a postgres:17 -h 0.0.0.0", "/var/lib/postgresql/data", ""),
        ("PGDATA=/a/ postgres:17", "/a", "PGDATA"),
        ("PGDATA=a postgres:17", "", "PGDATA"),
        ("PGDATA=/a postgres -D /b", "/b", "-D"),
        ("postgres postgres -D/a -D/b", "/b", "-D"),
        ("postgres -c data_directory=/a -D /b", "/a", "data_directory"),
        ("postgres -cdata_directory=/a", "/a", "data_directory"),
        ("postgres --data-directory=/a", "/a", "--data-directory"),
        ("box pg_ctl start --pgdata /a", "/a", "--pgdata"),
        ("PGDATA=/a postgres sh -c 'export PGDATA=\"/b\"; exec docker-entrypoint.sh postgres'", "/b", "PGDATA"),
        ("postgres env PGDATA=/b postgres", "/b", "PGDATA"),
        ("ROOT=/a postgres sh -c 'postgres -D ${ROOT}/b'", "/a/b", "-D"),
        ("postgres:17 sh -c 'postgres -D /a/$HOSTNAME'", "", "-D"),
        ("PGDATA=/a/{{.Service.Name}}-{{.Task.Slot}} postgres", "/a/db-2", "PGDATA"),
        ("PGDATA=/a/{{.Node.ID}} postgres", "/a/{{.Node.ID}}", "PGDATA"),
        ("bitnami/postgresql:17", "/bitnami/postgresql/data", ""),
        ("POSTGRESQL_VOLUME_DIR=/a bitnami/postgresql", "/a/data", "POSTGRESQL_VOLUME_DIR"),
        ("POSTGRESQL_DATA_DIR=/b POSTGRESQL_VOLUME_DIR=/a bitnami/postgresql", "/b", "POSTGRESQL_DATA_DIR"),
        ("mysql:8 -D --port 1", "/var/lib/mysql", ""),
        ("mariadb --datadir=/a", "/a", "--datadir"),
        ("mariadb mariadbd --datadir /a", "/a", "--datadir"),
        ("mysql -h /a", "/a", "-h"),
        ("mysql sh -c 'cd /a; mysqld --datadir=b'", "", "--datadir"),
        ("bitnamilegacy/mariadb", "/bitnami/mariadb/data", ""),
        ("mongo", "/data/db", ""),
        ("mongo --dbpath /a --directoryperdb", "/a", "--dbpath"),
        ("bitnami/mongodb", "", ""),
        ("REDIS_DATA_DIR=/a redis:7", "/data", ""),
        ("valkey/valkey --dir sub", "/data/sub", "--dir"),
        ("redis sh -c 'cd /a && redis-server'", "/a", ""),
        ("redis --save ''", "", ""),
        ("redis --save '' --appendonly yes", "/data", ""),
        ("box redis-server", "", ""),
        ("REDIS_DATA_DIR=/a bitnami/redis", "/a", "REDIS_DATA_DIR"),
        ("bitnami/redis redis-server --dir /a", "/a", "--dir"),
        ("MSSQL_DATA_DIR=/a mcr.microsoft.com/mssql/server:2022-latest", "/var/opt/mssql/data", ""),
        ("MSSQL_MASTER_DATA_FILE=/a/master.mdf mcr.microsoft.com/mssql/server", "/a", "MSSQL_MASTER_DATA_FILE"),
        ("ETCD_DATA_DIR=/a quay.io/coreos/etcd", "/a", "ETCD_DATA_DIR"),
        ("ETCD_DATA_DIR=/a etcd etcd -data-dir=/b", "/b", "-data-dir"),
        ("prom/prometheus", "/prometheus", ""),
        ("prom/prometheus --config.file=/p.yml", "/prometheus/data", ""),
        ("prom/prometheus --storage.tsdb.path=/a", "/a", "--storage.tsdb.path"),
        ("elasticsearch:8.15.0", "/usr/share/elasticsearch/data", ""),
        ("ES_SETTING_PATH_DATA=/a elasticsearch", "/a", "ES_SETTING_PATH_DATA"),
        ("path.data=/a opensearchproject/opensearch", "/a", "path.data"),
        ("elasticsearch bin/elasticsearch -Epath.data=/a", "/a", "path.data"),
    ],
)
def test_directory(line: str, directory: str, setting: str) -> None:
    server = describe_server(make_spec(line), Slot(2))
    assert server is not None and (server.directory, server.setting) == (directory, setting)


def test_working_directory_moves_a_relative_directory() -> None:
    assert describe_server(make_spec("redis", "/a")) == DatabaseServer(DirectoryContent.REDIS, "/a")


@pytest.mark.parametrize("line", ["PGDATA=/a custom", "postgres pg_dump", "redis --sentinel", "mysql mysql -h /a"])
def test_other_programs_are_no_servers(line: str) -> None:
    assert describe_server(make_spec(line)) is None


def test_observed_kind_selects_the_settings_of_a_custom_image() -> None:
    spec, kind = make_spec("PGDATA=/a custom"), DirectoryContent.POSTGRESQL
    assert describe_server(spec, served=kind) == DatabaseServer(kind, "/a", "PGDATA")
    assert describe_server(spec, served=DirectoryContent.FILES) is None


WORDS = st.sampled_from(["sh", "-c", "cd", "-D", "--dir", "--save", "/a", "..", "$", "PGDATA=", "{{", ""]) | st.text()


@given(st.lists(WORDS), st.sampled_from(DirectoryContent))
def test_directory_is_absolute_or_unknown(words: list[str], served: DirectoryContent) -> None:
    server = describe_server(ServiceSpec("db", TaskSpec(ContainerSpec("db", args=tuple(words)))), served=served)
    assert server is None or server.directory[:1] in ("", "/")
