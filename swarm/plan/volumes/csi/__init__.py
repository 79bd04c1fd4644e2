"""CSI volumes: decides which nodes they are attached to, and which CSI call is due next."""
