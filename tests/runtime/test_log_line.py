import os
import subprocess
import sys

import pytest

from raftkv._runtime.log_line import log_line


def test_a_line_names_raftkv(capsys):
    log_line("saved")
    assert capsys.readouterr().err == "raftkv: saved\n"


@pytest.mark.parametrize("before", ["pass", "sys.stderr.close()", "sys.stderr = None"])
def test_a_program_whose_log_has_no_reader_goes_on_and_exits_with_0(before):
    reader, writer = os.pipe()
    os.close(reader)
    program = (
        f"import sys; from raftkv._runtime.log_line import log_line; {before}; log_line('a'); log_line('b'); print('went on')"
    )
    environment = os.environ | {"PYTHONUNBUFFERED": ""}
    ended = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=writer, env=environment, check=False)
    os.close(writer)
    assert (ended.returncode, ended.stdout) == (0, b"went on\n")
