"""`saves_through_fault.py PLAN`: one rank saves while another node has a fault. tests/torch/pairs.py has the fields of the plan.

The save begins, and continues when the file `fault` exists. Workers that start after that finish at once.
"""

import json
import os
import signal
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import torch
import torch.distributed as dist

PLAN = SimpleNamespace(**json.loads(Path(sys.argv[1]).read_text()))
DEVICE = "cuda" if PLAN.process_group == "nccl" else "cpu"
FAULT = Path("fault")
CHUNK, CHUNK_S = bytes(32 * 1024), 0.25
CHUNKS = int(PLAN.save_s / CHUNK_S)
PAUSE_S = 5
rank = int(os.environ["RANK"])


def note(event, **details):
    line = {"event": event, "agent": os.environ["LAUNCHER"], "rank": rank, "pid": os.getpid(), **details}
    with Path("notes.jsonl").open("a") as notes:
        notes.write(json.dumps(line) + "\n")


def wait_for_fault():
    while not FAULT.exists():
        time.sleep(0.1)


def write(name, chunks, *, by_offset=False):
    with Path(name).open("wb", 0) as file:
        for number in range(chunks):
            if by_offset:
                os.pwrite(file.fileno(), CHUNK, number * len(CHUNK))
            else:
                file.write(CHUNK)
            note("wrote")
            wait_for_fault()
            time.sleep(CHUNK_S)


def write_lines():
    """A log by its name, in a loop that is always seen in the same line."""
    note("wrote")
    wait_for_fault()
    end = time.perf_counter() + PLAN.save_s
    with Path("predictions.jsonl").open("wb", 0) as file:
        while file.write(b"{}\n") and time.perf_counter() < end:
            pass


def predict():
    """Computes in one line, and writes only at the end."""
    note("wrote")
    wait_for_fault()
    end, inputs = time.perf_counter() + PLAN.save_s, torch.ones(600, 600)
    while torch.mm(inputs, inputs) is not None and time.perf_counter() < end:
        pass
    write("predictions.pt", 1)


def collect_shards():
    shard = torch.ones(8, device=DEVICE)
    wait_for_fault()
    if rank != PLAN.saver:
        time.sleep(PAUSE_S)
    for _ in range(CHUNKS // 4):
        if PLAN.save == "gather":
            shards = [torch.empty_like(shard) for _ in PLAN.survivors] if rank == PLAN.saver else None
            dist.gather(shard, shards, PLAN.saver, survivors)
        elif rank == PLAN.saver:
            for sender in set(PLAN.survivors) - {rank}:
                dist.recv(shard, sender)
        else:
            dist.send(shard, PLAN.saver)
        shard.sum().item()
        time.sleep(CHUNK_S)


def save():
    match PLAN.save:
        case "file" | "pwrite":
            write("model.pt", CHUNKS, by_offset=PLAN.save == "pwrite")
        case "files":
            for number in range(CHUNKS // 2):
                write(f"shard{number}.pt", 2)
        case "pauses":
            write("model.pt", 4)
            for number in range(PLAN.save_s // (PAUSE_S + 1)):
                time.sleep(PAUSE_S)
                write(f"optimizer{number}.pt", 4)
        case "lines":
            write_lines()
        case "predictions":
            predict()
        case "gather" | "recv":
            write("config.pt", 1)
            collect_shards()
            write("model.pt", CHUNKS // 2)
    note("saved")


def save_and_exit(*_):
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    save()
    sys.exit(1)


def evaluate(seconds=8):
    wait_for_fault()
    time.sleep(seconds)


def run_saver():
    match PLAN.saves_in:
        case "main":
            save()
        case "thread":
            threading.Thread(target=save).start()
            wait_for_fault()
        case "handler":
            signal.signal(signal.SIGTERM, save_and_exit)
            note("evaluates")
            evaluate(PLAN.evaluation_s)
            note("unsignalled")


def run_other_rank():
    if PLAN.fault == "worker fails" and rank == PLAN.victim:
        wait_for_fault()
        raise RuntimeError("this worker fails")
    if PLAN.save in {"gather", "recv"} and rank in PLAN.survivors:
        collect_shards()
    if PLAN.others == "evaluate":
        evaluate()
    elif PLAN.others == "exit" and rank // PLAN.workers == PLAN.victim // PLAN.workers:
        evaluate()  # the fault needs a running worker


def meet():
    if PLAN.others == "recv":
        token = torch.ones(1, device=DEVICE)
        if rank == PLAN.saver:
            for receiver in set(range(dist.get_world_size())) - {rank}:
                dist.send(token, receiver)
        else:
            dist.recv(token, PLAN.saver)
        token.item()
    if PLAN.others == "barrier":
        dist.barrier()
    elif PLAN.others != "exit":
        sum_over_ranks(1)


def sum_over_ranks(number):
    total = torch.tensor([number], device=DEVICE)
    dist.all_reduce(total)
    return total.item()


is_first_round = not FAULT.exists()
note("started" if is_first_round else "restarted")
if DEVICE == "cuda":
    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group(PLAN.process_group)
world = sum_over_ranks(os.getpid())
if is_first_round:
    survivors = dist.new_group(PLAN.survivors) if PLAN.save == "gather" else None
    dist.barrier()
    note("ready")
    if rank == PLAN.saver:
        run_saver()
    else:
        run_other_rank()
    meet()
for thread in threading.enumerate():
    if not thread.daemon and thread is not threading.current_thread():
        thread.join()
note("finished", world=world)
dist.destroy_process_group()
