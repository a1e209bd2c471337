"""raftkv.v1.Space: which keys use the space of the store."""

from raftkv.errors import EmptyKeyError
from raftkv.pb import rpc
from raftkv.pb.space import MeasureSpaceRequest, MeasureSpaceResponse
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.state.mvcc.space import PAGE_SLICES


class SpaceService:
    """The gRPC service."""

    def __init__(self, replica: Replica, authorizer: Authorizer) -> None:
        self._replica = replica
        self._authorizer = authorizer

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        return [RpcMethod("/raftkv.v1.Space/Measure", Kind.UNARY, MeasureSpaceRequest, MeasureSpaceResponse, self.measure)]

    async def measure(self, request: MeasureSpaceRequest, call: Call) -> MeasureSpaceResponse:
        """Measures one page. It always waits among the long reads, because the number of versions is unknown before."""
        if not request.key:
            raise EmptyKeyError

        def begin() -> MeasureSpaceResponse | SlicedWork[MeasureSpaceResponse]:
            self._authorizer.check(call, rpc.RangeRequest(key=request.key, range_end=request.range_end))
            return self._replica.store.measure_space(request)

        response: MeasureSpaceResponse = await self._replica.read(begin, PAGE_SLICES * SLICE_ROWS, caller=call)
        revision = response.header.revision
        self._replica.fill_header(response.header)
        response.header.revision = revision
        return response
