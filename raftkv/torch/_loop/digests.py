"""Digests of the entries of a state, which show whether a load has restored what was saved. The guide is docs/reference/restored-state.md.

    before a save   Digests.of(values of the live objects).write(location)
    after a load    verify(Digests.read(location), values of the live objects)

A digest is "KIND:HASH". Two digests can be compared only if their kinds are equal.

    float32[3, 4]   a tensor or an array
    shard ...       a sharded tensor, with one hash for all ranks
    generator       a random generator
    count           integers or bytes
    value           floats, strings, flags or None
    object          anything else. It is not verified, because equal objects have different pickles

The first rank gathers only the digests that differ from its own, and the hashes of shards are summed in one `all_reduce`. So the
cost follows the number of tensors plus that of ranks, and not their product.
"""

import heapq
import json
import os
import pickle
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from itertools import chain, islice
from typing import Any

import torch
from torch import Tensor
from torch.nn import Parameter
from xxhash import xxh3_64_hexdigest

from raftkv.client.jobs.worker import UNVERIFIED
from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import any_worker, from_all_workers, sum_of_workers, world_rank, world_size
from raftkv.torch._loop.generators import state_of_generator
from raftkv.torch._loop.program import log
from raftkv.torch._loop.state import is_stateful, values_of
from raftkv.torch._loop.tensor_hashes import fingerprints_of, hash_of
from raftkv.training import storage
from raftkv.training.late_files import DIGESTS

FILE = DIGESTS
"""In the folder of a checkpoint. The manifest has its checksum, and stays small because each resume reads all manifests."""
COUNT, VALUE, OBJECT, GENERATOR, SHARD = "count", "value", "object", "generator", "shard"
SAMPLES = "samples"
"""In the variable UNVERIFIED: a resume may skip or repeat samples."""
NAMED_ENTRIES = 5
"""In a message."""
SHARD_HASH_DIGITS = 10
"""Hexadecimal. The sum over eight million ranks fits into 63 bits."""
_SCALARS = frozenset({int, float, bool, str, bytes, type(None)})


@dataclass(slots=True)
class Digests:
    """The digests of a state on all workers."""

    workers: int
    entries: dict[str, str | dict[str, str]]
    """By name: the digest of all ranks, or digests by rank."""
    personal: list[str] = field(default_factory=list)
    """With `irreplaceable`: see rank_values.py."""
    irreplaceable: list[str] = field(default_factory=list)
    positions: list[str] = field(default_factory=list)
    """See positions.py."""

    @classmethod
    def of(cls, values: Any, *, alone: bool = False) -> Digests:
        """`values`: dictionaries and lists of tensors, plain values and objects with `state_dict`. A collective call, unless `alone`."""
        entries = dict(entries_of(values))
        shared = {} if alone else _of_replicas_on_gpus(entries)
        mine = {name: shared.get(name) or digest_of(each) for name, each in entries.items()}
        if alone:
            return cls(1, {**mine})
        digests = cls.of_ranks(mine)
        _sum_shards(digests, entries, mine)
        return digests

    @classmethod
    def of_ranks(cls, mine: dict[str, str]) -> Digests:
        """Combines the digests of each rank, without the hashes of shards. A collective call."""
        mine = {name: f"{kind_of(each)}:" if each.startswith(SHARD) else each for name, each in mine.items()}
        first = from_all_workers(None, lambda _: mine)
        changes = {name: mine.get(name) for name in first | mine if mine.get(name) != first.get(name)}
        return from_all_workers(changes, lambda everyone: cls.merged(first, everyone))

    @classmethod
    def merged(cls, first: dict[str, str], changes: list[dict[str, str | None]]) -> Digests:
        """Takes the digests of the first rank, and those in which each rank differs from it. None: it lacks the entry."""
        by_name: dict[str, dict[str, str]] = {}
        ranks = [*map(str, range(len(changes)))]
        for rank, of_rank in zip(ranks, changes, strict=True):
            for name, digest in of_rank.items():
                if name not in by_name:
                    by_name[name] = dict.fromkeys(ranks, first[name]) if name in first else {}
                if digest is None:
                    del by_name[name][rank]
                else:
                    by_name[name][rank] = digest
        return cls(len(ranks), {**first, **by_name})

    @classmethod
    def read(cls, location: str) -> Digests | None:
        """Reads those of a checkpoint that is a folder; None: it has none."""
        try:
            with storage.open_file(f"{location}/{FILE}") as file:
                return cls.from_json(file.read())
        except FileNotFoundError:
            return None

    @classmethod
    def from_json(cls, text: str | bytes) -> Digests:
        """Ignores the fields of later versions."""
        try:
            content = json.loads(text)
            names = [*content["personal"]], [*content["irreplaceable"]], [*content.get("positions", ())]
            return cls(int(content["workers"]), {**content["entries"]}, *names)
        except (ValueError, KeyError, TypeError) as error:
            raise ConfigError(f"the checkpoint's digests are damaged ({error!r}): use another checkpoint") from None

    def to_json(self) -> str:
        """The content of the file."""
        return json.dumps({name: getattr(self, name) for name in self.__dataclass_fields__})

    def write(self, location: str) -> None:
        """One worker calls this, before the manifest is written."""
        storage.write_file(f"{location}/{FILE}", self.to_json().encode())

    def distinct(self, name: str) -> set[str]:
        """The digests that any rank has for an entry."""
        entry = self.entries.get(name, {})
        return {entry} if isinstance(entry, str) else {*entry.values()}

    def of_rank(self, name: str, rank: int) -> str | None:
        """None: that rank lacks the entry."""
        entry = self.entries.get(name, {})
        return entry if isinstance(entry, str) else entry.get(str(rank))

    def differing(self) -> list[str]:
        """The entries for which two ranks have different values."""
        return [name for name in self.entries if len(self.distinct(name)) > 1]

    def below(self, keys: Iterable[object]) -> Digests:
        """Keeps the entries of these items of the state."""
        prefixes = tuple(f"{key}." for key in keys)
        return self.only({name for name in self.entries if f"{name}.".startswith(prefixes)})

    def only(self, names: Collection[str]) -> Digests:
        """Leaves out the other entries."""
        entries = {name: each for name, each in self.entries.items() if name in names}
        lists = ([name for name in each if name in names] for each in (self.personal, self.irreplaceable, self.positions))
        return Digests(self.workers, entries, *lists)


def verify(saved: Digests | None, values: Any, *, by_rank: bool = False, alone: bool = False) -> None:
    """Compares a state that was just loaded with its digests, and logs what it cannot verify.

    Args:
        saved: None if the checkpoint has no digests.
        values: As for `Digests.of`. Entries that were not saved are ignored.
        by_rank: Whether each rank has got its own values. Otherwise it may have those of any rank.
        alone: Otherwise this is a collective call.

    Raises:
        ConfigError: An entry differs.
    """
    if saved is None:
        log("the state is not verified, because the checkpoint has no digests")
        return
    entries = {name: each for name, each in entries_of(values) if name in saved.entries}
    live = Digests.of(entries, alone=alone)
    changed = []
    unverified = []
    for name in saved.entries:
        kinds, live_kinds = ({*map(kind_of, each.distinct(name))} for each in (saved, live))
        if OBJECT not in kinds and _is_restored(name, saved, live, by_rank=by_rank):
            continue
        if OBJECT in kinds or _may_differ(name, kinds) or is_exempt(name) or live_kinds - kinds - {COUNT, VALUE}:
            unverified.append(name)
        else:
            changed.append(name)
    if not alone:  # the ranks may have different entries
        changed = from_all_workers(changed, lambda everyone: [*dict.fromkeys(chain(*everyone))])
    if changed:
        raise ConfigError(
            f"the load has not restored {listed(changed)}: the values differ from those that were saved. Check that"
            f" load_state_dict restores all that state_dict returns. If the change is intended, {way_out(changed)}"
        )
    if unverified:
        log(f"not verified, because of another dtype or sharding, an unknown class, or {UNVERIFIED}: {listed(unverified)}")


def _may_differ(name: str, kinds: set[str]) -> bool:
    """Transformer Engine pickles its extra state. torch's nested schedulers share the tensors of `_last_lr`, which is only a report."""
    return "._last_lr." in name or (name.endswith("_extra_state") and all(each.startswith("uint8") for each in kinds))


def _is_restored(name: str, saved: Digests, live: Digests, *, by_rank: bool) -> bool:
    before = saved.entries[name]
    if isinstance(before, str):
        return live.distinct(name) == {before}
    if not by_rank:
        return live.distinct(name) <= saved.distinct(name)
    remaining = (rank for rank in before if int(rank) < live.workers)
    return all(before[rank] == live.of_rank(name, int(rank)) for rank in remaining)


def is_exempt(name: str) -> bool:
    """Whether the variable names this entry, or one that contains it."""
    patterns = filter(None, map(str.strip, os.environ.get(UNVERIFIED, "").split(",")))
    return any(f"{name}.".startswith(f"{each}.") or fnmatchcase(name, each) for each in patterns)


def way_out(names: list[str]) -> str:
    """The end of a message about these entries. It keeps those that the variable has."""
    if len(names) > NAMED_ENTRIES:
        common = ".".join(os.path.commonprefix([name.split(".") for name in names]))  # noqa: RUF071  # of lists
        names = [common] if common else sorted({name.partition(".")[0] for name in names})
    return f"set {UNVERIFIED}='{','.join(filter(None, [os.environ.get(UNVERIFIED), *names]))}'"


def listed(names: list[str]) -> str:
    """The first names, for a message."""
    rest = len(names) - NAMED_ENTRIES
    return ", ".join(names[:NAMED_ENTRIES]) + (f" and {rest} more" if rest > 0 else "")


# --- single entries


def entries_of(value: Any, name: str = "") -> Iterator[tuple[str, Any]]:
    """Yields the leaves of a state with their names, such as "training.model.0.weight"."""
    if is_stateful(value):
        yield from entries_of(values_of(value), name)
    elif (items := items_of(value)) is None:
        yield name, value
    else:
        for key, each in items:
            yield from entries_of(each, f"{name}.{key}" if name else str(key))


def items_of(value: Any) -> Iterable[tuple[Any, Any]] | None:
    """The keys and values of a container; None for a leaf, which may be a list of scalars."""
    if isinstance(value, Mapping):
        return value.items()
    return enumerate(value) if type(value) in {list, tuple} and not {*map(type, value)} <= _SCALARS else None


def kind_of(digest: str) -> str:
    """See the table above."""
    return digest.rpartition(":")[0]


def digest_of(value: Any) -> str:  # noqa: PLR0911  # one for each kind
    """The digest of a leaf on this worker."""
    if isinstance(value, Tensor):
        return _of_tensor(value)
    if type(value) in _SCALARS or type(value) in {list, tuple}:
        items = [*value] if type(value) in {list, tuple} else [value]
        return f"{COUNT if {*map(type, items)} & {int, bytes} else VALUE}:{_hash(items)}"
    if (numpy := sys.modules.get("numpy")) is not None:
        if isinstance(value, numpy.generic) and type(value.item()) in _SCALARS:
            return digest_of(value.item())
        if isinstance(value, numpy.ndarray) and not value.dtype.hasobject:
            return f"{value.dtype}{[*value.shape]}:{xxh3_64_hexdigest(value.tobytes())}"
    if (state := state_of_generator(value)) is not None:
        return f"{GENERATOR}:{_hash([digest_of(each) for _, each in entries_of(state)])}"
    try:
        return f"{OBJECT}:{xxh3_64_hexdigest(pickle.dumps(value))}"
    except Exception:  # noqa: BLE001  # a class may raise anything here, and the save reports it
        return f"{OBJECT}:"


def _of_tensor(tensor: Any) -> str:
    """The hash of a shard begins with its place in the whole tensor."""
    if hasattr(tensor, "placements"):
        mesh = tensor.device_mesh
        cuts = {axis: (str(each), mesh.size(axis)) for axis, each in enumerate(tensor.placements) if not each.is_replicate()}
        place = [each for axis, each in enumerate(mesh.get_coordinate() or ()) if axis in cuts]
        return f"{SHARD} {tensor.dtype}{[*tensor.shape]} {cuts}:{place}/{_hash(_of_tensor(tensor.to_local()))}"
    if hasattr(tensor, "local_shards") and hasattr(tensor, "metadata"):
        layout = _hash([(each.shard_offsets, each.shard_sizes) for each in tensor.metadata().shards_metadata])
        own = {str(each.metadata.shard_offsets): _of_tensor(each.tensor) for each in tensor.local_shards()}
        return f"{SHARD} {tensor.dtype} {layout}:{[*own]}/{_hash(own)}"
    if not _is_dense(tensor):
        return f"{OBJECT}:"
    return f"{str(tensor.dtype).removeprefix('torch.')}{[*tensor.shape]}:{hash_of(tensor)}"


def _is_dense(value: Any) -> bool:
    return type(value) in {Tensor, Parameter} and value.layout == torch.strided and not (value.is_quantized or value.is_meta)


def _of_replicas_on_gpus(entries: dict[str, Any]) -> dict[str, str]:
    """The digests of the GPU tensors that are equal on all ranks. Only one rank copies each to its host. A collective call."""
    if not torch.distributed.is_initialized() or world_size() == 1:
        return {}
    tensors = {name: each for name, each in entries.items() if _is_dense(each) and each.is_cuda and each.numel()}
    if any_worker(not tensors)[0]:
        return {}
    try:
        mine = fingerprints_of(tensors)
    except torch.OutOfMemoryError:  # each rank then hashes all of its tensors
        mine = {}
    first = from_all_workers(None, lambda _: mine)
    differs = any_worker(*(mine.get(name) != each for name, each in first.items()))
    equal = [name for name, is_different in zip(first, differs, strict=True) if not is_different]
    loads = [(0, rank) for rank in range(world_size())]
    own = {}
    for name in sorted(equal, key=lambda name: -tensors[name].nbytes):
        assigned_bytes, rank = loads[0]
        heapq.heapreplace(loads, (assigned_bytes + tensors[name].nbytes, rank))
        if rank == world_rank():
            own[name] = _of_tensor(tensors[name])
    return from_all_workers(own, lambda everyone: {name: each for part in everyone for name, each in part.items()})


def _sum_shards(digests: Digests, entries: dict[str, Any], mine: dict[str, str]) -> None:
    """Gives each sharded entry the sum of the hashes of one copy of its shards. A collective call.

    Two copies of the shards a and b sum to 2(a + b) on four ranks, and to a + b on the two ranks of the first copy. Any other ratio
    shows that the copies differ. Such an entry cannot be verified, because torch saves any of them.
    """
    names = [name for name in digests.entries if min(digests.distinct(name)).startswith(SHARD)]
    terms = []
    for name in names:
        has_shard = mine.get(name, "").startswith(SHARD)
        lowest = next(rank for rank in range(digests.workers) if digests.of_rank(name, rank))
        is_first = has_shard and _is_in_first_copy(entries[name], lowest)
        term = int(_hash(mine.get(name))[:SHARD_HASH_DIGITS], 16)
        terms += [has_shard, has_shard * term, is_first, is_first * term]
    sums = iter(sum_of_workers(terms))
    for name in names:
        shards, total, parts, first = islice(sums, 4)
        if parts and total * parts == first * shards:
            digests.entries[name] = f"{kind_of(min(digests.distinct(name)))} sum of {parts:d}:{first:x}"
        else:
            digests.entries[name] = f"{OBJECT}:"


def _is_in_first_copy(tensor: Any, lowest_rank: int) -> bool:
    if not hasattr(tensor, "placements"):
        return any(each.placement.rank() == lowest_rank for each in tensor.metadata().shards_metadata)
    mesh = tensor.device_mesh
    places = zip(tensor.placements, mesh.get_coordinate() or (), strict=False)
    return lowest_rank in mesh.mesh and not any(index for placement, index in places if placement.is_replicate())


def _hash(plain: object) -> str:
    return xxh3_64_hexdigest(repr(plain).encode())
