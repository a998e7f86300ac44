"""A Kubernetes of two nodes with real pods, which changes nothing on this machine.

It needs new network, mount, PID, UTS, IPC and cgroup namespaces, and ends with them. It has no DNS and no Services: the
API server itself listens at the address of the Service `kubernetes`.
"""
import gzip
import hashlib
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from harness import artifact, run, wait_until

API_ADDRESS = "10.96.0.1"
# The bridge between the nodes. Node N has the address 10.0.0.1N, and its pods are in 10.N.0.0/24.
HUB_ADDRESS = "10.0.0.1"
# kubelet insists on these values, and would set them for the whole machine.
SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
}
CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "busybox:test"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "{tools}/debian/usr/lib/cni", conf_dir = "{home}/cni" }}
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "overlayfs"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{ BinaryName = "{home}/crun" }}
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "protectKernelDefaults": True,
    "oomScoreAdj": 0,
    "makeIPTablesUtilChains": False,
    "evictionHard": {"nodefs.available": "1Ki"},
    "failSwapOn": False,
    "volumePluginDir": "/var/lib/kubelet/flex",
    "volumeStatsAggPeriod": "5s",
    "syncFrequency": "5s",
}


def shell(script):
    return run("sh", "-ec", script)


def isolate(home):
    """Hides what kubelet and containerd could change outside their namespaces."""
    assert Path("/sys/fs/cgroup/memory").is_dir(), "this test needs version 1 of cgroups"
    controllers = re.findall(r"(?m)^[1-9]\d*:([^:]+):", Path("/proc/self/cgroup").read_text())
    shell(f"mount -t tmpfs none {home}; mount -t tmpfs none /run; mount -o remount,bind,ro /sys")
    shell("mount -t tmpfs none /sys/fs/cgroup")
    for names in controllers:
        point = Path("/sys/fs/cgroup", names.removeprefix("name="))
        point.mkdir()
        run("mount", "-t", "cgroup", "-o", f"ro,{names}", "cgroup", point)
        for name in names.split(",") if "," in names else []:
            point.with_name(name).symlink_to(point)
    # Only the settings of the network belong to a namespace.
    shell("mount --bind /proc/sys/net /proc/sys/net; mount --rbind /proc/sys /proc/sys; mount -o remount,bind,ro /proc/sys")
    for name, value in SYSCTLS.items():
        file = home / name.replace("/", ".")
        file.write_text(f"{value}\n")
        run("mount", "--bind", file, f"/proc/sys/{name}")
    shell("ip link set lo up; ip link add hub type bridge; ip link set hub up; echo 1 >/proc/sys/net/ipv4/ip_forward")


def add_network(name, address, gateway):
    """Returns the start of a command that runs in a new network namespace on the hub."""
    shell(f"""
        ip netns add {name}
        ip link add {name} type veth peer name eth0 netns {name}
        ip link set {name} master hub up
        ip -n {name} address add {address}/24 dev eth0
        ip -n {name} link set lo up
        ip -n {name} link set eth0 up
        ip -n {name} route add default via {gateway}""")
    return ["nsenter", f"--net=/run/netns/{name}"]


def start(home, name, *command, **options):
    with open(home / f"{name}.log", "a") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)


def make_root(root, busybox):
    """The files of a container that has only busybox."""
    for directory in "bin", "tmp":
        (root / directory).mkdir(parents=True)
    shutil.copy(busybox, root / "bin")
    for applet in set(run(busybox, "--list").split()) - {"busybox"}:
        (root / "bin" / applet).symlink_to("busybox")
    return root


def make_image(root, name):
    """A tar file for `ctr images import`."""
    home = root.parent
    run("tar", "-C", root, "-cf", home / "layer.tar", ".")
    layers = {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256((home / "layer.tar").read_bytes()).hexdigest()]}
    architecture = run("dpkg", "--print-architecture").strip()
    settings = {"Env": ["PATH=/bin"], "Cmd": ["sleep", "inf"]}
    (home / "image.json").write_text(json.dumps({"architecture": architecture, "os": "linux", "config": settings, "rootfs": layers}))
    (home / "manifest.json").write_text(json.dumps([{"Config": "image.json", "RepoTags": [name], "Layers": ["layer.tar"]}]))
    run("tar", "-C", home, "-cf", root.with_suffix(".tar"), "--remove-files", "manifest.json", "image.json", "layer.tar")
    return root.with_suffix(".tar")


def kubectl(*arguments, **options):
    return run("kubectl", *arguments, **options)


def get(*what):
    """An object or a list, or None."""
    return json.loads(kubectl("get", "--ignore-not-found", "-o", "json", *what) or "null")


def apply(kind, name, version="v1", **fields):
    kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}))


class Machine:
    """The namespaces of one case."""

    def __init__(self, tools, binary, home):
        os.environ.update(HOME=str(home), PATH=f"{tools}/bin:{tools}/debian/usr/bin:{os.environ['PATH']}")
        isolate(home)
        self.tools = tools
        self.home = home
        self.binary = binary
        self.driver = binary.with_name("mooseng-csi")
        self.busybox = next((tools / "debian").glob("**/bin/busybox"))


class Kubernetes:
    def __init__(self, machine):
        self.tools = machine.tools
        self.home = machine.home
        plain = make_image(make_root(self.home / "busybox", machine.busybox), "busybox:test")
        # This version of `ctr` reads no compressed file.
        released = self.home / "mooseng.tar"
        released.write_bytes(gzip.decompress(artifact("*-image.tar.gz").read_bytes()))
        images = [plain, released]
        shell(f"ip address add {HUB_ADDRESS}/24 dev hub; ip address add {API_ADDRESS} dev lo")
        self.start_control_plane()
        self.nodes = {f"node{number}": self.start_node(number, images) for number in (1, 2)}
        wait_until("pods may start", lambda: get("serviceaccount", "default") and all(get("node", name) for name in self.nodes))
        kubectl("wait", "--for=condition=Ready", "--timeout=3m", "node", "--all")

    def start_control_plane(self):
        home = self.home
        os.environ["KUBECONFIG"] = f"{home}/kubeconfig"
        (home / "tokens").write_text("secret,admin,admin,system:masters\n")
        shell(f"""openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout {home}/ca.key -out {home}/ca.crt 2>&1
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -keyout {home}/api.key -out {home}/api.crt \
                -CA {home}/ca.crt -CAkey {home}/ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{API_ADDRESS} 2>&1
            kubectl config set-cluster test --server https://{API_ADDRESS} --certificate-authority {home}/ca.crt
            kubectl config set-credentials admin --token secret
            kubectl config set-context test --cluster test --user admin
            kubectl config use-context test""")
        start(home, "etcd", "etcd", f"--data-dir={home}/etcd", "--listen-client-urls=http://127.0.0.1:2379",
              "--advertise-client-urls=http://127.0.0.1:2379", "--listen-peer-urls=http://127.0.0.1:2380")
        start(home, "api", "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--secure-port=443",
              f"--advertise-address={HUB_ADDRESS}", f"--service-cluster-ip-range={API_ADDRESS}/24", "--allow-privileged",
              f"--token-auth-file={home}/tokens", "--authorization-mode=RBAC", "--kubelet-preferred-address-types=InternalIP",
              f"--tls-cert-file={home}/api.crt", f"--tls-private-key-file={home}/api.key", "--service-account-issuer=test",
              f"--service-account-key-file={home}/api.key", f"--service-account-signing-key-file={home}/api.key")
        is_ready = ["kubectl", "get", "--raw", "/readyz"]
        wait_until("the API server is ready", lambda: subprocess.run(is_ready, capture_output=True).returncode == 0)
        common = [f"--kubeconfig={home}/kubeconfig", "--leader-elect=false", "--secure-port=0"]
        start(home, "controllers", "kube-controller-manager", *common, f"--root-ca-file={home}/ca.crt",
              f"--flex-volume-plugin-dir={home}/flex", "--pvclaimbinder-sync-period=2s")
        start(home, "scheduler", "kube-scheduler", *common)

    def start_node(self, number, images):
        """Returns the start of a command that runs on the node."""
        name = f"node{number}"
        home = self.home / name
        (home / "cni").mkdir(parents=True)
        pods = {"type": "host-local", "subnet": f"10.{number}.0.0/24"}
        network = {"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isDefaultGateway": True, "ipam": pods}
        (home / "cni/pods.conf").write_text(json.dumps(network))
        (home / "crun").write_text('#!/bin/sh\nexec crun --cgroup-manager=disabled "$@"\n')
        (home / "crun").chmod(0o755)
        (home / "containerd.toml").write_text(CONTAINERD.format(tools=self.tools, home=home))
        (home / "kubelet.json").write_text(json.dumps(KUBELET))
        address = f"10.0.0.1{number}"
        in_network = add_network(name, address, HUB_ADDRESS)
        run("ip", "route", "add", pods["subnet"], "via", address)
        boot = f"""hostname {name}
            for directory in /var/lib /var/log /opt /run; do mount -t tmpfs none $directory; done
            mount --make-rshared /
            touch {home}/booted
            exec containerd --config {home}/containerd.toml"""
        containerd = start(self.home, f"containerd{number}", *in_network, "unshare", "--mount", "--uts", "sh", "-ec", boot)
        wait_until(f"{name} boots", (home / "booted").exists)
        on_node = ["nsenter", f"--target={containerd.pid}", "--mount", "--uts", "--net"]
        for image in images:
            run(*on_node, "ctr", "-n", "k8s.io", "images", "import", image)
        start(self.home, f"kubelet{number}", *on_node, "kubelet", f"--config={home}/kubelet.json",
              f"--kubeconfig={self.home}/kubeconfig", f"--node-ip={address}")
        return on_node


def describe(home):
    """What helps after a failure."""
    script = f"""tail -n 4 {home}/*.log | cut -c -300
        [ -e {home}/kubeconfig ] || exit
        kubectl get pods,pvc,pv -o wide; kubectl get events --field-selector type=Warning | grep -v ClusterDNS | tail -20
        kubectl logs --prefix --ignore-errors --tail 12 -l app.kubernetes.io/name=mooseng"""
    return subprocess.run(script, shell=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout
