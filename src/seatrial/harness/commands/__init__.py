"""The commands that run no trial: `check`, `report`, `list` and `docs`."""
