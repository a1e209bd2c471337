"""Hashes the bytes of tensors in chunks, so that neither the host nor a GPU holds a copy of a large one."""

import ctypes
from collections.abc import Iterator

import torch
from torch import Tensor
from xxhash import xxh3_64, xxh3_64_hexdigest

CHUNK_BYTES = 4 << 20
_WORD_BYTES = 4


def hash_of(tensor: Tensor) -> str:
    """Of the values in their logical order. Checkpoints store it."""
    hasher = xxh3_64()
    for chunk in _chunks(tensor.detach()):
        dense = chunk.cpu().resolve_conj().resolve_neg().contiguous()
        hasher.update(memoryview((ctypes.c_char * dense.nbytes).from_address(dense.data_ptr())))  # without NumPy
    return hasher.hexdigest()


def fingerprints_of(tensors: dict[str, Tensor]) -> dict[str, str]:
    """Hashes that are computed on the device of the first tensor, to compare the ranks. Only 8 bytes of each chunk go to the host.

    They are the sum of the chunk's 32-bit words, each times a pseudo-random odd factor, modulo 2**64. A change of one word always
    changes that sum, and any other change fails to with a probability of at most 2**-32.
    """
    if not tensors:
        return {}
    device = next(iter(tensors.values())).device
    buffer_words = _words_in(min(CHUNK_BYTES, max(each.nbytes for each in tensors.values())))
    factors = torch.empty(buffer_words, dtype=torch.int64, device="cpu")
    factors = factors.random_(-(2**63), None, generator=torch.Generator().manual_seed(0)).bitwise_or_(1).to(device)
    buffer = torch.empty(buffer_words, dtype=torch.int32, device=device)
    counts = [sum(1 for _ in _chunks(each)) for each in tensors.values()]
    sums = torch.empty(sum(counts), dtype=torch.int64, device=device)
    for index, chunk in enumerate(chunk for each in tensors.values() for chunk in _chunks(each.detach())):
        words = buffer[: _words_in(chunk.nbytes)]
        words[-1:].zero_()
        words.view(chunk.dtype)[: chunk.numel()].view(chunk.shape).copy_(chunk)
        sums[index] = words.long().mul_(factors[: len(words)]).sum()
    return {
        name: xxh3_64_hexdigest(repr((tensor.dtype, tensor.shape, own.tolist())).encode())
        for (name, tensor), own in zip(tensors.items(), sums.cpu().split(counts), strict=True)
    }


def _words_in(size_bytes: int) -> int:
    return (size_bytes + _WORD_BYTES - 1) // _WORD_BYTES


def _chunks(tensor: Tensor) -> Iterator[Tensor]:
    """Views in logical order, none of which is empty."""
    if not tensor.numel():
        return
    if tensor.nbytes <= CHUNK_BYTES:
        yield tensor
    elif tensor[0].nbytes <= CHUNK_BYTES:
        yield from tensor.split(CHUNK_BYTES // tensor[0].nbytes)
    else:
        for row in tensor:
            yield from _chunks(row)
