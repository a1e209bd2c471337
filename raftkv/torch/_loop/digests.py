"""Digests of the entries of a state, which show whether a load has restored what was saved. The guide is docs/reference/verification.md.

    before a save   Digests.of(values of the live objects).write(location)
    after a load    verify(Digests.read(location), values of the live objects)

A digest is "KIND:HASH". Two digests can be compared only if their kinds are equal.

    kind            the entry is                                    if it differs after a load
    float32[3, 4]   a tensor or an array                            error
    shard ...       a sharded tensor, with one hash for all ranks   error
    generator       a random generator                              error
    count           integers or bytes                               warning: a program may change its limits on purpose
    value           floats, strings, flags or None                  warning: likewise its learning rate, and timers go on
    object          anything else                                   not verified, because equal objects have different pickles
"""

import ctypes
import json
import os
import pickle
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from itertools import compress
from typing import Any

import torch
from torch import Tensor
from torch.nn import Parameter
from xxhash import xxh3_64_hexdigest

from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import any_worker, from_all_workers, world_size
from raftkv.torch._loop.generators import state_of_generator
from raftkv.torch._loop.program import log
from raftkv.torch._loop.state import is_stateful, values_of
from raftkv.training import manifest

FILE = "raftkv-digests.json"
"""In the folder of a checkpoint. The manifest has its checksum, and stays small because each resume reads all manifests."""
UNVERIFIED = "RAFTKV_UNVERIFIED"
"""The variable with the entries that may differ."""
COUNT, VALUE, OBJECT, GENERATOR, SHARD = "count", "value", "object", "generator", "shard"
NAMED_ENTRIES = 5
"""In a message."""
MAX_ROUNDING = 0.02
"""Relative. It limits the tolerance for half precision in large worlds."""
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

    @classmethod
    def of(cls, values: Any, *, alone: bool = False) -> "Digests":
        """`values`: dictionaries and lists of tensors, plain values and objects with `state_dict`. A collective call, unless `alone`."""
        mine = {name: digest_of(each) for name, each in entries_of(values)}
        return cls.merged([mine]) if alone else from_all_workers(mine, cls.merged)

    @classmethod
    def merged(cls, of_ranks: list[dict[str, str]]) -> "Digests":
        """Combines the digests of each rank."""
        by_name: dict[str, dict[str, str]] = defaultdict(dict)
        for rank, digests in enumerate(of_ranks):
            for name, digest in digests.items():
                by_name[name][str(rank)] = digest
        return cls(len(of_ranks), {name: _merged(by_rank, len(of_ranks)) for name, by_rank in by_name.items()})

    @classmethod
    def read(cls, location: str) -> "Digests | None":
        """Reads those of a checkpoint that is a folder; None: it has none."""
        try:
            with manifest.open_file(f"{location}/{FILE}") as file:
                return cls.from_json(file.read())
        except FileNotFoundError:
            return None

    @classmethod
    def from_json(cls, text: str | bytes) -> "Digests":
        """Ignores the fields of later versions."""
        try:
            content = json.loads(text)
            return cls(int(content["workers"]), {**content["entries"]}, [*content["personal"]], [*content["irreplaceable"]])
        except (ValueError, KeyError, TypeError) as error:
            raise ConfigError(f"the checkpoint's digests are damaged ({error!r}): use another checkpoint") from None

    def to_json(self) -> str:
        """The content of the file."""
        return json.dumps({name: getattr(self, name) for name in self.__dataclass_fields__})

    def write(self, location: str) -> None:
        """One worker calls this, before the manifest is written."""
        manifest.write_file(f"{location}/{FILE}", self.to_json().encode())

    def distinct(self, name: str) -> set[str]:
        """The digests that any rank has for an entry."""
        entry = self.entries.get(name, {})
        return {entry} if isinstance(entry, str) else {*entry.values()}

    def below(self, keys: Iterable[object]) -> "Digests":
        """Keeps the entries of these items of the state."""
        prefixes = tuple(f"{key}." for key in keys)
        return self.only({name for name in self.entries if f"{name}.".startswith(prefixes)})

    def only(self, names: Collection[str]) -> "Digests":
        """Leaves out the other entries."""
        entries = {name: each for name, each in self.entries.items() if name in names}
        personal, irreplaceable = ([name for name in each if name in names] for each in (self.personal, self.irreplaceable))
        return Digests(self.workers, entries, personal, irreplaceable)


def verify(
    saved: Digests | None, values: Any, *, by_rank: bool = False, alone: bool = False, read: Callable[[str], Any] | None = None
) -> None:
    """Compares a state that was just loaded with its digests, and logs what it cannot verify.

    Args:
        saved: None if the checkpoint has no digests.
        values: As for `Digests.of`. Entries that were not saved are ignored.
        by_rank: Whether each rank has got its own values. Otherwise it may have those of any rank.
        alone: Otherwise this is a collective call.
        read: Returns the saved value of an entry, or None. With it, floats may differ by the rounding of a sum over the workers.

    Raises:
        ConfigError: A tensor or a generator differs or is missing.
    """
    if saved is None:
        log("the state is not verified, because the checkpoint has no digests")
        return
    live = Digests.of(values, alone=alone)
    wrong, changed, unverified = [], [], []
    for name in saved.entries:
        kinds, live_kinds = ({*map(kind_of, each.distinct(name))} for each in (saved, live))
        if OBJECT not in kinds and _is_restored(name, saved, live, by_rank=by_rank):
            continue
        if OBJECT in kinds or is_exempt(name):
            unverified.append(name)
        elif kinds <= {COUNT, VALUE} or ".param_groups." in name:  # a learning rate may be a tensor
            changed.append(name)
        elif live_kinds - kinds - {COUNT, VALUE}:
            unverified.append(name)
        else:
            wrong.append(name)
    if wrong := _beyond_rounding(saved.only({*wrong}), values, read, alone=alone):
        raise ConfigError(
            f"the load has not restored {listed(wrong)}: the values differ from those that were saved. Check that"
            f" load_state_dict restores all that state_dict returns. If the change is intended, {way_out(wrong)}"
        )
    if changed:
        text = f"WARNING: the load has not restored {listed(changed)}. If the change is intended, {way_out(changed)}"
        log(text, on_any_worker=alone)
    if unverified:
        log(f"not verified, because of another dtype or sharding, an unknown class, or {UNVERIFIED}: {listed(unverified)}")


def _beyond_rounding(saved: Digests, values: Any, read: Callable[[str], Any] | None, *, alone: bool) -> list[str]:
    if not saved.entries or read is None or world_size() == 1:
        return [*saved.entries]
    live = dict(entries_of(values))
    differs = [not _is_rounded(live.get(name), read(name), saved.distinct(name)) for name in saved.entries]
    if not (names := [*compress(saved.entries, differs if alone else any_worker(*differs))]):
        log(f"restored up to rounding: {listed([*saved.entries])}")
    return names


def _is_rounded(live: Any, original: Any, digests: set[str]) -> bool:
    """A `state_dict` that reduces over the workers returns other last bits than `load_state_dict` has got."""
    digest = digest_of(original)
    if {digest} != digests or not digest.startswith(("float", "bfloat")) or kind_of(digest) != kind_of(digest_of(live)):
        return False
    live, original = (torch.as_tensor(each, device="cpu") for each in (live, original))
    precision = torch.finfo(live.dtype)
    tolerance = min(MAX_ROUNDING, precision.eps * world_size())
    return bool(live.double().allclose(original.double(), tolerance, tolerance * precision.tiny, equal_nan=True))


def _is_restored(name: str, saved: Digests, live: Digests, *, by_rank: bool) -> bool:
    before, now = saved.entries[name], live.entries.get(name, {})
    if isinstance(before, str):
        return live.distinct(name) == {before}
    if not by_rank:
        return live.distinct(name) <= saved.distinct(name)
    remaining = (rank for rank in before if int(rank) < live.workers)
    return all(before[rank] == (now if isinstance(now, str) else now.get(rank)) for rank in remaining)


def is_exempt(name: str) -> bool:
    """Whether the variable names this entry, or one that contains it."""
    patterns = filter(None, map(str.strip, os.environ.get(UNVERIFIED, "").split(",")))
    return any(f"{name}.".startswith(f"{each}.") or fnmatchcase(name, each) for each in patterns)


def way_out(names: list[str]) -> str:
    """The end of a message about these entries."""
    if len(names) > NAMED_ENTRIES:
        common = ".".join(os.path.commonprefix([name.split(".") for name in names]))  # noqa: RUF071  # of lists
        names = [common] if common else sorted({name.partition(".")[0] for name in names})
    return f"set {UNVERIFIED}='{','.join(names)}'"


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
    if type(tensor) not in {Tensor, Parameter} or tensor.layout != torch.strided or tensor.is_quantized or tensor.is_meta:
        return f"{OBJECT}:"
    dense = tensor.detach().cpu().resolve_conj().resolve_neg().contiguous()
    memory = memoryview((ctypes.c_char * dense.nbytes).from_address(dense.data_ptr())) if dense.nbytes else b""  # without NumPy
    return f"{str(tensor.dtype).removeprefix('torch.')}{[*tensor.shape]}:{xxh3_64_hexdigest(memory)}"


def _merged(by_rank: dict[str, str], workers: int) -> str | dict[str, str]:
    distinct = sorted({*by_rank.values()})
    if not distinct[0].startswith(SHARD):
        return distinct[0] if len(distinct) == 1 and len(by_rank) == workers else by_rank
    if len({each.rpartition("/")[0] for each in distinct}) < len(distinct):
        return f"{OBJECT}:"  # copies of one shard differ, and torch saves any of them
    return f"{kind_of(distinct[0])} in {len(distinct)} parts:{_hash(distinct)}"


def _hash(plain: object) -> str:
    return xxh3_64_hexdigest(repr(plain).encode())
