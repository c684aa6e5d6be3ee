"""Run any asyncio program in the simulator, with `simulate(main, seed=7)` instead of `asyncio.run(main())`.

    async def main(network: SimNetwork) -> None:
        server, client = network.add_host("server"), network.add_host("client")
        server.spawn(serve())
        await client.run(ask("server", 80))
        server.crash(power=True)
        await asyncio.sleep(1)
        ...

`main` also runs in the simulation, on its own host, from which it controls the other hosts and injects faults. An
uncaught exception in any spawned program is raised by `simulate`.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

from seatrial.sim.case import Network
from seatrial.sim.net.network import SimNetwork, run
from seatrial.sim.trace import Sink, Trace
from seatrial.sim.world import World

T = TypeVar("T")

OPERATOR: Final = "operator"
DEADLINE_S: Final = 3600.0


class NotFinished(Exception):
    """`main` did not return, because no events remained or the virtual deadline passed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Simulated(Generic[T]):
    """The result of `simulate`.

    Attributes:
        value: The return value of `main`.
        digest: A hash of the trace. The same program and seed give the same digest, provided that the process was
            started by `ensure_deterministic_process` or a `Zygote`.
        virtual_us: The virtual time at the end of the run.
        callbacks: The number of callbacks that ran on all hosts.
    """

    value: T
    digest: str
    virtual_us: int
    callbacks: int


def simulate(
    main: Callable[[SimNetwork], Coroutine[Any, Any, T]],
    *,
    seed: int,
    network: Network | None = None,
    deadline_s: float = DEADLINE_S,
    sink: Sink | None = None,
) -> Simulated[T]:
    """Run `main`, and the programs that it spawns, on virtual time until `main` returns.

    Args:
        main: A coroutine function that receives the simulated network.
        seed: Determines every delay, loss and random number.
        network: The baseline delay and loss of every link.
        deadline_s: The limit on virtual time.
        sink: Receives the trace in blocks of lines.

    Returns:
        The return value of `main`, with the run's digest and statistics.

    Raises:
        NotFinished: `main` did not return before the deadline.
        SimEscape: Simulated code tried to leave the simulation.
        EventStorm: The run exceeded the limit on events.
        Exception: The exception that `main` raised or, failing that, the first one from a spawned program.
    """
    world = World(seed)
    simulated = SimNetwork(world, network, trace=Trace(sink))
    task = simulated.add_host(OPERATOR).spawn(main(simulated), name="main")
    finished = run(world, int(deadline_s * 1e6), until=task)
    digest = simulated.trace.digest()
    if finished:
        value = task.result()
    if simulated.failures:
        raise simulated.failures[0]
    if not finished:
        raise NotFinished(
            f"main did not return within {deadline_s:g} s of virtual time; it is waiting at {_where(task)}"
        )
    return Simulated(value=value, digest=digest, virtual_us=world.now_us, callbacks=simulated.callbacks)


def _where(task: Any) -> str:
    frames = task.get_stack(limit=1)
    return f"{frames[-1].f_code.co_qualname}, line {frames[-1].f_lineno}" if frames else "an unknown place"
