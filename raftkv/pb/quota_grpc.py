"""Stubs for grpcio. Generated from proto/raftkv/quota.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import quota


class QuotasStub:
    """The service raftkv.v1.Quotas."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Set: grpc.UnaryUnaryMultiCallable[quota.SetQuotaRequest, quota.SetQuotaResponse] = channel.unary_unary(
            "/raftkv.v1.Quotas/Set", quota.SetQuotaRequest.SerializeToString, quota.SetQuotaResponse.FromString
        )
        self.Get: grpc.UnaryUnaryMultiCallable[quota.GetQuotaRequest, quota.GetQuotaResponse] = channel.unary_unary(
            "/raftkv.v1.Quotas/Get", quota.GetQuotaRequest.SerializeToString, quota.GetQuotaResponse.FromString
        )
        self.List: grpc.UnaryUnaryMultiCallable[quota.ListQuotasRequest, quota.ListQuotasResponse] = channel.unary_unary(
            "/raftkv.v1.Quotas/List", quota.ListQuotasRequest.SerializeToString, quota.ListQuotasResponse.FromString
        )
        self.Remove: grpc.UnaryUnaryMultiCallable[quota.RemoveQuotaRequest, quota.RemoveQuotaResponse] = channel.unary_unary(
            "/raftkv.v1.Quotas/Remove", quota.RemoveQuotaRequest.SerializeToString, quota.RemoveQuotaResponse.FromString
        )


class QuotasAsyncStub:
    """The service raftkv.v1.Quotas."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Set: grpc.aio.UnaryUnaryMultiCallable[quota.SetQuotaRequest, quota.SetQuotaResponse] = channel.unary_unary(
            "/raftkv.v1.Quotas/Set", quota.SetQuotaRequest.SerializeToString, quota.SetQuotaResponse.FromString
        )
        self.Get: grpc.aio.UnaryUnaryMultiCallable[quota.GetQuotaRequest, quota.GetQuotaResponse] = channel.unary_unary(
            "/raftkv.v1.Quotas/Get", quota.GetQuotaRequest.SerializeToString, quota.GetQuotaResponse.FromString
        )
        self.List: grpc.aio.UnaryUnaryMultiCallable[quota.ListQuotasRequest, quota.ListQuotasResponse] = channel.unary_unary(
            "/raftkv.v1.Quotas/List", quota.ListQuotasRequest.SerializeToString, quota.ListQuotasResponse.FromString
        )
        self.Remove: grpc.aio.UnaryUnaryMultiCallable[quota.RemoveQuotaRequest, quota.RemoveQuotaResponse] = channel.unary_unary(
            "/raftkv.v1.Quotas/Remove", quota.RemoveQuotaRequest.SerializeToString, quota.RemoveQuotaResponse.FromString
        )
