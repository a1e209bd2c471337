"""Runs the containers of a rendered chart without a kubelet, inside the private network, mount and process namespaces of its test.

Each member has a network namespace of its own, and its names are in /etc/hosts. Volumes and Secrets are folders:

    python -m tests.interop.kubernetes.pods FOLDER SCENARIO
"""

import json
import shlex
import shutil
import subprocess
import sys
import time
import urllib.request
import uuid
from contextlib import suppress
from pathlib import Path

import yaml

NETWORK = "10.0.0"


def run(command):
    subprocess.run(command.split(), check=True)


def containers(pod, kind="containers"):
    """The containers of a pod's spec, in whose mounts the name of a Secret replaces that of its volume."""
    secrets = {each["name"]: each["secret"]["secretName"] for each in pod.get("volumes", ()) if "secret" in each}
    for container in pod.get(kind, ()):
        for mount in container["volumeMounts"]:
            mount["name"] = secrets.get(mount["name"], mount["name"])
    return pod.get(kind, [])


class Pods:
    def __init__(self, folder, name="rendered"):
        self.folder = folder
        objects = {each["kind"]: each for each in yaml.safe_load_all((folder / f"{name}.yaml").read_text()) if each}
        self.name = objects["StatefulSet"]["metadata"]["name"]
        self.members = {f"{self.name}-{n}": f"{NETWORK}.{n + 2}" for n in range(objects["StatefulSet"]["spec"]["replicas"])}
        template = objects["StatefulSet"]["spec"]["template"]
        self.metrics_port = template["metadata"]["annotations"]["prometheus.io/port"]
        (self.member,) = containers(template["spec"])
        (self.backup,) = containers(objects["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]["spec"])
        self.init = containers(template["spec"], "initContainers")

    def connect(self):
        run("mount -t tmpfs tmpfs /run")
        run("ip link add bridge up type bridge")
        run(f"ip address add {NETWORK}.1/24 dev bridge")
        for pod, address in self.members.items():
            run(f"ip netns add {pod}")
            run(f"ip link add {pod} up master bridge type veth peer name eth0 netns {pod}")
            run(f"ip -n {pod} address add {address}/24 dev eth0")
            run(f"ip -n {pod} link set eth0 up")
            run(f"ip -n {pod} link set lo up")
        lines = [f"{ip} {pod}.{self.name}-peers {pod}.{self.name}-peers.default.svc" for pod, ip in self.members.items()]
        (self.folder / "hosts").write_text("\n".join([*lines, f"{NETWORK}.2 {self.name}", ""]))
        run(f"mount --bind {self.folder / 'hosts'} /etc/hosts")

    def start(self, container, pod, *, command=None, **options):
        def local(text):
            for mount in container.get("volumeMounts", ()):
                volume = self.folder / (pod if mount["name"] == "data" else mount["name"])
                volume.mkdir(exist_ok=True)
                text = text.replace(mount["mountPath"], str(volume))
            return text.replace("$(POD)", pod)

        def value(variable):
            if "value" in variable:
                return local(variable["value"])
            if secret := variable["valueFrom"].get("secretKeyRef"):
                return (self.folder / secret["name"] / secret["key"]).read_text()
            return pod if variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name" else uuid.uuid4().hex

        variables = {each["name"]: value(each) for each in container["env"]}
        network = ["ip", "netns", "exec", pod] if pod in self.members else []
        path = f"{Path(sys.executable).parent}:/usr/bin:/usr/sbin:/bin:/sbin"
        return subprocess.Popen(
            [*network, *map(local, command or container["command"])], env=variables | {"PATH": path}, **options
        )

    def wait_ready(self, pod):
        ports = {port["name"]: port["containerPort"] for port in self.member["ports"]}
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            request = self.member[probe]["httpGet"]
            while not responds(f"http://{self.members[pod]}:{ports[request['port']]}{request['path']}"):
                time.sleep(0.2)

    def raftkv(self, *words):
        """Runs a command with the variables of the backup's container. Returns its output, or None if it fails."""
        process = self.start(self.backup, "backups", command=["raftkv", *words], stdout=subprocess.PIPE, text=True)
        output, _ = process.communicate()
        return None if process.returncode else output

    def create(self, *pods):
        running = {pod: self.start(self.member, pod) for pod in pods}
        for pod in pods:
            self.wait_ready(pod)
        return running

    def member_ids(self):
        """A new member publishes its name in the background, and can be ready before that."""
        for _ in range(50):
            members = json.loads(self.raftkv("member", "list", "-w", "json"))["members"]
            if all("name" in each for each in members):
                return {each["name"]: each["ID"] for each in members}
            time.sleep(0.2)
        raise AssertionError(f"a member has not published its name: {members}")

    def wipe(self, pod, process):
        process.kill()
        process.wait()
        shutil.rmtree(self.folder / pod)


def responds(url):
    with suppress(OSError), urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=5):
        return True
    return False


def faults(folder):
    pods = Pods(folder)
    pods.connect()
    first, second, last = pods.members
    running = pods.create(*pods.members)
    sys.stdout.write(pods.raftkv("auth", "status"))
    assert pods.raftkv("put", "greeting", "kept")

    # A volume is lost.
    pods.wipe(last, running[last])
    running |= pods.create(last)

    # A scale-down keeps the volume, and a scale-up finds it.
    while not pods.raftkv("member", "remove", f"{pods.member_ids()[last]:x}"):
        time.sleep(1)
    running[last].wait()
    running |= pods.create(last)
    assert len(pods.member_ids()) == 3

    # A restore refuses a volume with data, runs once on an empty one, and its member grows into a cluster.
    assert pods.start(pods.backup, "backups").wait() == 0
    (snapshot,) = (folder / "backups").glob("*.snapshot")
    snapshot.rename(snapshot.with_name("chosen.snapshot"))
    assert pods.raftkv("put", "greeting", "newer")
    restored = Pods(folder, "restore")
    assert restored.start(*restored.init, first).wait() == 1
    for pod, process in running.items():
        pods.wipe(pod, process)
    for _ in range(2):
        assert restored.start(*restored.init, first).wait() == 0
    grown = Pods(folder, "grown")
    running = restored.create(first) | grown.create(second, last)
    assert len(grown.member_ids()) == 3
    sys.stdout.write(grown.raftkv("get", "greeting"))
    sys.stdout.write(grown.raftkv("auth", "status"))


def manual(folder):
    """Runs the lines of the file `exec` in the first member's pod, then a client in each pod of trainers.yaml, a scrape and a backup."""
    pods = Pods(folder)
    pods.connect()
    pods.create(*pods.members)
    first = next(iter(pods.members))
    for line in (folder / "exec").read_text().splitlines():
        assert pods.start(pods.member, first, command=shlex.split(line)).wait() == 0, line

    for trainer in yaml.safe_load_all((folder / "trainers.yaml").read_text()):
        (container,) = containers(trainer["pod"])
        for endpoint in trainer["endpoints"].split(","):
            command = ["raftkv", f"--endpoints={endpoint}", "put", "/raftkv/store/key", "value"]
            assert pods.start(container, "trainer", command=command).wait() == 0, endpoint
        assert pods.start(container, "trainer", command=[*command[:-2], "/other", "value"]).wait() == 1

    for address in pods.members.values():
        assert responds(f"http://{address}:{pods.metrics_port}/metrics")
    assert pods.start(pods.backup, "backups").wait() == 0


if __name__ == "__main__":
    {"faults": faults, "manual": manual}[sys.argv[2]](Path(sys.argv[1]))
