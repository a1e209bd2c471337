"""Run beat on several machines, and one sends the tasks: CELERY_BROKER_URL=... celery -A celery_app beat -l info

The time of each task's last run is in the cluster, so a new leader does not repeat what the previous one has sent. It is written
first, with the fencing token: a run is never sent twice, and is skipped if the leader fails between the two steps.
"""
# ruff: noqa: INP001 (a program, not a package)

import logging
from datetime import datetime

from celery import Celery
from celery.beat import ScheduleEntry, Scheduler

from raftkv.client import BlockingClient, BlockingLeadership, Put
from raftkv.errors import RaftKVError

log = logging.getLogger(__name__)
client = BlockingClient()
elector = client.elector("example/scheduler", ttl=5, disconnect_grace=0.5)


class ElectedScheduler(Scheduler):  # type: ignore[misc]  # Celery has no types
    """Sends tasks only while this process leads."""

    def setup_schedule(self) -> None:
        super().setup_schedule()
        elector.start()

    def tick(self, *_: object, **__: object) -> float:
        """Returns the seconds until the next call."""
        with elector.working() as leadership:
            if leadership is None:
                return 0.5
            try:
                for entry in (self.schedule or {}).values():
                    self.send_if_due(entry, leadership)
            except RaftKVError as error:
                log.warning("not written: %s", error)
        return 0.5

    def send_if_due(self, entry: ScheduleEntry, leadership: BlockingLeadership) -> None:
        key = f"example/{entry.name}"
        if last := client.get(key):
            entry.last_run_at = datetime.fromisoformat(last.value.decode())
        is_due, _ = entry.is_due()
        if is_due:
            written = leadership.txn(success=[Put(key, app.now().isoformat())])
            log.info("wrote revision %d with token %s", written.header.revision, leadership.token.encode())
            self.apply_entry(entry, self.producer)

    def close(self) -> None:
        elector.stop()
        super().close()


app = Celery("example")
app.conf.beat_scheduler = "celery_app:ElectedScheduler"
app.conf.beat_schedule = {"report": {"task": "celery_app.report", "schedule": 2.0}}


@app.task
def report() -> None:
    log.info("building the report")
