"""The digests of tensors on GPUs, and what they cost."""

import pytest
import torch
import torch.distributed as dist
from xxhash import xxh3_64_hexdigest

from benchmarks.gpu_saves import costs
from raftkv.torch._loop import tensor_hashes
from raftkv.torch._loop.digests import Digests
from tests.frameworks.worlds import Job
from tests.gpu.trainings import join


def of_many_kinds(device):
    block = torch.arange(3 * 5 * 40.0).view(3, 5, 40).to(device)
    return {
        "block": block,
        "permuted": block.permute(2, 0, 1),
        "sliced": block[:, 1, ::7],
        "scalar": block[1, 1, 1],
        "empty": block[:0],
        "odd": block[0, 0, :33].bfloat16(),
        "flags": block[0, 0, :5] > 2,
        "long": block.long(),
        "complex": block.cdouble(),
    }


def comparing():
    join()
    tensor_hashes.CHUNK_BYTES = 64
    values = of_many_kinds("cuda")
    stored = Digests.of(values).entries
    for name, each in of_many_kinds("cpu").items():
        whole = each.view(torch.int16) if each.dtype == torch.bfloat16 else each
        assert stored[name].endswith(f"{[*each.shape]}:{xxh3_64_hexdigest(whole.numpy().tobytes())}"), name

    changed = {name: torch.arange(100.0).cuda() for name in ("bit", "signs", "order", "chunks", "shape")}
    if dist.get_rank():
        changed["bit"].view(torch.int32)[99:].add_(1)
        changed["signs"][1:3].neg_()
        changed["order"][:2] = changed["order"][:2].flip(0)
        changed["chunks"][:32] = changed["chunks"][:32].roll(16)
        changed["shape"] = changed["shape"].view(100, 1)
    values |= changed | {f"only on {dist.get_rank()}": values["block"]}
    digests = Digests.of(values)
    assert digests.differing() == [*changed]
    assert digests == Digests.of({name: each.cpu() for name, each in values.items()})


def test_digests_are_those_of_whole_tensors_on_the_host_and_show_each_difference(endpoints, tmp_path):
    Job(endpoints, tmp_path, comparing).run(2)


def test_digests_cost_one_pass_and_an_async_save_holds_only_the_share_of_its_rank(simulation):
    found = costs(workers=2, width=128)
    assert found["dcp.save"].copied == pytest.approx(1, abs=0.05)
    assert found["raftkv"].copied == pytest.approx(2, abs=0.05)
    assert found["raftkv, async_save"].copied == pytest.approx(2, abs=0.05)
    assert found["raftkv, async_save"].peak_host == pytest.approx(1, abs=0.2)
    assert found["dcp.async_save"].peak_host == pytest.approx(2, abs=0.2)
