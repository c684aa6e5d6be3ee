"""`python -m seatrial`: the `seatrial` command."""

from seatrial.cli.launcher import main

if __name__ == "__main__":
    main()
