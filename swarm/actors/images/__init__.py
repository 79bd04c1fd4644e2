"""Distributes images from node to node, for clusters without a registry."""
