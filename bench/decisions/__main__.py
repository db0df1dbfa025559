"""``python -m bench.decisions`` runs the measurements behind docs/decisions.md."""

import sys

from bench.decisions.run_all import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
