"""Stubs for grpcio. Generated from proto/raftkv/update.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import update


class UpdatesStub:
    """The service raftkv.v1.Updates."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Update: grpc.UnaryUnaryMultiCallable[update.UpdateRequest, update.UpdateResponse] = channel.unary_unary(
            "/raftkv.v1.Updates/Update", update.UpdateRequest.SerializeToString, update.UpdateResponse.FromString
        )


class UpdatesAsyncStub:
    """The service raftkv.v1.Updates."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Update: grpc.aio.UnaryUnaryMultiCallable[update.UpdateRequest, update.UpdateResponse] = channel.unary_unary(
            "/raftkv.v1.Updates/Update", update.UpdateRequest.SerializeToString, update.UpdateResponse.FromString
        )
