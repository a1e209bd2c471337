import pytest

from raftkv.client.transport.endpoint import ServerAddress, parse_endpoint, parse_endpoints, split_endpoints
from raftkv.errors import ConfigError


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("node1", ServerAddress("node1", 2379)),
        ("node1:1234", ServerAddress("node1", 1234)),
        ("http://node1:1234", ServerAddress("node1", 1234)),
        ("https://node1", ServerAddress("node1", 2379, tls=True)),
        ("http://10.0.0.1:80/", ServerAddress("10.0.0.1", 80)),
        ("[::1]:2379", ServerAddress("::1", 2379)),
        ("http://[127.0.0.1]:2379", ServerAddress("127.0.0.1", 2379)),
        ("[node1]:2379", ServerAddress("node1", 2379)),
    ],
)
def test_endpoint_is_read_as_users_write_it(text: str, expected: ServerAddress) -> None:
    assert parse_endpoint(text, tls=False) == expected


def test_tls_options_encrypt_endpoints_without_a_scheme() -> None:
    assert parse_endpoint("node1", tls=True).tls


def test_http_endpoints_are_rejected_with_tls_options() -> None:
    with pytest.raises(ConfigError, match="http contradicts"):
        parse_endpoint("http://node1", tls=True)


@pytest.mark.parametrize(
    "text",
    [
        "a:1,b:2",
        " a:1 ,\tb:2,\r\n",
        '"http://A:1","HTTP://b:2/"',
        ["a:1", "b:2"],
        ("a:1", "b:2\r"),
        ["a:1,b:2"],
        iter(["a:1", "b:2", "a:1"]),
    ],
)
def test_lists_have_commas_or_are_iterables(text: object) -> None:
    assert parse_endpoints(text) == (ServerAddress("a", 1), ServerAddress("b", 2))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("text", "endpoint"),
    [
        ("[::1]", ServerAddress("::1", 2379)),
        ("[fe80::1%eth0]:5", ServerAddress("fe80::1%eth0", 5)),
        (":2379", ServerAddress("localhost", 2379)),
    ],
)
def test_unambiguous_text_is_accepted(text: str, endpoint: ServerAddress) -> None:
    assert parse_endpoints(text) == (endpoint,)


@pytest.mark.parametrize(
    ("text", "write"),
    [
        ("a;b", "HOST:PORT, several with commas"),
        ("a b", "HOST:PORT, several with commas"),
        ("a\nb", "HOST:PORT, several with commas"),
        ("['a:1']", "HOST:PORT, several with commas"),
        ("[127.0.0.1:2379]", "HOST:PORT"),
        ("a\u200cb:1", "HOST:PORT"),
        ("::1", "HOST:PORT, or [IPV6]:PORT"),
        ("2001:db8::1:2379", "HOST:PORT, or [IPV6]:PORT"),
        ("dns:///node1:5", "HOST:PORT, or [IPV6]:PORT"),
        ("unix:///run/kv", "HOST:PORT, or [IPV6]:PORT"),
        ("node1:port", "node1:2379"),
        ("node1:70000", "node1:2379"),
        ("node1:0", "node1:2379"),
        ("node1:1/v3/kv", "HOST:PORT, or [IPV6]:PORT"),
        ("node1:1?x=1", "node1:2379"),
        ("user:secret@node1:1", "node1:1"),
        ("n1=http://10.0.0.1:2380", "HOST:2379, with the port for clients"),
        ("2379", "HOST:2379"),
        ("http://", "HOST:PORT"),
        ("$HOST:2379", "HOST:PORT"),
        ("127.0.0:2379", "HOST:PORT"),
        ("node1..example:2379", "HOST:PORT"),
    ],
)
def test_invalid_endpoints_are_rejected_in_one_line_with_the_correct_form(text: str, write: str) -> None:
    with pytest.raises(ConfigError, match="endpoint") as caught:
        parse_endpoint(text, tls=False)
    message = str(caught.value)
    assert message.endswith(f": write {write}")
    assert "\n" not in message
    assert "secret" not in message


@pytest.mark.parametrize("wrong", [5, b"a:1", [None], ("a", 1)])
def test_value_of_another_type_is_a_config_error(wrong: object) -> None:
    with pytest.raises(ConfigError, match="write a string"):
        parse_endpoints(wrong)  # type: ignore[arg-type]


@pytest.mark.parametrize("nothing", ["", " , ", [], '""'])
def test_empty_list_of_endpoints_is_rejected(nothing: object) -> None:
    with pytest.raises(ConfigError, match="no endpoint given: write HOST:PORT"):
        parse_endpoints(nothing)  # type: ignore[arg-type]


def test_single_endpoints_keep_the_spelling_of_the_user() -> None:
    assert split_endpoints(' "http://Node1:1/" , [::1]') == ["http://Node1:1/", "[::1]"]


@pytest.mark.parametrize("text", ["node1:2379", "[::1]:2379"])
def test_endpoint_reads_as_it_was_written(text: str) -> None:
    assert str(parse_endpoint(text, tls=False)) == text
