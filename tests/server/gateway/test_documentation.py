"""The examples of docs/reference/gateway.md, from top to bottom."""

import re
import shlex
from pathlib import Path

from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.server.gateway.plain import Plain

GUIDE = Path(__file__).parents[3] / "docs" / "reference/gateway.md"
BLOCK = re.compile(r"^```console\n(.*?)^```", re.DOTALL | re.MULTILINE)
EXAMPLE = re.compile(r"^\$ curl -s (.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)


def test_examples_of_the_guide_have_the_printed_output(raftkv_node: ServerCluster) -> None:
    examples = [example for block in BLOCK.findall(GUIDE.read_text()) for example in EXAMPLE.findall(block)]
    assert len(examples) == 7
    with Plain(raftkv_node.endpoints[0]) as plain:
        for command, expected in examples:
            url, *rest = shlex.split(command)
            path = url.removeprefix("localhost:2379")
            response = plain.post(path, rest[1]) if rest else plain.ask("GET", path)
            pattern = ".*".join(re.escape(part) for part in expected.strip().split("..."))
            assert re.fullmatch(pattern, response.body.strip(), re.DOTALL), (command, response)
