"""Run the commands of a page that finds, fixes and verifies a bug, such as the README, in an empty directory.

The exit status is 0 if each command ended as its page says and the finding is explained, or if this host cannot run
them. With --write, each `text` block is replaced by the output of the command before it, and the report's picture is
taken again with Chromium. A comment `<!-- excerpt: PATTERN -->` before a block selects a part of that output.
"""

from __future__ import annotations

import argparse
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec

from seatrial.harness.environments.registry import EXACT, LOCAL
from seatrial.harness.search.record.directory import RESULT, Listing
from seatrial.harness.search.record.result import SearchResult

ROOT = Path(__file__).resolve().parents[1]
STORIES = {"README": [ROOT / "README.md"], "tutorial": [ROOT / "docs/start/tutorial.md"]}
STORIES["stress"] = [ROOT / "docs/guides/stress.md"]
PICTURE = ROOT / "docs/report.png"
PLACE = ROOT / "runs/demo"
SHOWN_PLACE = "/home/me/demo"  # The pages must not depend on the path of the checkout.
BLOCK = re.compile(
    r"(?P<comment><!-- excerpt: (?P<pattern>[^\n]*) -->\n|)```(?P<language>sh|text)\n(?P<body>.*?)```", flags=re.DOTALL
)
TIMEOUT_S = 1800


def run_command(line: str) -> str:
    """Run one line of a page, and return its output. Exits unless its status is the one that its comment states."""
    print(f"\n$ {line}", flush=True)
    program, *arguments = shlex.split(line, comments=True)
    launcher = [sys.executable, "-m", program] if program == "seatrial" else [program]
    done = subprocess.run(
        [*launcher, *arguments], cwd=PLACE, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S, check=False
    )
    expected = 1 if line.endswith("# exits with 1") else 0
    if done.returncode != expected:
        sys.exit(f"{done.stdout}the exit status was {done.returncode}, and the page expects {expected}")
    return done.stdout.replace(str(PLACE), SHOWN_PLACE)


def excerpt(output: str, pattern: str) -> str:
    """Return the first match of the pattern, with marks where output was omitted. Exits if there is no match."""
    match = re.search(pattern, output, flags=re.DOTALL | re.MULTILINE)
    if match is None:
        sys.exit(f"the page expects output that matches {pattern}")
    before = "[...]\n" if match.start() > 0 else ""
    after = "[...]\n" if match.end() < len(output) else ""
    return before + match[0] + after


def follow(pages: list[Path]) -> dict[Path, str]:
    """Run the commands of the pages in order, and return the text of each page with today's output."""
    output = ""

    def updated(block: re.Match[str]) -> str:
        nonlocal output
        if block["language"] == "text":
            return f"{block['comment']}```text\n{excerpt(output, block['pattern'] or '.+')}```"
        if EXACT.unavailable() and "seatrial stress" in block["body"]:
            print("\nThis host cannot run `seatrial stress`.")
            return block[0]
        for line in block["body"].splitlines():
            if not line.startswith("uv "):
                output = run_command(line)
        print(output, end="", flush=True)
        return block[0]

    return {page: BLOCK.sub(updated, page.read_text()) for page in pages}


def require_explanation(search: Path) -> None:
    """Exit unless the first finding has what the pages promise under the engine."""
    finding = msgspec.json.decode((search / RESULT).read_bytes(), type=SearchResult).findings[0]
    if not (finding.life and finding.life.breach):
        sys.exit(f"the finding '{finding.title}' has no broken rule")
    if not finding.debug:
        sys.exit(f"the finding '{finding.title}' has no `seatrial debug` command")


def take_picture(search: Path) -> None:
    listing = Listing.of(search)
    assert listing is not None
    report = listing.reported[0].run_in(search).root / "report.html"
    options = ["--headless", "--no-sandbox", "--hide-scrollbars", "--window-size=1200,1000"]
    options += ["--disable-background-networking", "--disable-component-update", "--no-first-run"]
    subprocess.run(["chromium", *options, f"--screenshot={PICTURE}", report.as_uri()], timeout=120, check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("story", nargs="?", choices=STORIES, default="README")
    parser.add_argument("--write", action="store_true")
    arguments = parser.parse_args()
    if reason := EXACT.unavailable():
        if arguments.write:
            sys.exit(f"the pages show the output under --env exact, which is not available: {reason}")
        if arguments.story != "README" or LOCAL.unavailable() or not shutil.which("cc"):
            print(f"This host cannot run the commands of the {arguments.story}: {reason}")
            return
        print("This host lacks --env exact, so the nodes run in real time. That takes a few minutes.")
    is_search = arguments.story != "stress"
    shutil.rmtree(PLACE, ignore_errors=True)
    PLACE.mkdir(parents=True)
    print(f"\nThe commands of the story {arguments.story!r}, in {PLACE}:")
    texts = follow(STORIES[arguments.story])
    if is_search and not reason:
        require_explanation(PLACE / "found")
    if arguments.write:
        for page, text in texts.items():
            page.write_text(text)
    if arguments.write and is_search:
        take_picture(PLACE / "found")


if __name__ == "__main__":
    main()
