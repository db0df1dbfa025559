"""Several Raft groups that divide the hash slots among them."""
