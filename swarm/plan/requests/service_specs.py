"""Turns a requested service spec into the spec to store. Pure."""

from __future__ import annotations

from swarm.model.canonical_form import keep_stored_notation
from swarm.model.objects import Service
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.requests.csi_volumes import apply_csi_volume_rules
from swarm.plan.requests.endpoints import resolve_endpoint_mode
from swarm.plan.requests.networks import resolve_network_names
from swarm.plan.requests.published_ports import assign_published_ports, resolve_publish_modes
from swarm.plan.requests.secrets import pin_file_versions
from swarm.plan.requests.services import TemplateCheck, check_spec


def normalize_service_spec(
    view: StoreView, requested_spec: ServiceSpec, current_service: Service | None, *, check_templates: TemplateCheck
) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Validate and normalize a service spec. Return the spec to store, and warnings for the operator.

    `current_service` is the service being updated, or None for a new service. Specs from the CLI, Compose files, the Docker
    Engine API and imports all pass through here, and each source may express the same setting differently.
    """
    normalized = apply_csi_volume_rules(view, resolve_publish_modes(view, requested_spec, current_service))
    warnings = check_spec(
        view,
        normalized,
        None if current_service is None else current_service.spec,
        check_templates=check_templates,
    )
    spec, endpoint_warnings = resolve_endpoint_mode(
        view, resolve_network_names(view, pin_file_versions(view, normalized))
    )
    spec = assign_published_ports(view, spec, None if current_service is None else current_service.id)
    return spec if current_service is None else keep_stored_notation(
        spec, current_service.spec
    ), warnings + endpoint_warnings
