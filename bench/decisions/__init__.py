"""The measurements behind docs/internals/decisions.md. ``python -m bench.decisions`` runs them all."""
