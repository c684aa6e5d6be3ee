"""The `bank` workload: transfers between accounts, and reads of all balances, whose total must never change.

A client reads both balances and writes the new ones in one transaction. A lost update therefore changes the total
permanently, and read skew shows a wrong total in one read. Snapshot isolation and all stronger levels prevent both.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from typing import Any, Final

from seatrial.checkers.invariants import Bank as BankChecker
from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.user_workload import Workload, integer
from seatrial.inputs.plugins import BadExtension

KEY: Final = "accounts"
OPENING: Final = {str(account): 100 for account in range(8)}
AMOUNT_MAX: Final = 5


class Bank(Workload):
    """Transfers between accounts.

    Its client has three methods, each of which is one transaction:

    - `create(key, balances)` creates the accounts of the dict `balances` that do not exist yet.
    - `transfer(key, {"from": a, "to": b, "amount": n})` moves money, or raises `Failed` if `a` has too little.
    - `read(key)` returns a dict of all balances.
    """

    methods = ("create", "transfer", "read")
    first = Request("create", KEY, OPENING)
    checkers = (BankChecker(initial=OPENING),)
    clients = 10
    rate = 200.0

    def requests(self, rng: Rng) -> Generator[Request, Completion, None]:
        while True:
            if rng.chance(0.5):
                yield Request("read", KEY)
            else:
                source, target = rng.sample(list(OPENING), 2)
                yield Request("transfer", KEY, {"from": source, "to": target, "amount": rng.integer(1, AMOUNT_MAX)})

    def final(self) -> Sequence[Request]:
        return [Request("read", KEY)]

    def answer(self, request: Request, answer: Any) -> Any:
        if request.f != "read":
            return answer
        if not isinstance(answer, Mapping):
            raise BadExtension(f"read must return a dict of balances by account, but returned {answer!r:.80}")
        return {str(account): integer(balance, "read") for account, balance in answer.items()}
