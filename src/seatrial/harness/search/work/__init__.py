"""The runs that a search wants: their purposes, and the time that they may take."""
