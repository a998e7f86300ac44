"""Installs the Helm chart, and uses claims from real pods."""
import json
import os
import re
import signal
import subprocess

from compose import Compose
from harness import artifact, run, wait_until
from kubernetes import Kubernetes, apply, get, kubectl

# Each line is acknowledged on the pod's output only after its fsync. The descriptor stays open, and any error ends the pod.
WRITER = """set -e; exec 3>>/data/log; i=0
    while [ ! -e /tmp/stop ]; do i=$((i + 1)); echo $i >&3; echo $i >/data/file$i; sync /data/log /data/file$i; echo $i; sleep 0.1; done"""


def helm(**values):
    run("helm", "upgrade", "--install", "mooseng", artifact("*.tgz"), "--reuse-values", "-f", "-", input=json.dumps(values))


def install(machine):
    cluster = Compose(machine)
    kubernetes = Kubernetes(machine)
    helm(token=cluster.grant("k8s", "squash=none", "quotas", "deny=mkdev"))
    return cluster, kubernetes


def claim(name, size, **fields):
    spec = {"storageClassName": "mooseng", "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": size}}}
    apply("PersistentVolumeClaim", name, spec={**spec, **fields})


def bound(name):
    """The name of the claim's PersistentVolume."""
    wait_until(f"{name} is bound", lambda: get("pvc", name)["status"]["phase"] == "Bound")
    return get("pvc", name)["spec"]["volumeName"]


def pod(name, node, claim_name, script="sleep inf", security=None, propagation="None", read_only=False):
    mount = {"name": "data", "mountPath": "/data", "mountPropagation": propagation}
    container = {"name": "main", "image": "busybox:test", "command": ["sh", "-c", script], "volumeMounts": [mount]}
    apply("Pod", name, spec={
        "containers": [container],
        "nodeSelector": {"kubernetes.io/hostname": node},
        "restartPolicy": "Never",
        "securityContext": security,
        "terminationGracePeriodSeconds": 0,
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim_name, "readOnly": read_only}}],
    })


def wait_for(*names):
    for name in names:
        wait_until(f"{name} runs", lambda: get("pod", name)["status"]["phase"] == "Running")


def attempt(name, script):
    return subprocess.run(["kubectl", "exec", name, "--", "sh", "-ec", script], capture_output=True, text=True)


def sh(name, script):
    done = attempt(name, script)
    assert done.returncode == 0, (name, script, done.stderr)
    return done.stdout


def fails(name, script, error):
    done = attempt(name, script)
    assert done.returncode != 0 and error in done.stderr, (name, script, done)


def own_pod(part, node=None):
    """The chart's pod for this part, once it runs."""
    def find():
        pods = get("pods", f"--selector=app.kubernetes.io/component={part}") or {"items": []}
        running = [one for one in pods["items"] if one["status"]["phase"] == "Running" and "deletionTimestamp" not in one["metadata"]]
        return next((one["metadata"]["name"] for one in running if node in (None, one["spec"]["nodeName"])), None)
    return wait_until(f"the {part} runs", find)


def kill(pattern):
    """Kills the processes of this case whose command line matches."""
    for process in run("pgrep", "-f", pattern).split():
        os.kill(int(process), signal.SIGKILL)


def wait_for_event(name, text, kind="pvc"):
    wait_until(f"{name} has an event with {text}", lambda: text in kubectl("events", "--for", f"{kind}/{name}"))


def claims(machine):
    cluster, kubernetes = install(machine)
    export = cluster.files / "k8s"
    claim("shared", "16Mi")
    claim("other", "1.5Mi")
    pod("one", "node1", "shared")
    pod("two", "node2", "shared", security={"runAsUser": 1000, "runAsGroup": 1000, "supplementalGroups": [77]})
    pod("stranger", "node1", "other")
    wait_for("one", "two", "stranger")
    shared = bound("shared")

    # Two nodes and a mount share one tree.
    sh("two", "echo hello >/data/greeting")
    assert sh("one", "cat /data/greeting") == (export / shared / "greeting").read_text() == "hello\n"
    sh("one", "mkdir -m 700 /data/team")
    fails("two", "touch /data/team/a", "Permission denied")
    sh("one", "chgrp 77 /data/team; chmod 770 /data/team")
    sh("two", "touch /data/team/a")

    # A claim sees no other.
    assert sh("stranger", "ls -A /data") == ""
    assert sh("stranger", "ls /data/..") == sh("stranger", "ls /")
    assert shared not in sh("stranger", "cat /proc/self/mountinfo")
    fails("stranger", "mknod /data/disk b 8 0", "not permitted")
    # Nor does a user of another mount.
    look = subprocess.run(["cat", f"k8s/{shared}/greeting"], cwd=cluster.files, user=1000, capture_output=True, text=True)
    assert "Permission denied" in look.stderr, look
    claim("thief", "1Mi", volumeName=shared)
    claim("stolen", "16Mi", dataSource={"kind": "PersistentVolumeClaim", "name": "thief"})
    wait_for_event("stolen", "name a bound claim")
    claim("block", "1Mi", volumeMode="Block")
    wait_for_event("block", "use volumeMode Filesystem")

    # It cannot exceed its size, until it is expanded.
    fill = "dd if=/dev/urandom of=/data/large bs=1M count=24 conv=fsync"
    assert sh("one", "df -k /data | tail -1").split()[-5] == "16384"
    # Removed files count while they are open, also after their directory is gone.
    ten = "dd if=/dev/zero bs=1M count=10 conv=fsync"
    hide = f"mkdir /data/gone; exec 3>/data/gone/a 4>/data/gone/b; rm -r /data/gone; {ten} >&3 || exit 0; {ten} >&4"
    fails("one", hide, "quota exceeded")
    wait_until("the closed files are freed", lambda: int(sh("one", "df -k /data | tail -1").split()[-4]) < 4096)
    sh("one", f"for n in 1 2 3; do {ten} of=/data/ten && rm /data/ten || exit 1; done")
    fails("one", fill, "quota exceeded")
    assert (export / shared / "large").stat().st_size <= 16 << 20
    claim("shared", "32Mi")
    wait_until("the claim has grown", lambda: get("pvc", "shared")["status"]["capacity"]["storage"] == "32Mi")
    assert get("pv", shared)["spec"]["capacity"]["storage"] == "32Mi"
    sh("one", fill)
    metric = 'kubelet_volume_stats_capacity_bytes{namespace="default",persistentvolumeclaim="shared"} 3.3554432e+07'
    wait_until("kubelet has statistics", lambda: metric in kubectl("get", "--raw", "/api/v1/nodes/node1/proxy/metrics"))

    # A clone, and a static PersistentVolume.
    claim("clone", "32Mi", dataSource={"kind": "PersistentVolumeClaim", "name": "shared"})
    pod("cloned", "node2", "clone")
    (export / "sets/photos").mkdir(parents=True)
    (export / "sets/photos/cat").write_text("cat")
    apply("PersistentVolume", "photos", spec={
        "accessModes": ["ReadWriteMany"],
        "capacity": {"storage": "1Gi"},
        "csi": {"driver": "mooseng", "volumeHandle": "sets/photos"},
        "mountOptions": ["ro"],
        "persistentVolumeReclaimPolicy": "Delete",
    })
    claim("photos", "1Gi", storageClassName="", volumeName="photos")
    pod("reader", "node1", "photos", read_only=True)
    pod("vandal", "node2", "photos")
    wait_for("cloned", "reader")
    wait_for_event("vandal", "set `readOnly: true`", "pod")
    assert sh("cloned", "md5sum /data/large") == sh("one", "md5sum /data/large")
    assert sh("reader", "cat /data/cat") == "cat"
    fails("reader", "touch /data/dog", "Read-only")
    # crun sets the flags of a container's copy anew, so look at the node's.
    assert "/photos/mount fuse.mooseng ro,nosuid,nodev" in run(*kubernetes.nodes["node1"], "cat", "/proc/mounts")
    sh("cloned", "rm /data/large")
    sh("one", "test -e /data/large; touch /data/writable")

    # Deletion, also of the PersistentVolume first. It spares retained and static ones.
    clone = bound("clone")
    kubectl("patch", "pv", clone, "-p", '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}')
    kubectl("delete", "pv", bound("other"), "--wait=false")
    kubectl("delete", "pod", "one", "two", "stranger", "cloned", "reader", "vandal")
    kubectl("delete", "pvc", "clone")
    # Another claim takes over the retained one, and grows.
    kubectl("patch", "pv", clone, "-p", '{"spec": {"claimRef": null}}')
    claim("heir", "32Mi", volumeName=clone)
    bound("heir")
    claim("heir", "48Mi", volumeName=clone)
    wait_until("the heir has grown", lambda: get("pvc", "heir")["status"]["capacity"]["storage"] == "48Mi")
    kubectl("delete", "pvc", "--all")
    wait_until("two are left", lambda: {one["metadata"]["name"] for one in get("pv")["items"]} == {clone, "photos"})
    kubectl("delete", "pv", "--all", "--timeout=1m")
    assert set(os.listdir(export)) == {clone, "sets"} and (export / "sets/photos/cat").exists()
    for on_node in kubernetes.nodes.values():
        wait_until("no claim is mounted", lambda: not re.search(r"kubelet/(pods|\S+/stage)\S* fuse", run(*on_node, "cat", "/proc/mounts")))


def failures(machine):
    cluster, _ = install(machine)
    claim("log", "64Mi")
    pod("writer", "node1", "log", WRITER)
    pod("follower", "node1", "log", propagation="HostToContainer")
    pod("leaver", "node1", "log", propagation="HostToContainer")
    pod("remote", "node2", "log")
    wait_for("writer", "follower", "leaver", "remote")

    def acknowledged():
        return len(kubectl("logs", "writer").split())

    def goes_on():
        goal = acknowledged() + 10
        wait_until("the writer goes on", lambda: acknowledged() >= goal or get("pod", "writer")["status"]["phase"] != "Running")
        assert get("pod", "writer")["status"]["phase"] == "Running", kubectl("logs", "--tail=3", "writer")

    # The driver, the provisioner and a leader die at once.
    goes_on()
    leader = cluster.leader()
    kill("^mooseng-csi ")
    cluster.kill(leader)
    claim("late", "1Mi")
    goes_on()
    kubectl("delete", "pod", own_pod("driver", "node1"))
    pod("late", "node1", "late")
    wait_for("late")
    cluster.start(leader)
    cluster.wait_for_health()
    goes_on()

    # The Secret and each node's copy follow a rotation of the CA.
    first = get("secret", "mooseng-credential")["data"]["mount.pem"]
    cluster.mooseng("security", "ca", "rotate", "--yes")
    wait_until("the Secret is renewed", lambda: get("secret", "mooseng-credential")["data"]["mount.pem"] != first)
    goes_on()

    sh("writer", "touch /tmp/stop")
    wait_until("the writer ends", lambda: get("pod", "writer")["status"]["phase"] == "Succeeded")
    lines = kubectl("logs", "writer")
    assert sh("remote", "cat /data/log") == lines
    assert sh("remote", f"for i in $(seq {acknowledged()}); do cat /data/file$i; done") == lines

    # The mount dies while no driver runs, and is then replaced.
    def recovers():
        wait_until("the follower recovers", lambda: attempt("follower", "stat -f /data >/dev/null; cat /data/log").stdout == lines)

    kill("^mooseng-csi node")
    kill("^mooseng mount ")
    recovers()
    fails("late", "touch /data/new", "not connected")
    kubectl("delete", "pod", own_pod("mount", "node1"))
    recovers()
    leaver = get("pod", "leaver")["metadata"]["uid"]
    kubectl("delete", "pod", "leaver", "late")
    driver = own_pod("driver", "node1")
    wait_until("the leaver is unmounted", lambda: leaver not in sh(driver, "cat /proc/mounts"))
    sh("follower", "touch /data/still")
    pod("late", "node1", "late")
    wait_for("late")
    sh("late", "touch /data/again")


def servers(machine):
    """The steps of the manual for a cluster inside Kubernetes."""
    kubernetes = Kubernetes(machine)
    for on_node in kubernetes.nodes.values():
        run(*on_node, "mkdir", "/opt/disk")
    kubectl("label", "nodes", "--all", "mooseng/server=true")
    helm(servers={"enabled": True, "first": "node1", "disks": ["/opt/disk"]})

    def operator(command):
        return wait_until(command, lambda: attempt(own_pod("servers", "node1"), command).stdout)

    def token(command):
        return re.search(r"mooseng1\.\S+", operator(command))[0]

    def wait_for_health():
        wait_until("both hosts serve", lambda: "2 of 2 alive" in operator("mooseng status"))

    helm(servers={"token": token("mooseng token create host")})
    wait_for_health()
    operator("mooseng debug ns mkdir --mode 700 /k8s; echo done")
    helm(token=token("mooseng export create k8s /k8s rw squash=none quotas deny=mkdev"))
    claim("data", "8Mi")
    pod("one", "node1", "data")
    pod("two", "node2", "data")
    wait_for("one", "two")
    sh("one", "dd if=/dev/urandom of=/data/file bs=1M count=4 conv=fsync")

    # New pods use the nodes' files, and join no second time.
    kubectl("delete", "pods", "--selector=app.kubernetes.io/component=servers")
    wait_for_health()
    assert len(re.findall(r"(?m)^node\d ", operator("mooseng host ls"))) == 2
    assert sh("two", "md5sum /data/file") == sh("one", "md5sum /data/file")
