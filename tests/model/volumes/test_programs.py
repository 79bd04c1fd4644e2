"""Tests which pairs of command lines count as the same server."""

from __future__ import annotations

import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.specs import NO_ENTRYPOINT, ContainerSpec
from swarm.model.volumes.programs import Program, is_same_server, parse_command_line, parse_program


def parse(line: str) -> Program:
    image, *words = shlex.split(line)
    return parse_program(ContainerSpec(image, args=tuple(words)))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("postgres:16", "mirror.example:5000/library/postgres:17@sha256:00"),
        ("postgres", "postgres -c fsync=on"),
        ("postgres", "postgres postgres"),
        ("redis", "redis /etc/redis.conf"),
        ("postgres postgres", "postgis docker-entrypoint.sh /usr/bin/postgres -N 5"),
        ("postgres postgres", "postgres bash /docker-entrypoint.sh postgres -c a=b"),
        ("postgres postgres", "postgres bash -euo pipefail -c 'chown a b && A=1 exec gosu postgres postgres'"),
        ("postgres postgres", "postgres su postgres -c 'pg_ctl -D /data start; psql'"),
        ("postgres postgres", """postgres sh -c 'exec "$@"' - postgres"""),
        ("postgres postgres", """postgres sh -c "# it's late\npostgres" """),
        ("postgres postgres", "postgres wait-for-it.sh nas:1 -- postgres"),
        ("mysql mysqld", "mariadb tini -g -- mariadbd"),
        ("redis redis-server", "valkey valkey-server --appendonly yes"),
        ("db:1 database", "db:2 sh -c 'sleep 1; database >log 2>&1 & wait'"),
        ("db database a.conf", "renamed database --port 1"),
        ("db:1 /run.sh", "db:2 /run.sh"),
        ("box sh -c 'while :; do date >>rows; done'", "box sh -c 'while :; do date >>rows; done'"),
    ],
)
def test_same_server(one: str, other: str) -> None:
    assert is_same_server(parse(one), parse(other)) and is_same_server(parse(other), parse(one))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("postgres", "backup"),
        ("postgres", "postgres psql -U postgres"),
        ("postgres", "postgres bash"),
        ("postgres", "postgres /backup-entrypoint.sh"),
        ("postgres", "postgres postgres --version"),
        ("postgres", "postgres pg_ctl status"),
        ("postgres postgres", "backup"),
        ("postgres docker-entrypoint.sh postgres", "postgres docker-entrypoint.sh psql postgres"),
        ("postgres postgres", "postgres gosu postgres psql"),
        ("postgres postgres", "postgres su postgres"),
        ("postgres postgres", "postgres su - postgres"),
        ("postgres postgres", "postgres sudo -iu postgres psql"),
        ("postgres postgres", "postgres backup.sh postgres"),
        ("postgres postgres", "postgres sh -c 'while :; do pg_dump -h postgres postgres; sleep 9; done'"),
        ("postgres postgres", "redis redis-server"),
        ("db sh -c 'database; sleep 1'", "db sh -c 'tar c .; sleep 1'"),
        ("db cockroach start", "db cockroach sql"),
        ("app python -m server", "app python -m backup"),
        ("mariadb /init", "duplicati /init"),
    ],
)
def test_different_programs(one: str, other: str) -> None:
    assert not is_same_server(parse(one), parse(other)) and not is_same_server(parse(other), parse(one))


def test_options_go_to_the_images_program() -> None:
    program = parse_command_line("postgis", ["docker-entrypoint.sh", "-N", "5"], ["postgres"])
    assert program.commands == (("postgres", "-N", "5"),)


def test_removed_entrypoint_is_not_a_program() -> None:
    assert parse_program(ContainerSpec("db", NO_ENTRYPOINT, ("database",))) == parse("db database")


WORDS = st.lists(st.sampled_from(["sh", "-c", "exec", "gosu", "postgres", "entrypoint", "'", "$@", "--"]) | st.text())


@given(WORDS, WORDS)
def test_any_command_line_is_compared_symmetrically(one: list[str], other: list[str]) -> None:
    first, second = parse_command_line("db", one), parse_command_line("db", other)
    assert is_same_server(first, second) == is_same_server(second, first)
