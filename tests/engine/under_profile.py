"""Run a command under examples/docker/seccomp.json: under_profile.py PROGRAM ARGUMENT...

It loads the profile as a container's runtime does, with the same library.
"""

import ctypes
import errno
import json
import os
import sys
from pathlib import Path

PROFILE = json.loads((Path(__file__).parents[2] / "examples/docker/seccomp.json").read_text())
ACTIONS = {
    "SCMP_ACT_ALLOW": 0x7FFF0000,
    "SCMP_ACT_ERRNO": 0x50000 | errno.EPERM,
    "SCMP_ACT_TRACE": 0x7FF00000 | errno.EPERM,
}
OPERATORS = {"SCMP_CMP_EQ": 4, "SCMP_CMP_MASKED_EQ": 7}
UNKNOWN_CALL = -1


class Comparison(ctypes.Structure):
    _fields_ = (
        ("index", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("value", ctypes.c_uint64),
        ("second_value", ctypes.c_uint64),
    )


def comparisons_of(rule):
    comparisons = [
        Comparison(argument["index"], OPERATORS[argument["op"]], argument["value"], argument.get("valueTwo", 0))
        for argument in rule.get("args", ())
    ]
    return (Comparison * len(comparisons))(*comparisons)


def load_profile():
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(ACTIONS[PROFILE["defaultAction"]]))
    for rule in PROFILE["syscalls"]:
        action = ACTIONS[rule["action"]]
        comparisons = comparisons_of(rule)
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            if number != UNKNOWN_CALL:  # A runtime also skips the calls that are newer than its library.
                assert library.seccomp_rule_add_array(context, action, number, len(comparisons), comparisons) == 0, name
    assert library.seccomp_load(context) == 0


if __name__ == "__main__":
    load_profile()
    os.execvp(sys.argv[1], sys.argv[1:])
