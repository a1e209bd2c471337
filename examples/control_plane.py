"""The control plane of an ML team: python examples/control_plane.py scheduler|worker|replica

Start each role as often as you like, and request a training that needs two GPUs: raftkv put ml/requests/run-1 2
"""
# ruff: noqa: INP001, T201 (a program, not a package, and it prints)

import sys
import time
from contextlib import suppress

from raftkv.client import BlockingClient, Delete, ModRevision, Put
from raftkv.errors import RaftKVError

client = BlockingClient()
tasks = client.queue("ml/tasks", ttl=3, time_limit=3600)
replicas = client.party("ml/replicas", ttl=3)


def scheduler() -> None:
    with client.election("ml/scheduler", ttl=3).campaign() as leadership:
        print("leading", flush=True)
        while not leadership.ended.wait(0.2):
            for request in client.range("ml/requests/", prefix=True, limit=100).kvs:
                name = request.key.removeprefix(b"ml/requests/")
                unchanged = ModRevision(request.key) == request.mod_revision
                tasks.put(request.value + b" " + name, compare=[leadership.guard(), unchanged], success=[Delete(request.key)])
            newest, active = client.get("ml/model/newest"), client.get("ml/model/active")
            is_new = newest and (active is None or active.value != newest.value)
            if newest and is_new and {replica.data for replica in replicas.members()} == {newest.value}:
                leadership.txn(success=[Put("ml/model/active", newest.value)])


def worker() -> None:
    with tasks.take() as job:
        count, name = job.value.decode().split(maxsplit=1)
        with client.semaphore("ml/gpus", 4, count=int(count), label=name, ttl=3) as gpus:
            print(f"training {name} with CUDA_VISIBLE_DEVICES={','.join(map(str, gpus.slots))}", flush=True)
            gpus.ended.wait(0.5)  # the work, which stops if it loses its GPUs
            job.done(compare=[gpus.guard()], success=[Put(f"ml/results/{name}", "trained"), Put("ml/model/newest", name)])


def replica() -> None:
    with client.live_config("ml/model/") as model, replicas.register() as registration:
        loaded = serving = None
        while True:
            if (newest := model.get("newest")) and newest != loaded:
                time.sleep(0.2)  # loads it, beside the model that it serves
                registration.update(loaded := newest)
            if (active := model.get("active")) != serving:
                serving = active
                print(f"serving {serving}", flush=True)
            time.sleep(0.05)


if __name__ == "__main__":
    role = {"scheduler": scheduler, "worker": worker, "replica": replica}[sys.argv[1]]
    with suppress(KeyboardInterrupt):
        while True:
            try:
                role()
            except (RaftKVError, ValueError) as error:  # an outage, a lost hold, or a task that has failed
                print(f"{role.__name__}: {error}", flush=True)
                time.sleep(0.5)
