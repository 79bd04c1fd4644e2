"""Measures what everyday events cost the visitors of `examples/shop`, under swarm and its peers."""
