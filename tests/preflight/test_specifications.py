"""A mistake in the specification of a check is not taken for a fault of the machine."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.errors import ConfigError
from raftkv.preflight import parse_checks, run_checks


@pytest.mark.parametrize("separator", "?&")
def test_a_timeout_may_follow_other_options(separator):
    (check,) = parse_checks(f"disk:/ckpt?free_gib=500{separator}timeout=30")
    assert (check.folder, check.free_gib, check.timeout_s) == (Path("/ckpt"), 500, 30)


def test_each_option_of_a_disk_may_have_its_own_question_mark():
    (check,) = parse_checks("disk:/ckpt?free_gib=500?size_mib=8?timeout=30")
    assert (check.folder, check.free_gib, check.size_mib, check.timeout_s) == (Path("/ckpt"), 500, 8, 30)


@pytest.mark.parametrize("spec", ["gpu", "disk:/ckpt", "network", "command:true"])
def test_a_timeout_of_zero_chooses_the_default(spec):
    assert parse_checks(f"{spec}?timeout=0") == parse_checks(spec)


def test_the_error_for_the_query_of_a_url_names_the_remedy():
    with pytest.raises(ConfigError, match=r"append \?timeout=60"):
        parse_checks("command:curl h/health?full=1")
    assert parse_checks("command:curl h/health?full=1?timeout=60")[0].command == ["curl", "h/health?full=1"]


def test_a_program_may_be_in_the_home_directory():
    assert parse_checks("command:~/check.sh --quick")[0].command == [str(Path.home() / "check.sh"), "--quick"]


def test_other_question_marks_belong_to_the_folder_or_the_command():
    disk, command = parse_checks("disk:/a?b=c?timeout=30;command:probe /a?free_gib=1?timeout=30")
    assert (disk.folder, command.command) == (Path("/a?b=c"), ["probe", "/a?free_gib=1"])


def test_a_folder_may_be_in_the_home_directory():
    assert parse_checks("disk:~/ckpt")[0].folder == Path.home() / "ckpt"


@pytest.mark.parametrize("spec", ["network:h1:99999", "disk:/ckpt?size_mib=inf", "disk:/ckpt?free_gib=nan"])
def test_impossible_numbers_are_rejected(spec):
    with pytest.raises(ConfigError):
        parse_checks(spec)


async def test_a_check_that_raises_fails_at_once_with_the_error():
    def run():
        raise UnicodeError("label empty or too long")

    (result,) = await run_checks([SimpleNamespace(name="network", timeout_s=1, run=run)], grace_s=0)
    assert (result.passed, result.text) == (False, "UnicodeError: label empty or too long")


@pytest.mark.parametrize("command", ["true && false", "true || false", "probe 'a b' | grep ok"])
def test_a_command_whose_second_part_would_not_run_is_rejected(command):
    with pytest.raises(ConfigError, match="sh -c"):
        parse_checks(f"command:{command}")
    assert parse_checks(f'command:sh -c "{command}"')[0].command == ["sh", "-c", command]
