"""Runs Redan for the tests of your own program; see docs/guides/testing.md."""

from redan_testing.cluster import Cluster, ClusterError, Node

__all__ = ["Cluster", "ClusterError", "Node"]
