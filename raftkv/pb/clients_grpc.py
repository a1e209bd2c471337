"""Stubs for grpcio. Generated from proto/raftkv/clients.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import clients


class ClientsStub:
    """The service raftkv.v1.Clients."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.List: grpc.UnaryUnaryMultiCallable[clients.ListClientsRequest, clients.ListClientsResponse] = channel.unary_unary(
            "/raftkv.v1.Clients/List", clients.ListClientsRequest.SerializeToString, clients.ListClientsResponse.FromString
        )


class ClientsAsyncStub:
    """The service raftkv.v1.Clients."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.List: grpc.aio.UnaryUnaryMultiCallable[clients.ListClientsRequest, clients.ListClientsResponse] = channel.unary_unary(
            "/raftkv.v1.Clients/List", clients.ListClientsRequest.SerializeToString, clients.ListClientsResponse.FromString
        )
