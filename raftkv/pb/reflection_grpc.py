"""Stubs for grpcio. Generated from proto/grpc/reflection.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import reflection


class ServerReflectionStub:
    """The service grpc.reflection.v1.ServerReflection."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.ServerReflectionInfo: grpc.StreamStreamMultiCallable[reflection.ServerReflectionRequest, reflection.ServerReflectionResponse] = channel.stream_stream(
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", reflection.ServerReflectionRequest.SerializeToString, reflection.ServerReflectionResponse.FromString
        )


class ServerReflectionAsyncStub:
    """The service grpc.reflection.v1.ServerReflection."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.ServerReflectionInfo: grpc.aio.StreamStreamMultiCallable[reflection.ServerReflectionRequest, reflection.ServerReflectionResponse] = channel.stream_stream(
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", reflection.ServerReflectionRequest.SerializeToString, reflection.ServerReflectionResponse.FromString
        )
