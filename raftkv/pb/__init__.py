"""The generated protobuf messages: one vocabulary from the wire to the log to the store.

A module for each .proto file under proto/: `kv` and `auth` and `rpc` (etcd's API), `lock`, `election`, `health`,
`reflection`, `raft` (between nodes) and `command` (in the log). They live in a descriptor pool of their own.
A file with services also has a module with stubs for grpcio, such as `rpc_grpc`.
"""


def get_include() -> str:
    """Returns the folder of the .proto files, for protoc's `-I`."""
    from pathlib import Path  # noqa: PLC0415   # loads slowly, and every client imports this package

    package = Path(__file__).parent
    return str(package / "proto" if (package / "proto").is_dir() else package.parents[1] / "proto")  # a wheel, or a checkout
