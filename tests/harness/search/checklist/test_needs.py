import re

import pytest

from seatrial.harness.search.checklist.table import CHECKLIST

KEYS_OF_A_SYSTEM_FILE = re.compile(r"(?:add|declare|set|raise) (?:a |an )?(?:last_applied|digest|tunable|\w+_\w+)")


@pytest.mark.parametrize("name", CHECKLIST)
def test_a_need_advises_a_change_of_the_description_only_on_request(name):
    for need in CHECKLIST[name].needs:
        assert not KEYS_OF_A_SYSTEM_FILE.search(need.describe_absence("node 3", gives_advice=False))
        assert need.describe_absence("node 3", gives_advice=True).endswith(need.advice)
