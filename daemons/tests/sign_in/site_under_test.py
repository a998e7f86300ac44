"""A cluster of `mooseng up`, `slapd`, `oidc-provider`, and `mooseng-sign-in` before them."""
import datetime
import html
import re
import socket
import subprocess
import sys
from pathlib import Path

import requests
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

sys.path.insert(0, str(Path(__file__).parent.parent))
from cluster import Cluster
from harness import run, token_in, wait_until

HERE = Path(__file__).resolve().parent
URL = "https://192.0.2.1:9440"
PROVIDER = "https://127.0.0.1:9450"
SETTINGS = """
url = "{url}"
listen = "{listen}"
certificate = "{directory}/server.pem"
credential = "{directory}/broker.pem"
authorities = "{directory}/ca.crt"
rule = [
    {{ group = "admins", role = "operator" }},
    {{ group = "auditors", role = "auditor" }},
    {{ group = "staff", role = "reader", export = "home-{{user}}" }},
    {{ group = "admins", export = "private" }},
]

[oidc]
issuer = "https://127.0.0.1:9450"
client-id = "mooseng"
client-secret = "a secret of the client, which is long enough for HS256"
scopes = ["email", "groups"]
name-claim = "email"
name-suffix = "@example.com"

[ldap]
url = "ldaps://127.0.0.1:9636"
bind-dn = "uid=search,ou=people,dc=example"
bind-password = "search's password"
user-base = "ou=people,dc=example"
group-base = "ou=groups,dc=example"

[plugin.code]
command = ["{here}/plugin.py"]
fields = ["name", "code"]
"""
# With `bind_anon_dn`, it takes an empty password for an anonymous bind, as Active Directory does.
SLAPD_SETTINGS = """
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
moduleload back_mdb
allow bind_anon_dn
TLSCertificateFile {directory}/server.crt
TLSCertificateKeyFile {directory}/server.key
database mdb
suffix dc=example
directory {directory}/ldap
access to attrs=userPassword by * auth
access to * by dn.exact=uid=search,ou=people,dc=example read by * auth
"""
ALIASES = {"mallory": ["erik"], "zoe": ["miller"]}
ENTRIES = [
    "dn: dc=example\nobjectClass: domain",
    *(f"dn: ou={unit},dc=example\nobjectClass: organizationalUnit" for unit in ("people", "groups")),
    *(
        f"dn: uid={name},ou=people,dc=example\nobjectClass: account\nobjectClass: simpleSecurityObject\nuserPassword: {name}'s password"
        + "".join(f"\nuid: {one}" for one in (name, *ALIASES.get(name, ())))
        for name in ("search", "anna", "ben", "carl", "dora", "erik", "mallory", "zoe")
    ),
    "dn: cn=admins,ou=groups,dc=example\nobjectClass: groupOfNames\nmember: uid=anna,ou=people,dc=example",
    "dn: cn=staff,ou=groups,dc=example\nobjectClass: posixGroup\ngidNumber: 50\nmemberUid: anna\nmemberUid: ben\nmemberUid: dora"
    "\nmemberUid: erik\nmemberUid: miller",
]


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def offers(response):
    """The links by role, and the commands by path."""
    assert response.status_code == 200, response.text
    links = {role: link for link, role in re.findall(r'href="([^"]*)">Open as (\w+)', response.text)}
    return links | {path: html.unescape(command) for path, command in re.findall(r"Mount (\S+) .*\n<pre>(.*)</pre>", response.text)}


class Site(Cluster):
    def set_up(self):
        self.program = self.binary.with_name("mooseng-sign-in")
        self.ca = str(self.root / "ca.crt")
        # The mount namespace is private.
        run("mount", "-t", "tmpfs", "none", "/mnt")
        self.point = Path("/mnt/all")
        self.point.mkdir()
        self.make_certificates()
        self.start("node", HERE / "provider.cjs", self.root / "server.pem", f"{URL}/oidc/callback")
        self.slapd = self.start_slapd()
        self.spawn_up(mount=self.point)
        self.printed_by_up("^console: ")
        token = token_in(self.token_create("broker/sso", may="reader,operator"))
        self.token_redeem(token, out=self.root / "broker.pem")
        for name, options in {"anna": ["rw"], "ben": ["ro"]}.items():
            (self.point / name).mkdir()
            self.export_create(f"home-{name}", f"/{name}", *options, "squash=none", broker="sso")
        self.export_create("private", "/")
        self.serve(9440)
        wait_until("the providers listen", lambda: listens(9450) and listens(9636))

    def make_certificates(self):
        new = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2"]
        quiet = {"cwd": self.root, "stderr": subprocess.DEVNULL}
        for name in "ca", "other":
            run(*new, "-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.crt", **quiet)
        extensions = ["-addext", "subjectAltName=IP:127.0.0.1,IP:192.0.2.1", "-addext", "basicConstraints=CA:FALSE"]
        run(*new, "-subj", "/CN=server", "-CA", "ca.crt", "-CAkey", "ca.key", *extensions, "-keyout", "server.key", "-out", "server.crt", **quiet)
        (self.root / "server.pem").write_text(run("cat", "server.crt", "server.key", **quiet))

    def start_slapd(self):
        (self.root / "ldap").mkdir()
        settings = self.root / "slapd.conf"
        settings.write_text(SLAPD_SETTINGS.format(directory=self.root))
        run("/usr/sbin/slapadd", "-f", settings, input="\n\n".join(ENTRIES) + "\n")
        return self.start("/usr/sbin/slapd", "-d", "0", "-f", settings, "-h", "ldaps://127.0.0.1:9636 ldap://127.0.0.1:9389")

    def write_settings(self, port, changes):
        text = SETTINGS.format(url=f"https://192.0.2.1:{port}", listen=f"0.0.0.0:{port}", directory=self.root, here=HERE)
        for old, new in changes.items():
            assert old in text
            text = text.replace(old, new)
        path = self.root / f"{port}.toml"
        path.write_text(text)
        return path

    def serve(self, port, changes=None):
        """Starts a `mooseng-sign-in`, and returns its URL."""
        with open(self.root / "sign-in.log", "a") as log:
            process = self.start(self.program, "--config", self.write_settings(port, changes or {}), stderr=log)
        wait_until("the page listens", lambda: process.poll() is not None or listens(port))
        assert process.poll() is None, self.log()
        return f"https://192.0.2.1:{port}"

    def log(self):
        return (self.root / "sign-in.log").read_text()

    def start(self, *command, **options):
        return self.spawn(command, **options)

    def shorten(self, credential, seconds):
        """Signs the certificate in a file again, with an earlier end."""
        text = credential.read_text()
        old = x509.load_pem_x509_certificate(text.encode())
        end = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=seconds)
        new = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), old.serial_number)
        new = new.not_valid_before(old.not_valid_before_utc).not_valid_after(end)
        for extension in old.extensions:
            new = new.add_extension(extension.value, extension.critical)
        key = serialization.load_pem_private_key((self.root / "data/credentials/ca.pem").read_bytes(), None)
        signed = new.sign(key, old.signature_hash_algorithm and hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        credential.write_text(re.sub("(?s)-----BEGIN CERT.*?END CERTIFICATE-----\n", signed.decode(), text, count=1))

    def by_ldap(self, name, password=None, url=URL, **options):
        form = {"name": name, "password": f"{name}'s password" if password is None else password}
        return requests.post(f"{url}/ldap", form, verify=self.ca, **options)

    def by_plugin(self, name, code):
        return requests.post(f"{URL}/plugin/code", {"name": name, "code": code}, verify=self.ca)

    def visit_provider(self, name):
        """Returns a browser's session, and the URL to which the provider sends it back."""
        session = requests.Session()
        session.trust_env, session.verify = False, self.ca
        url = f"{URL}/oidc"
        while not url.startswith(f"{URL}/oidc/callback"):
            response = session.get(url, allow_redirects=False)
            if prompt := re.search(r'name="prompt" value="(\w+)"', response.text):
                response = session.post(url, {"prompt": prompt[1], "login": name, "password": "any"}, allow_redirects=False)
            assert response.is_redirect, response.text
            url = requests.compat.urljoin(url, response.headers["location"])
        return session, url

    def by_oidc(self, name):
        session, url = self.visit_provider(name)
        return session.get(url)
