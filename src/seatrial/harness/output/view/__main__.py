"""`python -m seatrial.harness.output.view DIRECTORY SOCKET` serves the page of a running trial until its stdin ends."""

import asyncio
import sys

from seatrial.harness.output.view.replay import until_stdin_ends

if __name__ == "__main__":
    asyncio.run(until_stdin_ends(sys.argv[1], int(sys.argv[2])))
