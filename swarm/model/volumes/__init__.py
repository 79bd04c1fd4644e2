"""The stored objects and rules of volumes: local volumes, their replicas and markers, CSI volumes and network shares."""
