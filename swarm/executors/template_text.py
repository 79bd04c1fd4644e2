"""Re-exports `swarm.model.text.templates` under the module path that third-party executors import."""

from __future__ import annotations

from swarm.model.text.templates import TemplateError as TemplateError
from swarm.model.text.templates import describe_known_names as describe_known_names
from swarm.model.text.templates import expand_template as expand_template
