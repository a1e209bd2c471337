"""JobStatus is the name of the class. Standing remains its alias, and the name of the message on the wire."""

from raftkv.client import JobStatus
from raftkv.pb import rendezvous


def test_a_status_in_a_response_is_a_job_status():
    status = rendezvous.RendezvousResponse.FromString(b"\x12\x00").standing
    assert type(status) is JobStatus is rendezvous.JobStatus is rendezvous.Standing
    assert JobStatus.__name__ == JobStatus.__qualname__ == "JobStatus"
    assert status.DESCRIPTOR.full_name == "raftkv.v1.Standing"
