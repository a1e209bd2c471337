"""Runs the containers of a rendered chart without a kubelet, inside the private network, mount and process namespaces of its test.

Each member has a network namespace of its own, and its names are in /etc/hosts. Volumes are folders: python -m tests.kubernetes.pods FOLDER
"""

import shutil
import subprocess
import sys
import time
import urllib.request
from contextlib import suppress
from pathlib import Path

import yaml

PASSWORD = "two words: $ecret"
NETWORK = "10.0.0"


def run(command):
    subprocess.run(command.split(), check=True)


class Pods:
    def __init__(self, folder):
        self.folder = folder
        objects = {each["kind"]: each for each in yaml.safe_load_all((folder / "rendered.yaml").read_text()) if each}
        self.name = objects["StatefulSet"]["metadata"]["name"]
        self.members = {f"{self.name}-{n}": f"{NETWORK}.{n + 2}" for n in range(objects["StatefulSet"]["spec"]["replicas"])}
        (self.member,) = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
        (self.backup,) = objects["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
        self.hooks = objects["Job"]["spec"]["template"]["spec"]["containers"] if "Job" in objects else []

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

    def start(self, container, pod, *, command=None):
        def local(text):
            for mount in container.get("volumeMounts", ()):
                volume = self.folder / ("tls" if mount["name"] == "tls" else pod)
                volume.mkdir(exist_ok=True)
                text = text.replace(mount["mountPath"], str(volume))
            return text.replace("$(POD)", pod)

        given = {"POD": pod, "RAFTKV_PASSWORD": PASSWORD}
        variables = {
            each["name"]: local(each["value"]) if "value" in each else given[each["name"]] for each in container["env"]
        }
        network = ["ip", "netns", "exec", pod] if pod in self.members else []
        path = f"{Path(sys.executable).parent}:/usr/bin:/usr/sbin:/bin:/sbin"
        return subprocess.Popen([*network, *map(local, command or container["command"])], env=variables | {"PATH": path})

    def wait_ready(self, pod):
        ports = {port["name"]: port["containerPort"] for port in self.member["ports"]}
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            request = self.member[probe]["httpGet"]
            while not responds(f"http://{self.members[pod]}:{ports[request['port']]}{request['path']}"):
                time.sleep(0.2)

    def raftkv(self, *words):
        """Runs a command with the variables of the backup's container."""
        return self.start(self.backup, "backups", command=["raftkv", *words]).wait()


def responds(url):
    with suppress(OSError), urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=5):
        return True
    return False


def main(folder):
    pods = Pods(folder)
    pods.connect()
    running = {pod: pods.start(pods.member, pod) for pod in pods.members}
    for hook in pods.hooks * 2:  # an install, then an upgrade
        assert pods.start(hook, "hook").wait() == 0
    for pod in pods.members:
        pods.wait_ready(pod)
    assert pods.raftkv("put", "greeting", "kept") == 0

    pod, process = running.popitem()
    process.kill()
    process.wait()
    shutil.rmtree(folder / pod)
    running[pod] = pods.start(pods.member, pod)
    pods.wait_ready(pod)

    assert pods.start(pods.backup, "backups").wait() == 0
    assert pods.raftkv("get", "greeting") == pods.raftkv("auth", "status") == 0


if __name__ == "__main__":
    main(Path(sys.argv[1]))
