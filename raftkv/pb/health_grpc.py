"""Stubs for grpcio. Generated from proto/grpc/health.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import health


class HealthStub:
    """The service grpc.health.v1.Health."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Check: grpc.UnaryUnaryMultiCallable[health.HealthCheckRequest, health.HealthCheckResponse] = channel.unary_unary(
            "/grpc.health.v1.Health/Check", health.HealthCheckRequest.SerializeToString, health.HealthCheckResponse.FromString
        )
        self.Watch: grpc.UnaryStreamMultiCallable[health.HealthCheckRequest, health.HealthCheckResponse] = channel.unary_stream(
            "/grpc.health.v1.Health/Watch", health.HealthCheckRequest.SerializeToString, health.HealthCheckResponse.FromString
        )


class HealthAsyncStub:
    """The service grpc.health.v1.Health."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Check: grpc.aio.UnaryUnaryMultiCallable[health.HealthCheckRequest, health.HealthCheckResponse] = channel.unary_unary(
            "/grpc.health.v1.Health/Check", health.HealthCheckRequest.SerializeToString, health.HealthCheckResponse.FromString
        )
        self.Watch: grpc.aio.UnaryStreamMultiCallable[health.HealthCheckRequest, health.HealthCheckResponse] = channel.unary_stream(
            "/grpc.health.v1.Health/Watch", health.HealthCheckRequest.SerializeToString, health.HealthCheckResponse.FromString
        )
