"""raftkv knows each flag that etcd documents."""

import re
import subprocess

from raftkv_chaos.rigs.etcd import ETCD
from raftkv_cli.options.etcd_flags import ETCD_FLAGS

NAMES = [name for flags in ETCD_FLAGS for name in flags.names]


def test_every_documented_flag_of_etcd_is_listed_once() -> None:
    text = subprocess.run([ETCD, "--help"], capture_output=True, text=True, check=True).stdout
    documented = re.findall(r"^ +--([a-z0-9-]+)", text, re.MULTILINE)
    assert len(documented) >= 90
    assert set(documented) - set(NAMES) == set()
    assert len(NAMES) == len(set(NAMES))
