"""A watch beside calls of grpcio that end before they have left. Up to 1.71, it resets their streams without opening them."""

import os
import sys
import threading
from contextlib import suppress

import grpc

KEY = b"\x0a\x01k"
"""Field 1 of a PutRequest, a RangeRequest and a WatchCreateRequest. The generated code would not run on every protobuf."""


def watch_requests(ended):
    yield b"\x0a\x03" + KEY
    ended.wait()


with grpc.insecure_channel(sys.argv[1]) as channel:
    ended = threading.Event()
    responses = channel.stream_stream("/etcdserverpb.Watch/Watch")(watch_requests(ended))
    next(responses)
    read = channel.unary_unary("/etcdserverpb.KV/Range")
    for number in range(60):
        for call in [read.future(KEY, timeout=0.001 + number % 3 / 1000) for _ in range(20)]:
            if number % 2:
                call.cancel()
            with suppress(grpc.RpcError, grpc.FutureCancelledError):
                call.result()
    channel.unary_unary("/etcdserverpb.KV/Put")(KEY, timeout=30)
    assert KEY in next(responses)
    ended.set()

# Python's exit may stop a daemon thread of grpcio that holds the stream's lock. The stream's __del__ would wait for it for ever.
os._exit(0)
