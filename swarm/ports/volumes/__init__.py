"""Provides access to the volume data on this node: scanning and copying volumes, the metadata files stored next to
them, and CSI plugins.
"""
