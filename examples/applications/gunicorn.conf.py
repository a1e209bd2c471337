"""Makes each worker of django_app.py a candidate. Started at import, the elector would run in the master with --preload."""
# ruff: noqa: INP001 (a program, not a package)

import sys

if "gevent" in sys.argv and "--preload" in sys.argv:  # otherwise all greenlets would share Django's connection to the database
    from gevent import monkey

    monkey.patch_all()


def post_worker_init(_worker: object) -> None:
    sys.modules["django_app"].elector.start()


def worker_exit(_server: object, _worker: object) -> None:
    if app := sys.modules.get("django_app"):  # a worker may exit before it has loaded the application
        app.elector.stop()
