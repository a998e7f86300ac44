"""Calls the driver as a sidecar or another orchestrator would, and repeats each call."""
import json
import os
import re
import subprocess
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from compose import Compose
from harness import run, wait_until
from kubernetes import start

MIB = 1 << 20
SHARED = {"mount": {}, "accessMode": {"mode": "MULTI_NODE_MULTI_WRITER"}}
CLASSES = ["classes=copies=2:copies=3:acme"]
BLOCK = {"block": {}, "accessMode": {"mode": "SINGLE_NODE_WRITER"}}


def published_descriptors(kubelet):
    """The published csi.proto, which kubelet contains. So the test also checks the field numbers of our own."""
    data = kubelet.read_bytes()
    for found in re.finditer(b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\xff", data):
        try:
            descriptor = zlib.decompressobj(wbits=31).decompress(data[found.start():found.start() + 50_000])
        except zlib.error:
            continue
        if b"spec/csi.proto" in descriptor[:100]:
            return descriptor
    raise AssertionError("kubelet has no descriptor of CSI")


def as_set(descriptor):
    """A FileDescriptorSet of one file."""
    length = len(descriptor)
    return b"\x0a" + bytes([length & 127 | 128, length >> 7 & 127 | 128, length >> 14]) + descriptor


class Socket:
    def __init__(self, machine, name, *flags):
        self.path = machine.home / f"{name}.sock"
        self.protoset = machine.home / "csi.protoset"
        start(machine.home, name, machine.driver, *flags, f"--socket={self.path}")
        wait_until(f"{name} listens", self.path.exists)

    def once(self, method, request):
        command = ["grpcurl", "-plaintext", "-protoset", self.protoset, "-d", "@", f"unix://{self.path}", f"csi.v1.{method}"]
        done = subprocess.run(command, input=json.dumps(request), capture_output=True, text=True)
        code = re.search(r"Code: (\w+)", done.stderr)
        assert code or done.returncode == 0, done.stderr
        return code[1] if code else json.loads(done.stdout)

    def call(self, method, **request):
        """The reply, or the name of the error's code."""
        first = self.once(method, request)
        second = self.once(method, request)
        assert first == second, (method, request, first, second)
        return first

    def create(self, name, size, capability=SHARED, **more):
        capacity = {"requiredBytes": size, "limitBytes": size}
        return self.call("Controller/CreateVolume", name=name, capacityRange=capacity, volumeCapabilities=[capability], **more)


def mount_export(machine, token, point):
    credential = machine.home / f"{point.parent.name}.pem"
    point.mkdir(parents=True)
    run(machine.binary, "mount", "--background", f"--credential={credential}", f"--state={machine.home}/state", token, point)
    return credential


def calls(machine):
    cluster = Compose(machine)
    cluster.mooseng("security", "key", "create", "acme")
    cluster.mooseng("class", "create", "acme", "copies=2", "--key", "acme")
    home = machine.home
    imports = "".join(f'import "google/protobuf/{name}.proto";' for name in ("descriptor", "timestamp", "wrappers"))
    (home / "imports.proto").write_text(f'syntax = "proto3"; {imports} message M {{}}')
    run("grpcurl", "-import-path", home, "-proto", "imports.proto", "-protoset-out", home / "csi.protoset", "describe", "M")
    with open(home / "csi.protoset", "ab") as protoset:
        protoset.write(as_set(published_descriptors(machine.tools / "bin/kubelet")))

    export = home / "node/mount"
    credential = mount_export(machine, cluster.grant("k8s", "squash=none", "quotas", *CLASSES), export)
    controller = Socket(machine, "controller", "controller", f"--credential={credential}", "--http=127.0.0.1:9441")
    node = Socket(machine, "node", "node", f"--directory={export.parent}", "--node-id=one", "--http=127.0.0.1:9442")
    check_identity(controller, node)
    check_controller(cluster, controller, export)
    check_node(home, node, export)
    for name in "a", "clone", "never":
        assert controller.call("Controller/DeleteVolume", volumeId=name) == {}
    assert os.listdir(export) == []
    check_deletion_of_source(controller, export)
    check_keys(cluster, controller, export)
    assert page(9441, "ready") == page(9442, "ready") == "ready\n"
    assert 'mooseng_csi_operations_total{operation="CreateVolume",code="AlreadyExists"}' in page(9441, "metrics")

    # An export without `quotas` makes no claim of unlimited size.
    plain = home / "plain/mount"
    credential = mount_export(machine, cluster.grant("plain", "squash=none"), plain)
    assert Socket(machine, "plain", "controller", f"--credential={credential}").create("a", MIB) == "PermissionDenied"
    assert os.listdir(plain) == []


def page(port, name):
    return run("curl", "--silent", "--noproxy", "*", f"http://127.0.0.1:{port}/{name}")


def check_keys(cluster, controller, export):
    """A clone has only the key of its own class, as soon as it exists."""
    data = os.urandom(MIB)
    assert controller.create("x", MIB, parameters={"class": "unknown"}) == "InvalidArgument"
    for source, clone, classes in ("plain", "gains", ["copies=2", "acme"]), ("keyed", "leaves", ["acme", "copies=2"]):
        controller.create(source, 8 * MIB, parameters={"class": classes[0]})
        (export / source / "data").write_bytes(data)
        content = {"volume": {"volumeId": source}}
        assert "volume" in controller.create(clone, 8 * MIB, parameters={"class": classes[1]}, volumeContentSource=content)
        assert controller.create(clone, 8 * MIB, parameters={"class": classes[1]}) == "AlreadyExists"
        stored = cluster.mooseng("file", "show", "-v", f"/k8s/{clone}/data")
        assert ("acme" in stored) == (classes[1] == "acme"), stored
    cluster.mooseng("security", "key", "destroy", "acme", "--erase", "--yes")
    lost = lambda: sorted(re.findall(r"/k8s/(\w+)/data", cluster.attempt("file", "find", "--unreadable")))
    wait_until("only the claims of that class are erased", lambda: lost() == ["gains", "keyed"])
    assert (export / "leaves/data").read_bytes() == data

    # The default limit of inodes follows the size.
    assert os.statvfs(export / "plain").f_files == 4_096
    controller.call("Controller/ControllerExpandVolume", volumeId="plain", capacityRange={"requiredBytes": 1024 * MIB})
    assert os.statvfs(export / "plain").f_files == 65_536


def check_identity(controller, node):
    def offered(socket, method):
        return re.findall(r'"type": "(\w+)"', json.dumps(socket.call(method)))

    assert controller.call("Identity/GetPluginInfo")["name"] == "mooseng"
    assert node.call("Identity/Probe") == {}
    assert offered(node, "Identity/GetPluginCapabilities") == ["CONTROLLER_SERVICE", "ONLINE"]
    assert offered(controller, "Controller/ControllerGetCapabilities") == ["CREATE_DELETE_VOLUME", "CLONE_VOLUME", "EXPAND_VOLUME"]
    assert offered(node, "Node/NodeGetCapabilities") == ["GET_VOLUME_STATS"]
    assert node.call("Node/NodeGetInfo") == {"nodeId": "one"}
    assert controller.call("Controller/CreateSnapshot") == "Unimplemented"


def check_controller(cluster, controller, export):
    def expand(name, **capacity):
        return controller.call("Controller/ControllerExpandVolume", volumeId=name, capacityRange=capacity)

    def validate(name, capability):
        return controller.call("Controller/ValidateVolumeCapabilities", volumeId=name, volumeCapabilities=[capability])

    # What a killed controller has left.
    (export / ".new-a/7/half").mkdir(parents=True)
    created = controller.create("a", 8 * MIB, parameters={"class": "copies=3", "inodes": "50"})
    assert created == {"volume": {"capacityBytes": str(8 * MIB), "volumeId": "a"}}, created
    assert os.listdir(export) == ["a"] and os.listdir(export / "a") == []
    assert "copies=3" in cluster.mooseng("class", "show", "/k8s/a")
    for size, *parameters in (9, "copies=3", "50"), (8, "copies=2", "50"), (8, "copies=3", "51"):
        assert controller.create("a", size * MIB, parameters=dict(zip(["class", "inodes"], parameters))) == "AlreadyExists"
    assert controller.create("b", MIB, BLOCK) == "InvalidArgument"
    assert controller.create("b", -1) == "InvalidArgument"
    assert controller.create("b", MIB, parameters={"x": "x" * 100_000}) == "OutOfRange"
    for name in "", ".", "..", "../x", "a/b":
        assert controller.create(name, MIB) == "InvalidArgument"
        assert controller.call("Controller/DeleteVolume", volumeId=name) == "InvalidArgument"
    assert validate("a", SHARED) == {"confirmed": {"volumeCapabilities": [SHARED]}}
    assert "confirmed" not in validate("a", BLOCK)
    assert validate("never", SHARED) == "NotFound"

    assert expand("a", requiredBytes=16 * MIB) == {"capacityBytes": str(16 * MIB)}
    assert expand("a", requiredBytes=MIB) == {"capacityBytes": str(16 * MIB)}
    assert expand("a", requiredBytes=MIB, limitBytes=MIB) == "OutOfRange"
    assert expand("never", requiredBytes=MIB) == "NotFound"

    (export / "a/deep").mkdir(mode=0o700)
    (export / "a/deep/data").write_bytes(os.urandom(3 * MIB))
    os.chown(export / "a/deep/data", 7, 8)
    os.link(export / "a/deep/data", export / "a/link")
    (export / "a/out").symlink_to("..")
    source = {"volume": {"volumeId": "a"}}
    assert controller.create("clone", 8 * MIB, volumeContentSource=source) == "OutOfRange"
    assert controller.create("clone", MIB, volumeContentSource={"volume": {"volumeId": "never"}}) == "NotFound"
    assert controller.create("clone", 16 * MIB, volumeContentSource=source)["volume"]["contentSource"] == source
    assert run("rsync", "-naHci", "--delete", f"{export}/a/", export / "clone") == ""
    # The clone has its own class, which is that of the export.
    paths = "/k8s", "/k8s/clone/deep", "/k8s/clone/link", "/k8s/a/link"
    classes = [cluster.mooseng("class", "show", path).strip() for path in paths]
    assert classes == ["copies=2"] * 3 + ["copies=3"], classes


def check_deletion_of_source(controller, export):
    """A user deletes a claim right after asking for its clone."""
    controller.create("old", MIB)
    # A clone enters nested directories one by one.
    deepest = Path(*"d" * 150)
    (export / "old" / deepest).mkdir(parents=True)
    (export / "old" / deepest / "file").write_text("last")
    with ThreadPoolExecutor() as pool:
        clone = pool.submit(controller.create, "new", MIB, volumeContentSource={"volume": {"volumeId": "old"}})
        while not clone.done() and not (export / ".new-new").exists():
            time.sleep(0.01)
        wait_until("the source is deleted", lambda: controller.once("Controller/DeleteVolume", {"volumeId": "old"}) == {})
    assert "volume" in clone.result(), clone.result()
    assert (export / "new" / deepest / "file").read_text() == "last"


def check_node(home, node, export):
    target = home / "a target"

    def publish(volume, **more):
        return node.call("Node/NodePublishVolume", volumeId=volume, targetPath=str(target), volumeCapability=SHARED, **more)

    def statistics():
        return node.call("Node/NodeGetVolumeStats", volumeId="a", volumePath=str(target))

    def unpublish():
        assert node.call("Node/NodeUnpublishVolume", volumeId="a", targetPath=str(target)) == {}
        assert not target.exists()

    assert [publish(volume) for volume in ("never", "a/out", "a/out/clone", "a/link")] == ["NotFound"] * 4
    assert publish("a/../..") == "InvalidArgument"
    assert statistics() == "NotFound"
    assert publish("a") == {}
    for volume, path in ("a", "some/path"), ("clone", str(target)):
        assert node.call("Node/NodeGetVolumeStats", volumeId=volume, volumePath=path) == "NotFound"
    assert run("findmnt", "-n", "-o", "FSROOT", target) == "/a\n"
    assert publish("clone") == publish("a", readonly=True) == "AlreadyExists"
    assert [(use["unit"], int(use["total"])) for use in statistics()["usage"]] == [("BYTES", 16 * MIB), ("INODES", 50)]
    unpublish()
    assert publish("a", readonly=True) == {}
    assert os.statvfs(target).f_flag & os.ST_RDONLY and not os.statvfs(export).f_flag & os.ST_RDONLY
    unpublish()

    # Without the mount, a pod must not get the node's own disk.
    run("mount", "-t", "tmpfs", "none", export)
    (export / "a").mkdir()
    assert publish("a") == "Unavailable"
    assert "is not mounted" in page(9442, "ready")
    run("umount", export)
