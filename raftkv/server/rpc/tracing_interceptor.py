"""Records unary calls as spans, if tracing is enabled. Streams are not recorded, because their duration depends on the client."""

import weakref
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import replace
from typing import Any

from raftkv._net.tracing import OpenSpan, Recorder, Sampling, current
from raftkv._net.tracing.context import call_attributes
from raftkv.server.reply import Reply
from raftkv.server.rpc.method import Call, Kind, RpcMethod, RpcResponse


def traced(method: RpcMethod, recorder: Recorder, sampling: Sampling) -> RpcMethod:
    """Wraps the handler of a method. `sampling` chooses the calls that are recorded."""
    if method.kind is not Kind.UNARY:
        return method
    handler: Callable[[Any, Call], Any] = method.handler
    name = method.path[1:]
    attributes = call_attributes(method.path)

    def handle(request: Any, call: Call) -> Any:
        recorded, parent = sampling.decide(call.metadata)
        if not recorded:
            return handler(request, call)
        span = recorder.begin(name, parent, attributes=attributes)
        token = current.set(span.context)
        try:
            outcome = handler(request, call)
        except BaseException as error:
            span.end(error)
            raise
        finally:
            current.reset(token)
        if type(outcome) is Reply:
            return _replied(outcome, span)
        awaited = _awaited(outcome, span)
        if isinstance(outcome, Coroutine):  # never awaited if the call is cancelled before its task starts
            weakref.finalize(awaited, outcome.close)
        return awaited

    return replace(method, handler=handle)


def _replied(outcome: Reply[RpcResponse], span: OpenSpan) -> Reply[RpcResponse]:
    """Forwards the result of a reply. The span ends when the response is on its way."""
    response: Reply[RpcResponse] = Reply()

    def settled(done: Reply[RpcResponse]) -> None:
        error = done.exception()
        if not response.done():
            if error is None:
                response.set_result(done.result())
            else:
                response.set_exception(error)
        span.end(error)

    outcome.add_done_callback(settled)
    return response


async def _awaited(outcome: Awaitable[RpcResponse], span: OpenSpan) -> RpcResponse:
    token = current.set(span.context)
    try:
        response = await outcome
    except BaseException as error:
        span.end(error)
        raise
    finally:
        current.reset(token)
    span.end()
    return response
