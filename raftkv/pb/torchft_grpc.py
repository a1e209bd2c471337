"""Stubs for grpcio. Generated from proto/torchft/torchft.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import torchft


class LighthouseServiceStub:
    """The service torchft.LighthouseService."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Quorum: grpc.UnaryUnaryMultiCallable[torchft.LighthouseQuorumRequest, torchft.LighthouseQuorumResponse] = channel.unary_unary(
            "/torchft.LighthouseService/Quorum", torchft.LighthouseQuorumRequest.SerializeToString, torchft.LighthouseQuorumResponse.FromString
        )
        self.Heartbeat: grpc.UnaryUnaryMultiCallable[torchft.LighthouseHeartbeatRequest, torchft.LighthouseHeartbeatResponse] = channel.unary_unary(
            "/torchft.LighthouseService/Heartbeat", torchft.LighthouseHeartbeatRequest.SerializeToString, torchft.LighthouseHeartbeatResponse.FromString
        )


class LighthouseServiceAsyncStub:
    """The service torchft.LighthouseService."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Quorum: grpc.aio.UnaryUnaryMultiCallable[torchft.LighthouseQuorumRequest, torchft.LighthouseQuorumResponse] = channel.unary_unary(
            "/torchft.LighthouseService/Quorum", torchft.LighthouseQuorumRequest.SerializeToString, torchft.LighthouseQuorumResponse.FromString
        )
        self.Heartbeat: grpc.aio.UnaryUnaryMultiCallable[torchft.LighthouseHeartbeatRequest, torchft.LighthouseHeartbeatResponse] = channel.unary_unary(
            "/torchft.LighthouseService/Heartbeat", torchft.LighthouseHeartbeatRequest.SerializeToString, torchft.LighthouseHeartbeatResponse.FromString
        )
