"""The messages that may be sent between nodes, in one module per subject.

Each declaration names the receiving actor and the roles that may send the message.
"""
