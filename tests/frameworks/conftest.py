"""Real frameworks and a real Slurm: `make test-frameworks`."""

from tests.torch.conftest import _own_environment, cluster, endpoints  # noqa: F401  # fixtures
