"""What a cluster does without kubelets: each request of kubectl goes through the real API server to three raftkv nodes."""

import json

import pytest

from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Failure

pytestmark = pytest.mark.exhaustive


def config_map(name, **data):
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}


def stored(storage, key):
    """An object as the API server has written it."""
    (found,) = storage.nodes[0].caller.ask(rpc.RangeRequest(key=f"/registry/{key}".encode())).kvs
    return found


def test_a_deployment_becomes_pods_on_a_node(plane, namespace):
    node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "machine"}}
    plane.apply(node)
    resources = {"cpu": "8", "memory": "8Gi", "pods": "10"}
    ready = {"type": "Ready", "status": "True", "reason": "Test", "message": "", "lastHeartbeatTime": "2100-01-01T00:00:00Z"}
    status = {"status": {"capacity": resources, "allocatable": resources, "conditions": [ready]}}
    plane.kubectl("patch", "node", "machine", "--subresource=status", "--patch", json.dumps(status))
    plane.kubectl("create", "deployment", "web", "--image=web", "--replicas=3", "-n", namespace)

    def scheduled():
        pods = plane.get("pods", "-n", namespace)["items"]
        return [pod["spec"].get("nodeName") for pod in pods] == ["machine"] * 3

    plane.wait_until(scheduled, "three pods are on the node")
    plane.kubectl("scale", "deployment", "web", "--replicas=1", "-n", namespace)
    plane.wait_until(lambda: plane.get("replicasets", "-n", namespace)["items"][0]["status"]["replicas"] == 1, "one replica")


def test_a_namespace_ends_with_everything_in_it(plane, namespace):
    plane.apply(*(config_map(f"c{number}") for number in range(5)), namespace=namespace)
    plane.kubectl("delete", "namespace", namespace, "--timeout=50s")
    assert plane.try_kubectl("get", "configmap", "c1", "-n", namespace).returncode == 1


def test_a_list_in_chunks_is_whole(plane, namespace):
    names = [f"c{number:03}" for number in range(120)]
    plane.apply(*map(config_map, names), namespace=namespace)
    listed = plane.kubectl("get", "configmaps", "-n", namespace, "--chunk-size=7", "-oname").split()
    assert [name for name in listed if "kube-root-ca" not in name] == [f"configmap/{name}" for name in names]


def test_a_watch_shows_each_change(plane, namespace):
    watch = plane.follow("get", "configmaps", "-n", namespace, "--watch", "--output-watch-events", "--no-headers")

    def shown():
        events = [line.split() for line in watch.log.read_text().splitlines()]
        return [event for event, name, *_ in events if name == "c"]

    plane.apply(config_map("c", k="1"), namespace=namespace)
    plane.wait_until(lambda: shown() == ["ADDED"], "the watch shows the new object")
    plane.apply(config_map("c", k="2"), namespace=namespace)
    plane.kubectl("delete", "configmap", "c", "-n", namespace)
    plane.wait_until(lambda: shown() == ["ADDED", "MODIFIED", "DELETED"], "the watch shows each change")
    watch.end()


def watched(plane, namespace, query):
    """The events of a watch on the config maps of a namespace, until its timeout."""
    path = f"/api/v1/namespaces/{namespace}/configmaps?watch=1&allowWatchBookmarks=true&{query}"
    return [json.loads(line) for line in plane.kubectl("get", f"--raw={path}").splitlines()]


def test_a_watch_begins_with_what_is_there(plane, namespace):
    plane.apply(config_map("c"), namespace=namespace)
    events = watched(plane, namespace, "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&timeoutSeconds=3")
    end = next(event for event in events if event["type"] == "BOOKMARK")
    assert end["object"]["metadata"]["annotations"] == {"k8s.io/initial-events-end": "true"}
    assert "c" in [event["object"]["metadata"]["name"] for event in events[: events.index(end)]]


def test_a_quiet_watch_learns_how_far_it_is(plane, namespace):
    """By the progress notifications of the storage: no config map changes meanwhile."""
    plane.kubectl("create", "serviceaccount", "other", "-n", namespace)
    revision = plane.get("serviceaccount", "other", "-n", namespace)["metadata"]["resourceVersion"]
    *_, last = watched(plane, namespace, "timeoutSeconds=12")
    assert last["type"] == "BOOKMARK"
    assert int(last["object"]["metadata"]["resourceVersion"]) >= int(revision)


def test_a_secret_is_encrypted_at_rest(plane, storage, namespace):
    plane.kubectl("create", "secret", "generic", "s", "--from-literal=k=hidden", "-n", namespace)
    assert stored(storage, f"secrets/{namespace}/s").value.startswith(b"k8s:enc:aescbc:v1:first:")
    assert plane.get("secret", "s", "-n", namespace)["data"] == {"k": "aGlkZGVu"}


def test_server_side_apply_keeps_the_fields_of_others(plane, namespace):
    plane.apply(config_map("c", mine="1"), namespace=namespace, manager="me")
    plane.apply(config_map("c", yours="1"), namespace=namespace, manager="you")
    assert plane.get("configmap", "c", "-n", namespace)["data"] == {"mine": "1", "yours": "1"}
    refused = plane.try_kubectl(
        "apply", "--server-side", "--field-manager=you", "-n", namespace, "-f-", text=json.dumps(config_map("c", mine="2"))
    )
    assert 'conflict with "me": .data.mine' in refused.stderr


def test_objects_of_a_new_kind_end_after_their_finalizer(plane, namespace):
    schema = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    names = {"plural": "jobs", "singular": "job", "kind": "TrainingJob"}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    spec = {"group": "example.org", "scope": "Namespaced", "names": names, "versions": [version]}
    plane.apply(
        {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": "jobs.example.org"},
            "spec": spec,
        }
    )
    plane.kubectl("wait", "--for=condition=Established", "crd/jobs.example.org")
    metadata = {"name": "j", "finalizers": ["example.org/checkpoint"]}
    job = {"apiVersion": "example.org/v1", "kind": "TrainingJob", "metadata": metadata, "steps": 10}
    plane.apply(job, namespace=namespace)
    plane.kubectl("delete", "jobs.example.org", "j", "-n", namespace, "--wait=false")
    assert plane.get("jobs.example.org", "j", "-n", namespace)["metadata"]["deletionTimestamp"]
    patch = json.dumps({"metadata": {"finalizers": None}})
    plane.kubectl("patch", "jobs.example.org", "j", "-n", namespace, "--type=merge", "--patch", patch)
    plane.wait_until(lambda: plane.get("jobs.example.org", "-n", namespace)["items"] == [], "the object has ended")
    plane.kubectl("delete", "crd", "jobs.example.org")


@pytest.mark.parametrize("name", ["kube-controller-manager", "kube-scheduler"])
def test_the_leader_of_an_election_renews_its_lease(plane, name):
    def renewals():
        found = plane.try_kubectl("get", "lease", name, "-n", "kube-system", "-ojsonpath={.spec.renewTime}")
        if found.stdout:
            seen.add(found.stdout)
        return len(seen)

    seen = set()
    plane.wait_until(lambda: renewals() > 1, "the lease is renewed")


def test_events_end_with_their_lease(plane, storage, namespace):
    event = {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": "e"},
        "involvedObject": {"kind": "Namespace", "name": namespace, "namespace": namespace},
        "reason": "Test",
        "type": "Normal",
    }
    plane.apply(event, namespace=namespace)
    assert stored(storage, f"events/{namespace}/e").lease
    plane.wait_until(lambda: plane.get("events", "-n", namespace)["items"] == [], "the event has ended")


def test_the_api_server_compacts(plane, storage):
    caller = storage.nodes[0].caller
    revision = caller.ask(rpc.RangeRequest(key=b"k")).header.revision

    def compacted():
        answer = caller.call(rpc.RangeRequest(key=b"k", revision=revision))
        return isinstance(answer, Failure) and "compacted" in answer.details

    plane.apply(config_map("later"))
    plane.wait_until(compacted, "the history is compacted")


def test_lists_are_read_from_the_watch_cache(plane):
    """The API server asks for the progress of its watches instead of reading each list from the storage."""
    plane.apply(config_map("cached"))
    plane.get("configmaps")
    metrics = plane.kubectl("get", "--raw=/metrics").splitlines()
    reads = [line for line in metrics if line.startswith("apiserver_watch_cache_consistent_read_total{")]
    assert any('fallback="false"' in line and 'success="true"' in line for line in reads), reads
    assert not any('success="false"' in line for line in reads)


def test_a_storage_version_migration_succeeds(plane, namespace):
    plane.kubectl("create", "secret", "generic", "s", "-n", namespace)
    migration = {
        "apiVersion": "storagemigration.k8s.io/v1alpha1",
        "kind": "StorageVersionMigration",
        "metadata": {"name": "secrets"},
        "spec": {"resource": {"group": "", "version": "v1", "resource": "secrets"}},
    }
    plane.apply(migration)
    plane.kubectl("wait", "--for=condition=Succeeded", "storageversionmigration/secrets", "--timeout=90s")
