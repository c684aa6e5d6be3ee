"""Kafka Streams, as released: a word count with `exactly_once_v2` counts each word once while nodes are killed.

And it goes on from its changelog, although that is compacted.
"""

from __future__ import annotations

import os
import subprocess
import time
from pathlib import Path

import pytest
from client_brokers import Brokers
from client_under_test import DEADLINE_S, cache_directory, missing_program
from java_client import JVM, compiled

VERSION = "4.3.0"
JARS = cache_directory() / f"kafka-streams-{VERSION}"
PROGRAM = Path(__file__).parent / "java" / "streams" / "WordCount.java"
RECORDS, PAUSE_MS = 3000, 5
RESTORED = 60  # records for an instance that has the changelog alone
KILLS = 4

pytestmark = [
    pytest.mark.slow,
    pytest.mark.external,
    pytest.mark.skipif(missing_program("java", "javac") is not None, reason="a JDK is not installed"),
    pytest.mark.skipif(not JARS.exists(), reason=f"{JARS} is not there: scripts/fetch-kafka-clients.sh fetches it"),
]


@pytest.fixture(scope="module")
def broker_options() -> dict[str, int]:
    """Keep the default election timeout, so that a new leader is elected while a node is down."""
    return {}


def test_each_word_is_counted_once_while_one_node_after_the_other_is_killed(brokers: Brokers, tmp_path: Path) -> None:
    classes = f"{compiled(PROGRAM, JARS)}{os.pathsep}{JARS}/*"
    arguments = [brokers.bootstrap, str(tmp_path), str(RECORDS), str(PAUSE_MS)]
    with subprocess.Popen(
        [*JVM, "-cp", classes, "WordCount", *arguments], stdout=subprocess.PIPE, text=True
    ) as program:
        try:
            assert program.stdout is not None
            assert program.stdout.readline() == "ready\n"
            for kill in range(KILLS):
                time.sleep(1)
                node = sorted(brokers.addresses)[kill % len(brokers.addresses)]
                brokers.kill(node)
                time.sleep(1)
                brokers.start(node)
            told, _ = program.communicate(timeout=2 * DEADLINE_S)
            assert told == f"{RECORDS} updates\n{RESTORED} updates\n"
        finally:
            program.kill()
    changelog = next(name for name in brokers.topics() if name.endswith("-changelog"))
    kept = sum(batch.records for batch in brokers.stored_batches(changelog))
    assert kept < brokers.high_watermark(brokers.leader_of(changelog), changelog) / 2, "it was not compacted"
