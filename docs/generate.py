"""Writes the tables of the settings, of etcd's flags and of a job's options into their pages, from the code that reads them: python docs/generate.py."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import fields
from pathlib import Path

from raftkv._cluster.config import ServerConfig
from raftkv.client.jobs.options import ADOPT_OPTIONS, EMBED_OPTIONS, JOB_OPTIONS, NODE_OPTIONS, TORCHRUN_OPTIONS
from raftkv_cli.options.etcd_flags import ETCD_FLAGS, Support

DOCS = Path(__file__).parent
MARK = "<!-- docs/generate.py writes what follows -->\n"


def settings() -> Iterator[str]:
    """Every setting of a node."""
    yield "| Flag | Default | Meaning |"
    yield "|---|---|---|"
    for field in fields(ServerConfig):
        flag = f"`--{field.name.replace('_', '-')}`"
        others = ", ".join(f"`--{alias}`" for alias in field.metadata["aliases"] if not alias.startswith("experimental-"))
        default = f"`{str(field.default).lower() if isinstance(field.default, bool) else field.default}`"
        text = field.metadata["help"].replace("|", "\\|").replace("<", "&lt;") + (f" Also {others}." if others else "")
        yield f"| {flag} | {default if field.default not in {'', None} else ''} | {text} |"


def etcd_flags() -> Iterator[str]:
    """Every flag of etcd, by what becomes of it."""
    for support, title in (
        (Support.SAME, "Flags with the same meaning"),
        (Support.IGNORED, "Flags without effect"),
        (Support.REFUSED, "Flags that are refused"),
    ):
        yield f"### {title}\n"
        yield f"| etcd flags | {'Differences' if support is Support.SAME else 'Reason'} |"
        yield "|---|---|"
        for flags in ETCD_FLAGS:
            if flags.support is support:
                yield f"| {', '.join(f'`--{name}`' for name in flags.names)} | {flags.note} |"
        yield ""


def job_options() -> Iterator[str]:
    """Every option of launchers."""
    for title, options in (
        ("Job settings", JOB_OPTIONS),
        ("Node options", NODE_OPTIONS),
        ("Only for torchrun", TORCHRUN_OPTIONS),
        ("Embedded members", EMBED_OPTIONS),
        ("Only for adopted launches", ADOPT_OPTIONS),
    ):
        yield f"## {title}\n"
        yield "| Option | Type | Default | Meaning |"
        yield "|---|---|---|---|"
        for name, option in options.items():
            yield f"| `{name}` | {option.type.name} | {f'`{option.default}`' if option.default else option.unset} | {option.help} |"
        yield ""


TABLES: Mapping[str, Callable[[], Iterator[str]]] = {
    "reference/configuration.md": settings,
    "reference/etcd-differences.md": etcd_flags,
    "reference/job-options.md": job_options,
}


def written(page: str) -> str:
    """A page as it should be: what people wrote, then what the code says."""
    text, mark, _ = (DOCS / page).read_text().partition(MARK)
    return text + mark + "\n" + "\n".join(TABLES[page]()).rstrip() + "\n"


if __name__ == "__main__":
    for name in TABLES:
        (DOCS / name).write_text(written(name))
