"""``python -m bench.redis`` compares one node with redis-server."""

import sys

from bench.redis.compare import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
