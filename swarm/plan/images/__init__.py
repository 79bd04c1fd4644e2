"""Makes decisions about images that are distributed without a registry: which nodes have them, and which must keep them."""
