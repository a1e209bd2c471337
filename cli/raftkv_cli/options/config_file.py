"""Reads the file of `--config-file`: TOML, or YAML in etcd's form.

Keys are flags. etcd groups some of them: `client-transport-security: {cert-file: F}` means `--cert-file F`.
"""

import re
import tomllib
from collections.abc import Iterator, Mapping
from itertools import chain
from pathlib import Path
from typing import Any

import yaml

from raftkv.errors import ConfigError
from raftkv_cli.files import decode_text, read_bytes, too_long

MAX_BYTES = 256 * 1024
"""Of a file, also after its aliases are expanded. A file with all flags and their descriptions has a tenth of that."""
MAX_DEPTH = 32
SECTIONS = {
    "client-transport-security": "",
    "peer-transport-security": "peer-",
    "socket-options": "socket-",
    "discovery-config": "discovery-",
}
"""Prefixes of the flags in each section."""
RENAMED = {
    "allowed-hostname": "client-cert-allowed-hostname",
    "peer-allowed-hostname": "peer-cert-allowed-hostname",
    "peer-allowed-cn": "peer-cert-allowed-cn",
}
"""Keys of sections whose flags have other names."""


def read_config_file(path: Path) -> list[tuple[str, str]]:
    """Returns the flags in a file with their values, without empty ones. Lists become comma-separated strings.

    Raises:
        ConfigError: the file cannot be read, is empty, exceeds MAX_BYTES or MAX_DEPTH, or is neither TOML nor YAML.
    """
    data, suffix = read_bytes(path, MAX_BYTES), path.suffix.lower()
    if not data.strip(_BLANK):
        raise ConfigError(f"{path} is empty")
    is_toml = suffix == ".toml" or (suffix not in {".yaml", ".yml", ".json"} and not _YAML_KEY.search(data))
    try:
        document = _toml(path, decode_text(path, data)) if is_toml else _yaml(path, data)
        _check_depth(path, document)
        return list(_settings(document, path))
    except ConfigError as error:
        if "\N{NO-BREAK SPACE}".encode() in data:  # the parsers' errors do not show them
            raise ConfigError(f"{error}; replace the file's no-break spaces with spaces") from error
        raise


_BLANK = b" \t\r\n\0\xef\xbb\xbf\xfe\xff"
"""The bytes of white space and of byte order marks."""
_YAML_KEY = re.compile(rb"(^|[\r\n])(\xef\xbb\xbf)?[\w-]+[ \t]*:(\s|$)")
"""Matches keys of YAML, with which no line of TOML starts."""
_LONG_TOML_KEY = re.compile(
    rf"""(?m)(?:^|[\[{{,])(?:[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+\.){{{MAX_DEPTH}}}"""
)
"""Matches `a.b.c...` beyond the limit, for which tomllib needs time and memory in the square of its length."""


def _too_deep(path: Path) -> ConfigError:
    return ConfigError(f"{path} is nested deeper than the limit of {MAX_DEPTH} levels")


def _check_depth(path: Path, document: Any) -> None:
    level = [document]
    for _ in range(MAX_DEPTH + 1):
        collections = [each.values() if isinstance(each, dict) else each for each in level if isinstance(each, dict | list)]
        level = [value for collection in collections for value in collection]
    if level:
        raise _too_deep(path)


def _toml(path: Path, text: str) -> Any:
    if _LONG_TOML_KEY.search(text):
        raise _too_deep(path)
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise _too_deep(path) from None
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"cannot read {path} as TOML: {error}{_toml_advice(text, str(error))}") from error
    except ValueError as error:
        raise ConfigError(f"cannot read {path} as TOML: a number has too many digits") from error


def _toml_advice(text: str, error: str) -> str:
    """Names the setting in the line of an error, and the likely cause."""
    number = re.search(r"at line (\d+)", error)
    line = text.split("\n")[int(number[1]) - 1 if number else -1]
    setting = re.match(r"\s*([\w-]+)\s*[=:]", line)
    if setting is None:
        return ""
    if "overwrite" in error:
        return f": {setting[1]} is set twice"
    return f': write {setting[1]} = "VALUE", with straight quotes'


def _yaml(path: Path, data: bytes) -> Any:
    try:
        return _TextLoader(path, data).get_single_data()
    except yaml.MarkedYAMLError as error:
        line = f"line {error.problem_mark.line + 1}: " if error.problem_mark else ""
        raise ConfigError(f"cannot read {path} as YAML: {line}{error.problem}") from error
    except yaml.reader.ReaderError as error:
        raise ConfigError(
            f"cannot read {path} as YAML: position {error.position}: {error.reason}; save the file as UTF-8"
        ) from error


class _TextLoader(yaml.BaseLoader):
    """Returns scalars as strings, because `no` can be a name, and `010` is not 8."""

    def __init__(self, path: Path, data: bytes) -> None:
        super().__init__(data)
        self._path = path
        self._depth = 0
        self._sizes: dict[yaml.Node, int] = {}
        """The characters of each node with its aliases expanded. Nine lines of aliases can stand for a billion values."""

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
        """Enforces the limits while the text is read."""
        self._depth += 1
        if self._depth > MAX_DEPTH + 1:
            raise _too_deep(self._path)
        node = super().compose_node(parent, index)
        self._depth -= 1
        if node is not None and node not in self._sizes:
            self._sizes[node] = self._size(node)
            if self._sizes[node] > MAX_BYTES:
                raise too_long(f"{self._path}, with its aliases expanded,", MAX_BYTES)
        return node

    def _size(self, node: yaml.Node) -> int:
        if isinstance(node, yaml.ScalarNode):
            return len(node.value) or 1
        children = chain.from_iterable(node.value) if isinstance(node, yaml.MappingNode) else node.value
        return 1 + sum(self._sizes.get(child, 0) for child in children)

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:  # noqa: FBT001, FBT002 (yaml's signature)
        """Rejects duplicate keys, as etcd does."""
        seen: set[str] = set()
        for key in (key for key, _ in node.value if isinstance(key, yaml.ScalarNode)):
            if key.value in seen:
                raise yaml.constructor.ConstructorError(None, None, f"{key.value} is set twice", key.start_mark)
            seen.add(key.value)
        return super().construct_mapping(node, deep=deep)


def _settings(document: Any, path: Path) -> Iterator[tuple[str, str]]:
    if document is None or document == "":
        return
    if not isinstance(document, Mapping):
        raise ConfigError(f"{path}: it must have lines such as `name: a`")
    for key, value in document.items():
        name = str(key).replace("_", "-")
        if name in SECTIONS and isinstance(value, Mapping):
            for inner, text in _settings(value, path):
                flag = SECTIONS[name] + inner
                yield RENAMED.get(flag, flag), text
        elif isinstance(value, Mapping) and name != "initial-cluster":
            raise ConfigError(f"{path}: {key} must be one value or a list; if it is a heading, remove it and keep its settings")
        elif text := ",".join(_items(value, name, path)):
            if "\N{NO-BREAK SPACE}" in text:  # YAML takes it for text, so a comment or a null after it would be the value
                raise ConfigError(f"{path}: {key} is {text!r}")
            yield name, text


def _items(value: Any, name: str, path: Path) -> Iterator[str]:
    """Yields a value, or the items of a list. The members of initial-cluster may also be written as `name: URL`."""
    if isinstance(value, list):
        for item in value:
            yield from _items(item, name, path)
    elif not isinstance(value, Mapping):
        yield _text(value)
    elif name == "initial-cluster":
        yield from (f"{member}={url}" for member, urls in value.items() for url in _items(urls, f"{name}: {member}", path))
    else:
        raise ConfigError(f"{path}: {name} must be one value or a list of values")


def _text(value: Any) -> str:
    """Returns a scalar as the value of a flag; empty for YAML's null."""
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None or value in {"~", "null"} else str(value)
