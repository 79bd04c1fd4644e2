"""Defines the cluster's objects and the store that holds them, as frozen data and pure functions without I/O.

`specs` defines what users declare, `objects` the stored objects, and `changes` the transactions that modify them.
`store` applies transactions, `codec` serializes objects, `rules` validates specs, and `addresses` derives addresses
from a node's number.
"""
