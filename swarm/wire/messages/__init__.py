"""The messages that may leave a node, one file a subject.

Each names its receiving actor and the roles that may send it.
"""

from swarm.moved import install_module_aliases

install_module_aliases()
