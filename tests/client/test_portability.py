"""The client on a system without fork and without the signals of POSIX, such as Windows."""

from tests.client.programs import run
from tests.client.targets import at_raftkv


@at_raftkv
def test_the_client_needs_nothing_that_windows_lacks(endpoint, prefix):
    output = run(f"""
        import asyncio, os, pkgutil, signal, socket, subprocess, sys, time  # these choose by the platform, which stays Linux

        for name in "register_at_fork fork killpg getuid geteuid getpgid setsid uname statvfs posix_fadvise O_NONBLOCK".split():
            delattr(os, name)
        for name in dir(signal):
            if name.startswith("SIG") and name[3:] not in "ABRT FPE ILL INT SEGV TERM _DFL _IGN".split():
                delattr(signal, name)
        del signal.pthread_sigmask, signal.pthread_kill, signal.setitimer, signal.alarm
        del time.clock_gettime, time.CLOCK_BOOTTIME, time.CLOCK_MONOTONIC
        sys.modules.update(dict.fromkeys(["fcntl", "resource", "pwd", "grp", "termios"]))

        import raftkv.client, raftkv.recipes
        for package in (raftkv.client, raftkv.recipes):
            for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
                __import__(module.name)
        with raftkv.client.BlockingClient({endpoint!r}, timeout=30) as client, client.lock({prefix!r}) as held:
            print(held.verify())
    """)
    assert output == "True\n"
