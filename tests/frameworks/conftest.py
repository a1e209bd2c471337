"""Real frameworks and a real Slurm: `make test-frameworks`."""

from tests.torch.conftest import cluster, endpoints  # noqa: F401  # fixtures
