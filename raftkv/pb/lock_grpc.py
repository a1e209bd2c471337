"""Stubs for grpcio. Generated from proto/etcd/lock.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import lock


class LockStub:
    """The service v3lockpb.Lock."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Lock: grpc.UnaryUnaryMultiCallable[lock.LockRequest, lock.LockResponse] = channel.unary_unary(
            "/v3lockpb.Lock/Lock", lock.LockRequest.SerializeToString, lock.LockResponse.FromString
        )
        self.Unlock: grpc.UnaryUnaryMultiCallable[lock.UnlockRequest, lock.UnlockResponse] = channel.unary_unary(
            "/v3lockpb.Lock/Unlock", lock.UnlockRequest.SerializeToString, lock.UnlockResponse.FromString
        )


class LockAsyncStub:
    """The service v3lockpb.Lock."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Lock: grpc.aio.UnaryUnaryMultiCallable[lock.LockRequest, lock.LockResponse] = channel.unary_unary(
            "/v3lockpb.Lock/Lock", lock.LockRequest.SerializeToString, lock.LockResponse.FromString
        )
        self.Unlock: grpc.aio.UnaryUnaryMultiCallable[lock.UnlockRequest, lock.UnlockResponse] = channel.unary_unary(
            "/v3lockpb.Lock/Unlock", lock.UnlockRequest.SerializeToString, lock.UnlockResponse.FromString
        )
