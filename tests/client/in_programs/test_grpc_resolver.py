"""A Go program with etcd's gRPC resolver calls the servers that are registered in a party."""

import json
import os
import subprocess
from pathlib import Path

import pytest

pytestmark = [pytest.mark.exhaustive]


GOPATH = "/usr/share/gocode"


def test_the_resolver_of_etcd_follows_the_members_of_a_party(cluster, client, name, tmp_path):
    program, party = tmp_path / "resolver", client.party(name)
    environment = {**os.environ, "GO111MODULE": "off", "GOPATH": str(GOPATH), "CGO_ENABLED": "0"}
    subprocess.run(["go", "build", "-o", program, Path(__file__).with_name("resolver.go")], env=environment, check=True)
    with subprocess.Popen([program, cluster.endpoints[0], f"etcd:///{name}"], stdout=subprocess.PIPE, text=True) as router:
        try:
            first, second = router.stdout.readline().split()
            for address in (first, second):
                with party.register(json.dumps({"Addr": address, "Metadata": "v1"})):
                    assert router.stdout.readline().strip() == address
        finally:
            router.kill()
