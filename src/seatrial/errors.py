"""The errors that mean that something could not run, whichever package raises them."""


class ClusterError(Exception):
    """A cluster operation failed for a reason outside the harness, such as the host or a node."""


class CannotRunHere(ClusterError):
    """This host cannot run what was requested. The message says what to install or change."""
