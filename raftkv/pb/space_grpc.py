"""Stubs for grpcio. Generated from proto/raftkv/space.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import space


class SpaceStub:
    """The service raftkv.v1.Space."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Measure: grpc.UnaryUnaryMultiCallable[space.MeasureSpaceRequest, space.MeasureSpaceResponse] = channel.unary_unary(
            "/raftkv.v1.Space/Measure", space.MeasureSpaceRequest.SerializeToString, space.MeasureSpaceResponse.FromString
        )


class SpaceAsyncStub:
    """The service raftkv.v1.Space."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Measure: grpc.aio.UnaryUnaryMultiCallable[space.MeasureSpaceRequest, space.MeasureSpaceResponse] = channel.unary_unary(
            "/raftkv.v1.Space/Measure", space.MeasureSpaceRequest.SerializeToString, space.MeasureSpaceResponse.FromString
        )
