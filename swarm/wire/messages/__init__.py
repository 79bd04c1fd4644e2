"""The messages that may be sent between nodes, in one module per subject.

`@wire_message` names the receiving actor and the peers that may send the message, `@allow` the users who may send it, and
`@audited` its record in the audit log.
"""
