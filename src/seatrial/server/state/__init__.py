"""The state machines that the server replicates."""

from seatrial.server.state.base import StateMachine

__all__ = ["StateMachine"]
