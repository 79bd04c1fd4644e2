"""Access to the data of volumes on this node: scans, copies, the files beside a volume, and CSI plugins."""
