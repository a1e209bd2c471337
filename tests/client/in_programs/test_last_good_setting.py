"""`live_config(keep_last_good=True)`."""

import pytest

from raftkv.errors import ArgumentError, ConfigError


def test_invalid_value_keeps_the_last_good_one_with_one_warning(cluster, client, name, caplog):
    def put(setting, text):
        client.put(name + setting, text)
        cluster.wait_until(lambda: config.get(setting) == strict.get(setting) == text)

    with client.live_config(name, {"n": 4}, keep_last_good=True) as config, client.live_config(name, {"n": 4}) as strict:
        put("n", "four")
        assert config.get_int("n") == 4
        put("n", "8")  # never read as a number
        put("n", "8.5")
        assert (config.get_int("n"), config.get_int("n"), config.get_float("n")) == (8, 8, 8.5)
        put("new", "x")
        for settings, setting in ((strict, "n"), (config, "new")):
            with pytest.raises(ConfigError, match="must be a whole number"):
                settings.get_int(setting)
    assert [line for line in caplog.messages if "setting" in line] == [
        "setting 'n' must be a whole number, not 'four'; keeping '4'",
        "setting 'n' must be a whole number, not '8.5'; keeping '8'",
    ]


def test_wrong_arguments_are_named_at_the_call(client, name):
    for defaults in (["n"], {"n": object()}):
        with pytest.raises(ArgumentError, match=r"^defaults "):
            client.live_config(name, defaults)
    with pytest.raises(ArgumentError, match=r"^callback is called as callback\(names\)"):
        client.live_config(name).on_change(lambda: None)
