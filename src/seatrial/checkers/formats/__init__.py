"""Reads histories in the formats of Seatrial and other tools."""
