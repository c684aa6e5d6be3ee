"""`python -m seatrial.harness.local.netns`: the network of a cluster; see `process`."""

import sys

from seatrial.harness.local.netns.daemon import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
