"""Stubs for grpcio. Generated from proto/grpc/reflection_v1alpha.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import reflection_v1alpha


class ServerReflectionStub:
    """The service grpc.reflection.v1alpha.ServerReflection."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.ServerReflectionInfo: grpc.StreamStreamMultiCallable[reflection_v1alpha.ServerReflectionRequest, reflection_v1alpha.ServerReflectionResponse] = channel.stream_stream(
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", reflection_v1alpha.ServerReflectionRequest.SerializeToString, reflection_v1alpha.ServerReflectionResponse.FromString
        )


class ServerReflectionAsyncStub:
    """The service grpc.reflection.v1alpha.ServerReflection."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.ServerReflectionInfo: grpc.aio.StreamStreamMultiCallable[reflection_v1alpha.ServerReflectionRequest, reflection_v1alpha.ServerReflectionResponse] = channel.stream_stream(
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", reflection_v1alpha.ServerReflectionRequest.SerializeToString, reflection_v1alpha.ServerReflectionResponse.FromString
        )
