"""The cost meter: counts the work of one job on real servers, with results that do not depend on the machine's load."""
