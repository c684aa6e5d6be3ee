"""A cluster of processes under the engine, with the harness that runs beside it."""
