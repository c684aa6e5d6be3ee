"""The journal of a search, and the results that follow from it."""
