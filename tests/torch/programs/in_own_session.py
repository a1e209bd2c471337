"""`in_own_session.py MODULE ARGUMENTS`: runs a forked agent or worker in a new session, as one that is not forked has.

Linux shares the CPU between sessions. On a busy machine, all processes of one preloaded server would get the time of one.
"""

import os
import runpy
import sys
from contextlib import suppress

while os.getsid(0) != os.getpid():
    with suppress(PermissionError):  # the server may have just made this process a group leader again
        os.setpgid(0, os.getppid())
        os.setsid()
del sys.argv[0]
runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
