"""Spans and log lines for the stages of a request, in a cluster of three."""

import asyncio
from collections.abc import Callable
from itertools import pairwise
from random import Random
from typing import Any

import pytest
from structlog.testing import capture_logs

from raftkv._net.tracing import Sampling, TraceContext, current, traceparent
from raftkv.errors import RequestError
from raftkv.pb import rpc
from raftkv.server.raft.messages import NO_NODE
from raftkv.server.replica.timeline import Stage, Timeline
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.rpc.tracing_interceptor import traced
from raftkv.server.state.command import PUT, body
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, simulate, until
from tests.net.tracing.spans import Spans

PARENT = TraceContext(0xABC, 0xDEF)


def put_method(node: ReplicaNode, spans: Spans, ratio: float = 0.0) -> Callable[[Any, Call], Any]:
    def put(_request: rpc.PutRequest, call: Call) -> Any:
        return node.replica.propose(body(PUT, call.body))

    method = RpcMethod("/etcdserverpb.KV/Put", Kind.UNARY, rpc.PutRequest, rpc.PutResponse, put)
    recorder = node.replica.request_tracer.recorder
    assert recorder is not None
    handler: Callable[[Any, Call], Any] = traced(method, recorder, Sampling(ratio, Random(1))).handler
    return handler


def call_of(context: TraceContext | None = PARENT) -> Call:
    request = rpc.PutRequest(key=b"k", value=b"secret")
    metadata = {} if context is None else {"traceparent": traceparent(context)}
    return Call("/etcdserverpb.KV/Put", metadata, body=request.SerializeToString())


def record(cluster: ReplicaCluster) -> Spans:
    spans = Spans()
    for node in cluster.nodes.values():
        node.replica.request_tracer.recorder = spans.recorder(node.node_id)
    return spans


def test_a_forwarded_write_has_a_span_for_each_stage_on_each_node() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, asked = await cluster.leader(), await cluster.follower()
        other = next(node for node in cluster.nodes.values() if node not in {leader, asked})
        spans = record(cluster)
        await put_method(asked, spans)(rpc.PutRequest(), call_of())
        await cluster.agree()
        await until(lambda: f"apply@{other.node_id}" in spans.tree())
        call = "etcdserverpb.KV/Put"
        here = {f"{stage}@{asked.node_id}": call for stage in ("queue", "propose", "sync", "quorum", "apply", "answer")}
        there = {f"{stage}@{node.node_id}": call for node in (leader, other) for stage in ("sync", "quorum", "apply")}
        assert spans.tree() == {call: "def", **here, **there}
        assert {span.context.trace_id for span in spans.finished() if span.context is not None} == {0xABC}
        check_order({span.name: span for span in spans.finished() if f"@{asked.node_id}" in _named(span)})

    simulate(scenario)


def _named(span: Any) -> str:
    return f"@{(span.attributes or {}).get('raftkv.member')}"


def check_order(stages: dict[str, Any]) -> None:
    """On the node that received the request, each stage starts when the one before it has ended, or later."""
    way = [stages[name] for name in ("queue", "propose", "quorum", "apply", "answer")]
    for before, after in pairwise(way):
        assert before.start_time <= before.end_time <= after.start_time <= after.end_time


def test_requests_that_are_not_sampled_have_no_spans() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        asked = await cluster.follower()
        spans = record(cluster)
        put = put_method(asked, spans)
        await put(rpc.PutRequest(), call_of(None))
        await put(rpc.PutRequest(), call_of(PARENT._replace(sampled=False)))
        await cluster.agree()
        assert not spans.finished()

    simulate(scenario)


def test_a_read_has_spans_for_the_read_index_and_the_lookup() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        asked = await cluster.follower()
        spans = record(cluster)
        token = current.set(PARENT)
        reply = asked.replica.read(lambda: asked.look("k"))
        current.reset(token)
        await reply
        member = f"@{asked.node_id}"
        assert spans.tree() == {"read index" + member: "def", "look" + member: "def"}

    simulate(scenario)


def test_a_failed_call_ends_its_span_with_its_code_and_not_its_text() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        asked = await cluster.follower()
        spans = record(cluster)
        recorder = asked.replica.request_tracer.recorder
        assert recorder is not None

        async def fail(_request: Any, _call: Call) -> Any:
            raise RequestError("the password is secret")

        method = RpcMethod("/a.B/C", Kind.UNARY, rpc.PutRequest, rpc.PutResponse, fail)
        handler: Any = traced(method, recorder, Sampling(1.0, Random(1))).handler
        with pytest.raises(RequestError):
            await handler(rpc.PutRequest(), call_of(None))
        (span,) = spans.finished()
        assert span.attributes is not None
        assert span.attributes["rpc.grpc.status_code"] == 2
        assert (span.attributes["rpc.system.name"], span.attributes["rpc.response.status_code"]) == ("grpc", "UNKNOWN")
        assert "secret" not in span.to_json()

    simulate(scenario)


def test_a_slow_write_is_logged_with_its_stages() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, asked = await cluster.leader(), await cluster.follower()
        record(cluster)
        for node in cluster.nodes.values():
            node.replica.request_tracer.slow_s = 0.05
        await asked.put("k", "quick")
        with capture_logs() as logs:
            cluster.network.cut(leader.node_id, asked.node_id)
            reply = put_method(asked, Spans())(rpc.PutRequest(), call_of())
            await asyncio.sleep(0.2)
            cluster.network.heal()
            await reply
        (line,) = [line for line in logs if line["event"] == "slow request"]
        assert line["request"] == "put"
        assert line["took_ms"] > 50
        assert line["trace_id"] == f"{0xABC:032x}"
        assert {"queue_ms", "propose_ms", "quorum_ms", "apply_ms", "answer_ms"} <= line.keys()
        assert "secret" not in str(line)

    simulate(scenario)


def test_requests_that_wait_for_the_first_leader_are_not_logged_as_slow() -> None:
    with capture_logs() as logs:

        async def scenario(cluster: ReplicaCluster) -> None:
            first = next(iter(cluster.nodes.values()))
            reply = first.put("k", "v")
            assert first.replica.leader == NO_NODE
            await reply
            assert first.replica.request_tracer.slow == 0

        simulate(scenario)
    assert [line for line in logs if line["event"] == "slow request"] == []


def test_if_all_requests_are_slow_some_are_logged_and_the_others_counted() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader = await cluster.leader()
        times = leader.replica.request_tracer
        with capture_logs() as logs:
            times.slow_s = -1.0
            replies = [leader.put(f"k{number}", "v") for number in range(50)]
            for reply in replies:
                await reply
        logged = [line for line in logs if line["event"] == "slow request"]
        assert 1 <= len(logged) <= 20
        assert times.slow >= 50

    simulate(scenario)


def test_a_replaced_entry_is_timed_from_its_last_append() -> None:
    timeline = Timeline()
    timeline.appended(5, 9, 1.0)
    timeline.appended(7, 7, 2.0)
    timeline.synced(7, 7, 3.0)
    timeline.committed(5, 7, 4.0)
    assert timeline.stages(7, 5.0) == [Stage("sync", 2.0, 3.0), Stage("quorum", 2.0, 4.0), Stage("apply", 4.0, 5.0)]
    assert timeline.stages(6, 5.0) == [Stage("quorum", 1.0, 4.0), Stage("apply", 4.0, 5.0)]
    assert timeline.stages(99, 5.0) == []
