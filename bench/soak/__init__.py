"""Three nodes with large data under the load of real programs, for a long time: `make soak`."""
