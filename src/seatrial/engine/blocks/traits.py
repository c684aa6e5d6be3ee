"""The traits that a table records for each block. `native/holds/holds.h` has the same numbers."""

from enum import IntFlag


class Trait(IntFlag):
    NEAR_SYNC = 1
    OWN_CODE = 2
    EMULATED = 4
    PAUSE = 8
    STARTS_GOROUTINE = 16
    PYTHON_LOCK = 32  # A function of the C library with which Python's locks work. Other programs pass it freely.
