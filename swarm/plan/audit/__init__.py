"""Contains the audit log's pure logic: building the record of a transaction, rate limiting, and queries."""
