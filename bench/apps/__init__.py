"""What applications do, on one node and on three, beside Redis: ``python -m bench.apps``."""
