"""The file of --config-file: TOML, or YAML with etcd's keys, as editors and people save it."""

import subprocess
import sys
from pathlib import Path

import pytest

from raftkv._cluster.config import ServerConfig
from raftkv.errors import ConfigError
from raftkv_cli.commands.serve import serve
from raftkv_cli.options.etcd_flags import IGNORED

ETCD = """\
# One member of three.
name: no
data-dir: /var/lib/etcd
wal-dir:
snapshot-count: 010000
listen-client-urls: https://10.0.0.1:2379,http://127.0.0.1:2379
initial-cluster: "no=http://localhost:2380,b=http://10.0.0.2:2380"
discovery-fallback: 'proxy'
proxy: 'off'
max-wals: 5
grpc-keepalive-interval: 3600000000000
auto-compaction-retention: "1"
log-outputs: [stdout, /var/log/etcd.log]
cipher-suites:
  - TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
  - TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
client-transport-security:
  cert-file: /pki/server.crt
  key-file: /pki/server.key
  client-cert-auth: true
  trusted-ca-file: /pki/ca.crt
  allowed-hostname: [client.example.org]
peer-transport-security:
  cert-file: ~
  auto-tls: True
"""


def read(path: Path, text: str | bytes) -> ServerConfig:
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return ServerConfig(**serve.make_context("serve", ["--config-file", str(path)]).params)


@pytest.mark.parametrize("name", ["etcd.yml", "etcd.conf"])
def test_the_file_of_an_etcd_member_is_read(tmp_path: Path, name: str) -> None:
    config = read(tmp_path / name, ETCD)
    assert (config.name, config.directory, config.snapshot_count) == ("no", Path("/var/lib/etcd"), 10_000)
    assert list(config.members) == ["no", "b"]
    assert (config.seconds("grpc_keepalive_interval"), config.compaction_retention) == (3600.0, 3600.0)
    assert config.log_outputs == "stdout,/var/log/etcd.log"
    assert config.client_tls is not None
    assert (config.client_tls.trusted_ca_file, len(config.client_tls.ciphers)) == (Path("/pki/ca.crt"), 2)
    assert config.client_tls.allowed_hosts == ("client.example.org",)
    assert config.peer_tls is not None
    assert config.peer_tls.self_signed


def test_keys_without_effect_are_named(tmp_path: Path) -> None:
    (tmp_path / "etcd.yml").write_text(ETCD)
    context = serve.make_context("serve", ["--config-file", str(tmp_path / "etcd.yml")])
    assert context.meta[IGNORED] == ["--max-wals", "--discovery-fallback"]


@pytest.mark.parametrize(
    "change",
    [
        lambda text: text.replace("\n", "\r\n").encode(),
        lambda text: text.replace("\n", "\r").encode(),
        lambda text: text.encode("utf-8-sig"),
    ],
    ids=["CRLF", "CR", "byte order mark"],
)
@pytest.mark.parametrize("text", ["max-txn-ops: 7\nname: 'a'\n", "max-txn-ops = 7\nname = 'a'\n"], ids=["YAML", "TOML"])
def test_a_file_is_read_as_it_was_saved(tmp_path: Path, text: str, change) -> None:
    assert read(tmp_path / "node", change(text)).max_txn_ops == 7


def test_comments_may_have_no_break_spaces(tmp_path):
    assert read(tmp_path / "node.yaml", "# Attention\xa0!\nname: a  # 5\xa0GB\n").name == "a"


def test_yaml_may_be_utf_16_as_in_etcd_and_toml_may_not(tmp_path):
    assert read(tmp_path / "NODE.YML", "name: Müller".encode("utf-16")).name == "Müller"
    with pytest.raises(ConfigError, match="save the file as UTF-8"):
        read(tmp_path / "node.toml", "name = 'a'".encode("utf-16"))


@pytest.mark.parametrize(
    ("text", "error_text"),
    [
        ("name: a\n\tdata-dir: b\n", "as YAML: line 2: "),
        ("name: a\nname: b\n", "as YAML: line 2: name is set twice"),
        ("nmae: a\n", "unknown setting nmae; did you mean name?"),
        ("client-transport-security:\n  cert: a\n", "unknown setting cert"),
        ("- name\n- a: b\n", "it must have lines such as `name: a`"),
        ("wal-dir: /wal\n", "--wal-dir: not supported by raftkv"),
        (b"max-txn-ops: 7\nname: M\xfcller\n", "position 22: invalid start byte; save the file as UTF-8"),
        ("name: a\n".encode("utf-32"), "save the file as UTF-8"),
        ("name:\xa0a\nmax-txn-ops:\xa07\n", "replace the file's no-break spaces"),
        ("client-transport-security:\n\xa0\xa0cert-file: a\n", r"unknown setting '\xa0\xa0cert-file'"),
        ("name: a\xa0b\n", r"name is 'a\xa0b'; replace the file's no-break spaces"),
        ("data-dir: \xa0# default\n", r"data-dir is '\xa0# default'; replace the file's no-break spaces"),
        ("data-dir: \xa0~\n", "replace the file's no-break spaces"),
        ("data-dir: null\xa0\n", "replace the file's no-break spaces"),
        (" \n", "is empty"),
        ("\n".encode("utf-8-sig"), "is empty"),
        ("\n".encode("utf-16"), "is empty"),
        ("data-dir: a\ndata_dir: b\n", "node.yaml: data-dir is set twice"),
        ("max-learners: 2\nexperimental-max-learners: 3\n", "max-learners is set twice"),
        ("server:\n  name: a\n", "if it is a heading, remove it"),
        ("log-outputs:\n  - file: a\n", "log-outputs must be one value or a list of values"),
        ("corrupt-check-time: 3600\n", '3600 nanoseconds, as in etcd; write a unit, such as "3600s"'),
        ("quota-backend-bytes: 1,5G\n", "node.yaml: --quota-backend-bytes: '1,5G' is not a size"),
        ("election-timeout: 5\n", "for seconds write 5s"),
    ],
)
def test_errors_in_a_file_name_the_line(tmp_path: Path, text: str | bytes, error_text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        read(tmp_path / "node.yaml", text)
    assert error_text in str(caught.value)


def test_times_and_sizes_take_units(tmp_path):
    text = "election-timeout: 2.5s\nauth-token-ttl: 1h\nquota-backend-bytes: 8G\nmax-request-bytes: 10 MiB\n"
    expected = ServerConfig(election_timeout=2500, auth_token_ttl=3600, quota_backend_bytes=8 << 30, max_request_bytes=10 << 20)
    assert read(tmp_path / "node", text) == expected
    assert not list(expected.unlikely_values())
    assert "8 bytes; did you mean 8GiB?" in next(read(tmp_path / "node", "quota-backend-bytes = 8").unlikely_values())
    with pytest.raises(ConfigError, match='write quota-backend-bytes = "VALUE"'):
        read(tmp_path / "node", "name = 'a'\nquota-backend-bytes = 8G\n")


@pytest.mark.parametrize("form", ["- {}={}", "- {}: {}", "{}: {}"])
def test_members_may_be_a_list_or_a_mapping(tmp_path, form):
    text = "initial-cluster:\n" + "".join(f"  {form.format(name, f'http://{name}:1')}\n" for name in "ab")
    assert read(tmp_path / "node", text).initial_cluster == "a=http://a:1,b=http://b:1"


@pytest.mark.parametrize("home", ["~", "$HOME", "${HOME}"])
def test_the_home_directory_is_expanded_unless_data_lies_in_a_folder_of_that_name(tmp_path, monkeypatch, capsys, home):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/a")
    text = f"data-dir: {home}/data\nlog-outputs: stderr,{home}/log\n"
    assert read(tmp_path / "node", text) == ServerConfig(data_dir=Path("/home/a/data"), log_outputs="stderr,/home/a/log")
    Path(home, "data").mkdir(parents=True)
    assert read(tmp_path / "node", text).directory == Path(home, "data")
    assert "move it to use /home/a/data" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["name", "log-outputs"])
def test_a_name_that_the_locale_cannot_encode_is_explained(tmp_path, setting):
    (tmp_path / "node").write_bytes(f"{setting}: Zürich".encode())
    command = [sys.executable, "-m", "raftkv_cli", "serve", "--config-file", "node"]
    done = subprocess.run(
        command, cwd=tmp_path, env={"LC_ALL": "C", "PYTHONUTF8": "0"}, capture_output=True, check=False, timeout=50
    )
    assert done.stderr.startswith(f"Error: node: --{setting}: the locale of this process cannot encode".encode())
