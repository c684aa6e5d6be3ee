"""The options that all commands which start a system share."""

from __future__ import annotations

from typing import Annotated

from seatrial.inputs.click_commands import Option

SystemOptions = Annotated[
    list[str] | None,
    Option(help="KEY=VALUE: an option of the system, or a key such as majority_serves=false; repeatable."),
]
