"""`python -m seatrial.harness.proxy` runs the proxy server."""

import sys

from seatrial.harness.proxy.process import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
