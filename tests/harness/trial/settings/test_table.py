"""Settings as they are written on the command line."""

import pytest

from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.table import (
    BadTrial,
    key_and_value,
    parse_duration,
    parse_duration_range,
    parse_options,
    parse_rate,
    parse_size,
)


@pytest.mark.parametrize(
    ("text", "seconds"), [("30s", 30), ("2m", 120), ("500ms", 0.5), ("1h", 3600), ("7", 7), (" 1.5 s ", 1.5)]
)
def test_durations_are_read(text: str, seconds: float) -> None:
    assert parse_duration(text) == seconds


@pytest.mark.parametrize("text", ["", "s", "-3s", "3 days", "1e3s", "half"])
def test_a_bad_duration_is_refused_with_an_example(text: str) -> None:
    with pytest.raises(BadTrial, match="write for example 30s"):
        parse_duration(text)


@pytest.mark.parametrize("text", ["5s-1s", "0s", "-3s", "1s-", "soon", "1s-2h"])
def test_an_invalid_range_is_rejected(text):
    with pytest.raises(BadTrial):
        Trial(fault_duration_s=parse_duration_range(text))


@pytest.mark.parametrize(
    ("parse", "text", "value"),
    [
        (parse_rate, "500", 500),
        (parse_rate, "2.5/s", 2.5),
        (parse_rate, " MAX", 0),
        (parse_size, "100", 100),
        (parse_size, "4KB", 4096),
        (parse_size, "4 KiB", 4096),
        (parse_size, "1m", 1 << 20),
        (parse_size, "1MB", 1 << 20),
        (parse_size, "1.5GiB", 3 << 29),
        (parse_duration_range, "5s", (5, 5)),
        (parse_duration_range, "500ms-1m", (0.5, 60)),
        (key_and_value, "flags=a=b", ("flags", "a=b")),
        (key_and_value, "flags=", ("flags", "")),
    ],
)
def test_rates_sizes_ranges_and_options_are_read(parse, text, value):
    assert parse(text) == value


@pytest.mark.parametrize(
    ("parse", "texts", "advice"),
    [
        (parse_rate, ["0", "0.0", "-1", "nan", "inf", ""], "such as 500, or max"),
        (parse_size, ["-1", "4 x", "much", "9" * 5000, ""], "for example 100, 4KiB"),
        (key_and_value, ["flags", "=1"], "write KEY=VALUE"),
    ],
)
def test_a_bad_value_is_refused_with_an_example(parse, texts, advice):
    for text in texts:
        with pytest.raises(BadTrial, match=advice):
            parse(text)


def test_only_the_options_that_were_given_override_a_file_even_if_they_are_zero():
    arguments = {"env": "exact", "seed": 0, "rate": "max", "workload": "log, kv,", "nodes": None, "json": True}
    assert parse_options(arguments) == {"environment": "exact", "seed": 0, "rate": 0, "workloads": ("log", "kv")}
