"""The health of the cluster as each node knows it: members, samples, events, alarms, activity."""
