"""Tests which sources of bind mounts a Compose file asks a deploy to create."""

from __future__ import annotations

from tests.commands.compose.test_order import stack_of

FILE = """
services:
  web:
    image: x
    volumes:
      - /srv/short/:/a
      - /srv/both:/b
      - ./relative:/c
      - {type: bind, source: /srv/long, target: /d}
      - {type: bind, source: /srv/never, target: /e, bind: {create_host_path: false}}
  worker:
    image: x
    volumes: [{type: bind, source: /srv/both, target: /b, bind: {create_host_path: false}}, "/srv/never:/e"]
"""


def test_path_is_creatable_only_if_all_of_its_mounts_have_the_short_syntax() -> None:
    assert stack_of(FILE).creatable_paths == ("/srv/short",)
