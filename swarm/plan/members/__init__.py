"""Decides about services whose replicas keep each other's data (`x-members`). See `docs/design/members.md`."""
