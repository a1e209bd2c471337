"""One of all workers on all machines runs the periodic work: gunicorn django_app --workers 2 [--preload] [-k gevent]

gunicorn.conf.py starts and stops the elector in each worker.
"""
# ruff: noqa: INP001 (a program, not a package)

import logging

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpRequest, JsonResponse
from django.urls import path

from raftkv.client import BlockingClient, BlockingLeadership, Put
from raftkv.errors import RaftKVError

logging.basicConfig(level=logging.INFO)
log = logging.getLogger(__name__)


def database_time() -> str:
    with connection.cursor() as cursor:
        return str(cursor.execute("SELECT CURRENT_TIMESTAMP").fetchone()[0])


def schedule(leadership: BlockingLeadership) -> None:
    """Runs on the leader, in a thread or greenlet of its own, until the end of its term."""
    while not leadership.ended.wait(1):
        try:
            written = leadership.txn(success=[Put("example/report", database_time())])
            log.info("wrote revision %d with token %s", written.header.revision, leadership.token.encode())
        except RaftKVError as error:
            log.warning("not written: %s", error)


client = BlockingClient()
config = client.live_config("example/config/", {"page_size": 20}, keep_last_good=True)
config.open()
# disconnect_grace replaces a killed leader in 0.5 s, but also one whose connection broke: so the writes above are fenced.
elector = client.elector("example/scheduler", ttl=5, disconnect_grace=0.5, on_started_leading=schedule)


def index(_: HttpRequest) -> JsonResponse:
    return JsonResponse({"leader": elector.status.is_leader, "page_size": config.get_int("page_size"), "time": database_time()})


urlpatterns = [path("", index)]
settings.configure(ROOT_URLCONF=__name__, DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
application = get_wsgi_application()
