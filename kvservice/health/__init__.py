"""Cluster health as seen by each node: members, traffic samples, events, alarms and client activity."""
