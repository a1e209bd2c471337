"""Stubs for grpcio. Generated from proto/etcd/election.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import election


class ElectionStub:
    """The service v3electionpb.Election."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Campaign: grpc.UnaryUnaryMultiCallable[election.CampaignRequest, election.CampaignResponse] = channel.unary_unary(
            "/v3electionpb.Election/Campaign", election.CampaignRequest.SerializeToString, election.CampaignResponse.FromString
        )
        self.Proclaim: grpc.UnaryUnaryMultiCallable[election.ProclaimRequest, election.ProclaimResponse] = channel.unary_unary(
            "/v3electionpb.Election/Proclaim", election.ProclaimRequest.SerializeToString, election.ProclaimResponse.FromString
        )
        self.Leader: grpc.UnaryUnaryMultiCallable[election.LeaderRequest, election.LeaderResponse] = channel.unary_unary(
            "/v3electionpb.Election/Leader", election.LeaderRequest.SerializeToString, election.LeaderResponse.FromString
        )
        self.Observe: grpc.UnaryStreamMultiCallable[election.LeaderRequest, election.LeaderResponse] = channel.unary_stream(
            "/v3electionpb.Election/Observe", election.LeaderRequest.SerializeToString, election.LeaderResponse.FromString
        )
        self.Resign: grpc.UnaryUnaryMultiCallable[election.ResignRequest, election.ResignResponse] = channel.unary_unary(
            "/v3electionpb.Election/Resign", election.ResignRequest.SerializeToString, election.ResignResponse.FromString
        )


class ElectionAsyncStub:
    """The service v3electionpb.Election."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Campaign: grpc.aio.UnaryUnaryMultiCallable[election.CampaignRequest, election.CampaignResponse] = channel.unary_unary(
            "/v3electionpb.Election/Campaign", election.CampaignRequest.SerializeToString, election.CampaignResponse.FromString
        )
        self.Proclaim: grpc.aio.UnaryUnaryMultiCallable[election.ProclaimRequest, election.ProclaimResponse] = channel.unary_unary(
            "/v3electionpb.Election/Proclaim", election.ProclaimRequest.SerializeToString, election.ProclaimResponse.FromString
        )
        self.Leader: grpc.aio.UnaryUnaryMultiCallable[election.LeaderRequest, election.LeaderResponse] = channel.unary_unary(
            "/v3electionpb.Election/Leader", election.LeaderRequest.SerializeToString, election.LeaderResponse.FromString
        )
        self.Observe: grpc.aio.UnaryStreamMultiCallable[election.LeaderRequest, election.LeaderResponse] = channel.unary_stream(
            "/v3electionpb.Election/Observe", election.LeaderRequest.SerializeToString, election.LeaderResponse.FromString
        )
        self.Resign: grpc.aio.UnaryUnaryMultiCallable[election.ResignRequest, election.ResignResponse] = channel.unary_unary(
            "/v3electionpb.Election/Resign", election.ResignRequest.SerializeToString, election.ResignResponse.FromString
        )
