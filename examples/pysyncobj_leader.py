"""Another name for the driver in `pysyncobj_dict.py`. Stored trials refer to it.

seatrial run --system pysyncobj_leader.py:Led --faults kill:leader
"""

from seatrial.systems.pysyncobj_dict import Dict, Registers

__all__ = ["Led", "Registers"]


class Led(Dict):
    """A replicated dict of the Python library PySyncObj."""
