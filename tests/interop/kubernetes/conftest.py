"""Kubernetes' own programs, with their data in raftkv: `make test-kubernetes`, which says where they are. Elsewhere these are no tests."""

from collections.abc import Iterator

import pytest

from tests.cluster.tls.secure import SecureCluster
from tests.harness.certificates import Authority
from tests.interop.kubernetes.control_plane import ControlPlane

ENCRYPTION = """
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers:
      - aescbc: {keys: [{name: first, secret: cmFmdGt2IGtlZXBzIHRoaXMgc2VjcmV0IGZvciBtZSE=}]}
      - identity: {}
"""


@pytest.fixture(scope="session")
def storage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    """Three nodes that accept clients with a certificate only, as those that kubeadm sets up."""
    directory = tmp_path_factory.mktemp("storage")
    options = {"watch-progress-notify-interval": "5s"}
    with SecureCluster(directory / "raftkv", Authority(directory / "pki"), size=3, options=options) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def plane(storage: SecureCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """A control plane for all tests: each has a namespace of its own."""
    directory = tmp_path_factory.mktemp("plane")
    encryption = directory / "encryption.yaml"
    encryption.write_text(ENCRYPTION)
    flags = [
        f"--encryption-provider-config={encryption}",
        "--etcd-compaction-interval=5s",
        "--event-ttl=10s",
        "--lease-reuse-duration-seconds=1",
        "--feature-gates=StorageVersionMigrator=true",
        "--runtime-config=storagemigration.k8s.io/v1alpha1=true",
    ]
    with ControlPlane(directory / "kubernetes", storage, flags=flags) as plane:
        yield plane


@pytest.fixture
def namespace(plane: ControlPlane, request: pytest.FixtureRequest) -> str:
    """A new namespace."""
    name = request.node.name.replace("_", "-")[:60].rstrip("-")
    plane.kubectl("create", "namespace", name)
    return name
