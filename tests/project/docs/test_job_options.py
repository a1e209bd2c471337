"""The options of jobs, as the manual and its readers write them."""

import re

import pytest

from raftkv.client.jobs.options import OPTIONS, Options
from raftkv.errors import ConfigError
from raftkv.preflight import parse_checks
from raftkv.server.state.jobs.validation import MAX_CHECKPOINTS
from raftkv_cli.commands.job import exclude
from raftkv_cli.commands.job_check import check
from tests.project.docs.pages import PAGES


def test_the_options_in_the_manual_are_valid():
    lists = [found for page in PAGES for found in re.findall(r"""--rdzv-conf[ =]['"]?(\w+=[^\s'"`]+)""", page.read_text())]
    assert len(lists) >= 15
    for text in lists:
        given = dict(each.split("=", 1) for each in text.split(",") if "=" in each)
        for name, value in given.items():
            assert name in OPTIONS, text
            if not re.match(r"N$|\$", value):  # placeholders
                Options(given)[name]
        parse_checks(given.get("health_check", ""))


@pytest.mark.parametrize("text", ["600", "2.5", "10m", "1h30m"])
@pytest.mark.parametrize("command", [check, exclude], ids=lambda command: command.name)
def test_commands_read_a_cool_down_as_launchers_do(command, text):
    (flag,) = (each for each in command.params if each.name == "cool_down")
    assert flag.type.convert(text, flag, None) == Options({"health_check_cool_down": text})["health_check_cool_down"]


@pytest.mark.parametrize(("name", "text"), [("ttl", "0"), ("store_ttl", "0s"), ("keep_checkpoints", "1001")])
def test_values_that_would_fail_after_the_start_are_rejected_by_name(name, text):
    with pytest.raises(ConfigError, match=f"^{name}={text}: write"):
        Options({name: text})[name]


def test_a_job_may_keep_as_many_checkpoints_as_the_server_allows():
    assert Options({"keep_checkpoints": MAX_CHECKPOINTS})["keep_checkpoints"] == MAX_CHECKPOINTS


def test_an_endless_cool_down_lasts_until_the_machine_is_readmitted():
    assert Options({"health_check_cool_down": "inf"})["health_check_cool_down"] == 0


def test_a_hang_factor_that_every_step_would_exceed_is_rejected():
    assert [Options({"hang_factor": text})["hang_factor"] for text in ("0", "1", "2.5")] == [0, 1, 2.5]
    with pytest.raises(ConfigError, match=r"hang_factor=0\.5: write a number from 1 on"):
        Options({"hang_factor": "0.5"})["hang_factor"]
