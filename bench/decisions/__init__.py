"""The measurements behind docs/decisions.md. ``python -m bench.decisions`` runs them all."""
