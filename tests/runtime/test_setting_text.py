"""Times and sizes as people write them."""

import click
import pytest

from raftkv._runtime.setting_text import duration_s, size_bytes
from raftkv_cli.options.parameter_types import Seconds, WholeDuration


@pytest.mark.parametrize("text", ["5400s", "90m", "1h30m", " 1.5h ", "5400000ms", "5400000000\N{MICRO SIGN}s", "0.0625d"])
def test_spellings_of_a_duration(text):
    assert duration_s(text) == duration_s(text, bare="ms") == 5400


@pytest.mark.parametrize(
    "text",
    [
        "",
        "s",
        "-1s",
        "1,5s",
        "1 000ms",
        "1h30",
        "1:30",
        "5M",
        "5 min",
        "5min",
        "5mm",
        "1h 30m",
        "nan",
        "1.2.3s",
        "9" * 5000 + "s",
    ],
    ids=lambda text: text[:9],
)
def test_unclear_durations_are_rejected(text):
    assert duration_s(text, bare="s") is None


def test_a_bare_number_has_the_unit_of_its_setting():
    assert [duration_s("250"), duration_s("250", bare="ms"), duration_s("0")] == [None, 0.25, 0]
    assert size_bytes("0.5", bare="GiB") == size_bytes("512M", bare="GiB") == 1 << 29


@pytest.mark.parametrize(
    ("text", "size"),
    [("4096", 4096), ("8G", 8 << 30), ("8Gi", 8 << 30), ("10 MiB", 10 << 20), ("1.5gb", 1_500_000_000), ("64kB", 64_000)],
)
def test_spellings_of_a_size(text, size):
    assert size_bytes(text) == size


@pytest.mark.parametrize("text", ["", "G", "-1G", "1,5G", "1.000", "8 Gbit", "1G1M"])
def test_unclear_sizes_are_rejected(text):
    assert size_bytes(text) is None


def test_options_that_took_numbers_take_units_and_never_round():
    assert [WholeDuration("ms")(text) for text in ("1100", "1.1s")] == [1100, 1100]
    assert [Seconds(0, 60)(text) for text in ("0.5", "500ms")] == [0.5, 0.5]
    with pytest.raises(click.BadParameter, match="'1500ms' is not a multiple of 1s"):
        WholeDuration("s")("1500ms")
    with pytest.raises(click.BadParameter):
        Seconds(0, 60)("2m")
