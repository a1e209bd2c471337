"""Stubs for grpcio. Generated from proto/raftkv/owners.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import owners


class OwnersStub:
    """The service raftkv.v1.Owners."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Report: grpc.UnaryUnaryMultiCallable[owners.KeyOwners, owners.ReportOwnersResponse] = channel.unary_unary(
            "/raftkv.v1.Owners/Report", owners.KeyOwners.SerializeToString, owners.ReportOwnersResponse.FromString
        )
        self.Find: grpc.UnaryUnaryMultiCallable[owners.FindOwnersRequest, owners.KeyOwners] = channel.unary_unary(
            "/raftkv.v1.Owners/Find", owners.FindOwnersRequest.SerializeToString, owners.KeyOwners.FromString
        )


class OwnersAsyncStub:
    """The service raftkv.v1.Owners."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Report: grpc.aio.UnaryUnaryMultiCallable[owners.KeyOwners, owners.ReportOwnersResponse] = channel.unary_unary(
            "/raftkv.v1.Owners/Report", owners.KeyOwners.SerializeToString, owners.ReportOwnersResponse.FromString
        )
        self.Find: grpc.aio.UnaryUnaryMultiCallable[owners.FindOwnersRequest, owners.KeyOwners] = channel.unary_unary(
            "/raftkv.v1.Owners/Find", owners.FindOwnersRequest.SerializeToString, owners.KeyOwners.FromString
        )
