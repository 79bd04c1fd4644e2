"""Decisions about the audit log: the record of a transaction, rate limits, and queries. Pure."""
