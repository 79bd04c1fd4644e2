"""Decides which nodes CSI volumes are attached to, and which CSI call to make next."""
