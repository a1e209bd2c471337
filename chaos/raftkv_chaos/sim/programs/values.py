"""The models of the recipes that hold nothing: a counter, and a tree cache."""

from contextlib import aclosing
from functools import partial
from typing import Any

from raftkv_chaos.sim.programs.model import Model, Task, action
from raftkv_chaos.sim.programs.program import Steps


class CounterModel(Model):
    """`Client.counter`. An addition that has not returned may count or not, like any write."""

    def make(self, client: Any) -> Any:
        return self.use(client, "counter")(self.name)

    def may_stay(self, key: bytes) -> bool:
        return key == self.name.encode()

    @action(6, method=("add", "add", "get"))
    async def count(self, task: Task, method: str) -> None:
        least = sum(call.returned for call in self.calls_of("add")) + (method == "add")
        total = await self.call(task, task.recipe, method)
        if not least <= total <= len(self.calls_of("add")):
            self.report("wrong result", f"{method}() is {total}, not from {least} to {len(self.calls_of('add'))}")

    async def check_end(self, judge: Task) -> None:
        await self.keys(judge)  # waits for the cluster
        await self.count(judge, "get")


class TreeCacheModel(Model):
    """`Client.tree_cache`. It raises RuntimeError for a wait while it is closed, and if it is opened twice."""

    WAITS = ()

    def make(self, client: Any) -> Any:
        return self.use(client, "tree_cache")(self.name)

    def may_stay(self, _key: bytes) -> bool:
        return True

    @action(3, method=("open", "open", "close"))
    async def switch(self, task: Task, method: str) -> None:
        await self.call(task, task.recipe, method, raises=(RuntimeError,))

    @action(2, has_body=True)
    async def with_object(self, task: Task, body: Steps) -> None:
        await self.enter(task, task.recipe, (RuntimeError,))
        await self.leave_after(task, task.recipe, self.run_steps(task, body))

    @action(4, method=("get", "entry", "snapshot", "changes", "diffs", "items", "values"))
    async def read_own_write(self, task: Task, method: str) -> None:
        key, call = f"{self.name}/{len(self.calls)}".encode(), partial(self.call, task, task.recipe)
        written = await self.call(task, self.runtime.client(task.process), "put", key, "value")
        await call("wait_for", written.header.revision, raises=(RuntimeError,))
        if method == "changes":
            found = key in (await self.first_of(task, self.use(task.recipe, method)())).entries
        elif method == "diffs":
            found = key in [each.key for each in (await self.first_of(task, self.use(task.recipe, method)())).added]
        elif method in {"items", "values"}:
            view = await call(method)
            found = self.runtime.evaluate(task.process, lambda: not {(key, b"value"), b"value"}.isdisjoint(view))
        else:
            found = key in (await call(method)).entries if method == "snapshot" else await call(method, key) is not None
        if not found:
            self.report("wrong result", f"{method}() lacks {key!r} after wait_for()")

    @action(4, prefix=(False, True), then_other=(False, True), stream=("", "", "changes", "diffs"))
    async def read_own_deletion(self, task: Task, stream: str, *, prefix: bool, then_other: bool) -> None:
        """`then_other`: it waits for a later write outside of the cache, which no event reports."""
        key = f"{self.name}/deleted/{len(self.calls)}/".encode()
        write = partial(self.call, task, self.runtime.client(task.process))
        wait_for = partial(self.call, task, task.recipe, "wait_for", raises=(RuntimeError,))
        await write("put", key + b"child", "value")
        await wait_for((await write("put", key, "value")).header.revision)
        if stream and not self.runtime.blocking:
            await self._follow_deletion(task, key, stream)
        last = await write("delete", key, prefix=prefix)
        if then_other:
            last = await write("put", f"beside {self.name}", "")
        await wait_for(last.header.revision)
        left = [each for each in (await self.call(task, task.recipe, "snapshot")).entries if each.startswith(key)]
        if left != ([] if prefix else [key + b"child"]):
            self.report("wrong result", f"the cache has {left} after the deletion of {key!r}")

    async def _follow_deletion(self, task: Task, key: bytes, method: str) -> None:
        async with aclosing(self.use(task.recipe, method)()) as stream:
            following = partial(self.call, task, stream, "__anext__", raises=(StopAsyncIteration,))
            await following()
            await self.call(task, self.runtime.client(task.process), "delete", key)
            if method == "changes":
                while key in (await following()).entries:
                    pass
            else:
                while key not in [each.key for each in (await following()).removed]:
                    pass

    def due(self, _keys: list[Any]) -> list[str]:
        return [f"{wait} goes on after its write" for wait in self.pending("wait_for", "__anext__")]
