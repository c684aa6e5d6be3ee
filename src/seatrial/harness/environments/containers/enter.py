"""Run a container, or a command in it: `python -I -S enter.py SPEC_FILE [COMMAND...]`. See `runtime`."""

import sys

if __name__ == "__main__":
    sys.path.append(__file__.rsplit("/", 5)[0])  # Without `site`, the package is not on the path.
    from seatrial.harness.environments.containers.runtime.processes import main

    main(*sys.argv[1:])
