import click
import pytest

from raftkv_cli.options.request_arguments import RangeArguments, delete_arguments, put_arguments, range_arguments


def ranged(**changed: object) -> RangeArguments:
    plain: dict[str, object] = {
        "key": b"k",
        "range_end": None,
        "prefix": False,
        "from_key": False,
        "limit": 0,
        "rev": 0,
        "keys_only": False,
        "count_only": False,
        "order": None,
        "sort_by": None,
        "consistency": "l",
        **dict.fromkeys(("min_mod_rev", "max_mod_rev", "min_create_rev", "max_create_rev"), 0),
    }
    return range_arguments(**(plain | changed))  # type: ignore[arg-type]  # the table is as wide as the parameters


def test_get_options_become_arguments_of_the_client() -> None:
    arguments = ranged(rev=7, order="DESCEND", sort_by="MODIFY", consistency="s")
    assert arguments["revision"] == 7
    assert (arguments["order"], arguments["sort_by"]) == ("descend", "mod")
    assert arguments["serializable"]


@pytest.mark.parametrize(
    "options",
    [
        {"prefix": True, "from_key": True},
        {"prefix": True, "range_end": b"z"},
        {"from_key": True, "range_end": b"z"},
        {"keys_only": True, "count_only": True},
    ],
)
def test_get_rejects_contradictory_options(options: dict[str, object]) -> None:
    with pytest.raises(click.UsageError):
        ranged(**options)


def test_delete_rejects_contradictory_ranges() -> None:
    with pytest.raises(click.UsageError, match="choose one"):
        delete_arguments(key=b"k", range_end=None, prefix=True, from_key=True, prev_kv=False)


def test_put_rejects_a_value_with_ignore_value() -> None:
    with pytest.raises(click.UsageError, match="needs a value"):
        put_arguments(key=b"k", value=None, lease=0, prev_kv=False, ignore_value=False, ignore_lease=False)
    with pytest.raises(click.UsageError, match="takes no value"):
        put_arguments(key=b"k", value=b"v", lease=0, prev_kv=False, ignore_value=True, ignore_lease=False)


def test_put_rejects_lease_with_ignore_lease() -> None:
    with pytest.raises(click.UsageError, match="choose one"):
        put_arguments(key=b"k", value=b"v", lease=5, prev_kv=False, ignore_value=False, ignore_lease=True)
