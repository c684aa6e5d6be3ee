"""`python -m seatrial.harness.environments.local.netns` runs the network of a cluster. See `daemon`."""

import sys

from seatrial.harness.environments.local.netns.daemon import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
