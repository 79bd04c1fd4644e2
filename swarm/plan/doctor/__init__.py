"""Decides what `swarm doctor` checks, and which results are problems. Pure.

`facts` defines the measurements that nodes report and the findings derived from them. The other modules evaluate those
measurements for a host, a node, the cluster as a whole, the network paths between nodes, and a cluster without a
leader. Helper modules select the paths to probe and build firewall rules for remedies. Problems that the store
alone reveals are in `plan/conditions`.
"""
