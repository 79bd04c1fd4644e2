"""The placeholders of specs, as executors of others import them. They are defined in `swarm.model.text.templates`."""

from __future__ import annotations

from swarm.model.text.templates import TemplateError as TemplateError
from swarm.model.text.templates import expand as expand
from swarm.model.text.templates import known as known
