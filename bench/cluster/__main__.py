"""``python -m bench.cluster`` is the comparison with etcd."""

import sys

from bench.cluster.compare import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
