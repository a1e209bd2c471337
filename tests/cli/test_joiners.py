"""Zero-width joiners are part of Persian and Indic spelling, so they distinguish names. Up to 0.9 they were removed from settings."""

from pathlib import Path

import pytest

from raftkv._cluster.config import ServerConfig
from raftkv.client.environment import Access
from raftkv.embed import Member
from raftkv.embed.member import free_ports
from raftkv.embed.settings import embed_settings
from raftkv.errors import ConfigError
from raftkv_cli.commands.serve import serve
from tests.cli.commands import raftkv, restart

JOINED, STRIPPED = "نامه\N{ZERO WIDTH NON-JOINER}ای", "نامهای"


def config_of(*flags):
    return ServerConfig(**serve.make_context("serve", list(flags)).params)


@pytest.mark.parametrize(
    "name", [JOINED, "അവന്\N{ZERO WIDTH JOINER}", "PDF\u200c" + STRIPPED, "👩\u200d🔬"], ids=["inside", "end", "suffix", "emoji"]
)
def test_names_that_differ_in_a_joiner_have_different_directories(name):
    config = config_of(f"--name={name}", f"--initial-cluster={name}=http://127.0.0.1:2380", f"--initial-cluster-token={name}")
    config.check_initial_cluster()
    assert (config.directory, config.initial_cluster_token) == (Path(f"{name}.raftkv"), name)


def test_other_invisible_characters_inside_a_name_are_shown():
    with pytest.raises(ConfigError, match=r"--name: 'a\\u200bb' has characters that cannot be printed: remove them"):
        config_of("--name=a\N{ZERO WIDTH SPACE}b")


@pytest.mark.parametrize(
    "text",
    [
        '"data"@',
        "@'data'",
        "\u201cdata\u201d@",
        "data @",
        "@ data",
        "@",
        "@~/data",
        "~@/data",
        "$HOME@/data",
        "${HO@ME}/data",
        '"@"',
    ],
)
def test_a_joiner_that_hides_quotes_blanks_or_the_home_directory_is_refused(text):
    text = text.replace("@", "\N{ZERO WIDTH NON-JOINER}")
    with pytest.raises(ConfigError, match=r"--data-dir: .*\\u200c.* remove them"):
        config_of(f"--data-dir={text}")
    with pytest.raises(ConfigError, match=r"embed_checkpoint_list: .*\\u200c.* remove them"):
        embed_settings("job", Access(), {"embed": "true", "embed_checkpoint_list": text}, str)


def test_a_quoted_name_keeps_its_joiners():
    assert config_of(f'--data-dir= "{JOINED}\u200d"\r').data_dir == Path(f"{JOINED}\u200d")


@pytest.mark.parametrize("prepared", [False, True], ids=["no directory", "an empty directory"])
@pytest.mark.parametrize("flag", ["--name={}", "--data-dir={}.raftkv", "--data-dir=~/{}.raftkv"])
def test_a_member_does_not_start_empty_beside_the_directory_without_joiners(tmp_path, flag, prepared):
    home = tmp_path / JOINED  # only the setting itself lost its joiners
    (home / f"{STRIPPED}.raftkv").mkdir(parents=True)
    if prepared:
        (home / f"{JOINED}.raftkv").mkdir()
    port, peer_port = free_ports()
    urls = [f"--listen-client-urls=http://127.0.0.1:{port}", f"--listen-peer-urls=http://127.0.0.1:{peer_port}"]
    printed = raftkv([], "serve", flag.format(JOINED), *urls, cwd=home, env={"HOME": str(home)}, code=2)
    assert f"{STRIPPED}.raftkv exists" in printed
    assert not list(home.glob("*/*"))


@pytest.mark.slow
def test_an_embedded_member_keeps_the_data_that_is_in_the_directory_without_joiners(tmp_path):
    port, peer_port = free_ports()

    def member(name):
        return Member(f"127.0.0.1:{port}", data_dir=tmp_path / name, peer_port=peer_port)

    with member(STRIPPED) as first, first.blocking_client() as client:
        client.put("key", "value")
    with pytest.raises(ConfigError, match=f"{STRIPPED}/data exists"), member(JOINED):
        pass
    (tmp_path / STRIPPED / "data").rename(tmp_path / JOINED / "data")
    for name, value in ((STRIPPED, None), (JOINED, b"value")):  # once both have data, they are different members
        with member(name) as each, each.blocking_client() as client:
            assert getattr(client.get("key"), "value", None) == value


@pytest.mark.slow
def test_a_restored_copy_does_not_replace_the_directory_without_joiners(raftkv_node, tmp_path):
    """0.9 restored to the path with the joiners, and went on to serve the one without."""
    (node,) = raftkv_node.nodes
    raftkv([node], "snapshot", "save", tmp_path / "backup")
    member = [f"--name={node.name}", f"--initial-cluster={node.name}={node.peer_url}", f"--data-dir={tmp_path / JOINED}"]
    raftkv([], "snapshot", "restore", tmp_path / "backup", *member, f"--initial-advertise-peer-urls={node.peer_url}")
    node.kill()
    node.data.rename(tmp_path / STRIPPED)
    restart(node, *member)
    assert node.process.wait_for_end(30) == 2
    assert f"{STRIPPED} exists" in node.process.log_tail()
    restart(node, f"--data-dir={tmp_path / STRIPPED}")
    raftkv_node.wait_ready()


def test_a_job_does_not_start_anew_beside_the_list_of_checkpoints_without_joiners(tmp_path):
    given = {"embed": "true", "embed_checkpoint_list": tmp_path / JOINED}
    assert embed_settings("job", Access(), given, str).checkpoint_list == str(tmp_path / JOINED)
    (tmp_path / STRIPPED).touch()
    with pytest.raises(ConfigError, match=f"embed_checkpoint_list: .*{STRIPPED} exists"):
        embed_settings("job", Access(), given, str)
