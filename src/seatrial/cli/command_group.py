"""Lists the commands, in full for `seatrial --help` and briefly for `seatrial` alone."""

from __future__ import annotations

import click

# The headings of `seatrial --help`.
COMMAND_SECTIONS = {
    "Start here": "stress search library",
    "Find bugs and verify fixes": "doctor run merge debug verify explore check",
    "Tools": "up proxy view report list zoo docs examples schema",
    "The built-in server": "serve members sim",
}


class CommandGroup(click.Group):
    """A group whose help lists its commands under headings, in order of use."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for heading, names in COMMAND_SECTIONS.items():
            self._describe(heading, names, formatter)

    def first_screen(self) -> str:
        """Return the help in so few lines that the main commands stay on a screen of 80 by 24."""
        formatter = click.HelpFormatter()
        main, *others = COMMAND_SECTIONS.items()
        formatter.write_usage("seatrial", "[OPTIONS] COMMAND [ARGS]...")
        self._describe(*main, formatter)
        for heading, names in others:
            with formatter.section(heading):
                formatter.write_text(", ".join(names.split()))
        formatter.write_paragraph()
        formatter.write_text("Begin with `seatrial docs tutorial`. `seatrial --help` describes all commands.")
        return formatter.getvalue().rstrip()

    def _describe(self, heading: str, names: str, formatter: click.HelpFormatter) -> None:
        with formatter.section(heading):
            formatter.write_dl([(name, self.commands[name].get_short_help_str(100)) for name in names.split()])
