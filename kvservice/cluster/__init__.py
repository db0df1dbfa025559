"""The life cycle of a cluster: bootstrap, membership, administration, and the repair of diverged nodes."""
