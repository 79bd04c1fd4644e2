"""Computes the protocol version that a spec, request or transaction needs, from the gates that `features.py` describes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarm.model.features import Feature, Reader
from swarm.model.gates import compute_version
from swarm.model.objects import Network
from swarm.model.rules.template_strings import list_template_strings
from swarm.model.specs import (
    FIRST_PROTOCOL_VERSION,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.stacks import StackDeclaration

if TYPE_CHECKING:
    from swarm.model.changes import Transaction  # commands send no transactions


def compute_task_version(task: TaskSpec) -> int:
    """Return the lowest protocol version with which a node supports everything in a task spec."""
    return compute_version(task, Reader.NODE)


def compute_spec_version(spec: ServiceSpec) -> int:
    """Return the lowest protocol version with which a node can run the service's tasks and publish their ports."""
    return compute_version(spec, Reader.NODE)


def compute_network_version(network: Network) -> int:
    """Return the lowest protocol version with which a node supports the network and its options."""
    return compute_version(network, Reader.NODE)


def compute_transaction_version(transaction: Transaction) -> int:
    """Return the lowest protocol version that a manager needs in order to apply the transaction."""
    return compute_version(transaction, Reader.STORE)


def compute_message_version(message: object) -> int:
    """Return the lowest protocol version that understands everything in a request."""
    version = compute_version(message, Reader.MANAGER)
    # A node that knows the requests for releases knows all earlier features, so they need no version in their tag.
    if version <= Feature.RELEASES and isinstance(getattr(message, "declaration", None), StackDeclaration):
        version = FIRST_PROTOCOL_VERSION
    # Templates have no gate of their own, because parsing them is only safe under one budget for the whole request.
    return max(version, Feature.GO_TEMPLATES) if _has_new_templates(message) else version


def _has_new_templates(message: object) -> bool:
    """Return True if a request has a spec, secret or config with a template that is not basic."""
    declaration = getattr(message, "declaration", None)
    if isinstance(declaration, StackDeclaration):
        specs, files = declaration.services, [file.data for file in declaration.files if file.template]
    else:
        spec, data = getattr(message, "spec", None), getattr(message, "data", None)
        specs = (spec,) if isinstance(spec, ServiceSpec) else ()
        files = [data] if isinstance(data, bytes) and getattr(message, "template", None) else []
    if not files and not any(map(list_template_strings, specs)):
        return False
    # Most commands send no template and need not load the engine. A daemon has loaded it at startup.
    from swarm.model.templates.files import has_basic_syntax
    from swarm.model.templates.specs import has_only_basic_templates, make_admission_budget

    # A manager computes this when it forwards a request that nobody has validated yet, so all parts share one budget.
    budget = make_admission_budget()
    return any(not has_only_basic_templates(it, budget) for it in specs) or any(
        not has_basic_syntax(it, budget) for it in files
    )
