"""Each method admits its users and refuses all others. What the page offers works, and gives no more than that."""
import os
import re
import signal
import ssl
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

import pytest
import requests
from playwright.sync_api import expect, sync_playwright
from site_under_test import PROVIDER, URL, offers, run, wait_until

# The export `private` does not name the broker.
OF_ANNA = {"operator", "reader", "/anna"}
OF_BEN = {"reader", "/ben"}


def failure(*command, **options):
    result = subprocess.run(command, stderr=subprocess.PIPE, text=True, timeout=120, **options)
    assert result.returncode != 0, command
    return result.stderr


def type_command(site, command, runner=run):
    """Runs a command of the page in a shell whose home is /mnt."""
    return runner("bash", "-c", command.replace("| mooseng", f"| {site.binary}"), env=os.environ | {"HOME": "/mnt"})


def console_user(link):
    url, secret = link.split("/login#")
    bearer = requests.post(f"{url}/api/v1/login", json={"token": secret}).json()["token"]
    return requests.get(f"{url}/api/v1/login", headers={"Authorization": f"Bearer {bearer}"}).json()


def test_a_browser_gets_from_the_page_into_the_console(site):
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--disable-gpu", "--no-proxy-server"])
        page = browser.new_page(ignore_https_errors=True)
        expect.set_options(timeout=60_000)
        page.goto(URL)
        page.get_by_role("link", name="Continue at").click()
        page.fill("[name=login]", "anna")
        page.fill("[name=password]", "any")
        page.get_by_role("button").click()
        page.get_by_role("button", name="Continue").click()
        page.get_by_role("link", name="Open as operator").click()
        expect(page.locator("body")).to_contain_text("anna.sso")
        page.goto(URL)
        form = page.locator("form[action='/ldap']")
        form.get_by_label("name").fill("ben")
        form.get_by_label("password").fill("ben's password")
        form.get_by_role("button").click()
        expect(page.locator("h1")).to_have_text("Signed in as ben")


def test_oidc_gives_what_the_rules_say(site):
    assert offers(site.by_oidc("anna")).keys() == OF_ANNA
    assert offers(site.by_oidc("ben")).keys() == OF_BEN
    for name in "carl", "anna@example.org", "unverified-anna", "<b>eve":
        assert site.by_oidc(name).status_code == 403, name


REASONS = {
    "audience": "InvalidAudience",
    "issuer": "InvalidIssuer",
    "nonce": "InvalidNonce",
    "expired": "Expired",
    "key": "CryptoError",
    "unsigned": "NoSignature",
    "hmac": "DisallowedAlg",
}


@pytest.mark.parametrize("flaw", REASONS)
def test_a_token_with_a_flaw_is_refused(site, flaw):
    try:
        requests.get(f"{PROVIDER}/forge/{flaw}", verify=site.ca)
        assert site.by_oidc("anna").status_code == 401
        wait_until("the log has the reason", lambda: REASONS[flaw] in site.log())
        requests.get(f"{PROVIDER}/forge/harmless", verify=site.ca)
        assert site.by_oidc("anna").status_code == 200
    finally:
        requests.get(f"{PROVIDER}/forge/", verify=site.ca)


def test_a_code_works_once_and_only_in_its_browser(site):
    session, url = site.visit_provider("anna")
    other, other_url = site.visit_provider("ben")
    cookies = session.cookies.get_dict()
    assert requests.get(url, verify=site.ca).status_code == 401
    assert requests.get(re.sub("state=[^&]*", "state=x", url), cookies=cookies, verify=site.ca).status_code == 401
    # With the thief's own state, only PKCE and the nonce protect the code.
    stolen = re.sub("code=[^&]*", re.search("code=[^&]*", url)[0], other_url)
    assert other.get(stolen).status_code == 401
    assert session.get(url).status_code == 200
    assert requests.get(url, cookies=cookies, verify=site.ca).status_code == 401


def test_ldap_gives_what_the_rules_say(site):
    assert offers(site.by_ldap("anna")).keys() == OF_ANNA
    assert offers(site.by_ldap("ben")).keys() == OF_BEN
    assert site.by_ldap("carl").status_code == 403


@pytest.mark.parametrize("name", ["ann*", "anna)(uid=anna", "*", "\\61nna", "anna\0", "", "nemo\nforged line"])
def test_ldap_refuses_other_names(site, name):
    assert site.by_ldap(name, "anna's password").status_code == 401
    assert "\nforged line" not in site.log()


@pytest.mark.parametrize("password", ["", "wrong", "ben's password"])
def test_ldap_refuses_other_passwords(site, password):
    assert site.by_ldap("anna", password).status_code == 401


def test_a_second_name_is_not_that_of_another_user(site):
    assert "Signed in as miller" in site.by_ldap("zoe").text
    assert site.by_ldap("mallory").status_code == 401


def test_guesses_are_limited_under_any_spelling(site):
    url = site.serve(9444)
    with ThreadPoolExecutor(15) as pool:
        guesses = pool.map(lambda spaces: site.by_ldap(" " * spaces + "Ben", "guess", url), range(15))
        assert {guess.status_code for guess in guesses} == {401}
    assert site.by_ldap("ben", url=url).status_code == 401
    wait_until("five guesses and the user are held back", lambda: site.log().count("too many wrong passwords") == 6)
    # Another address and another user are not.
    assert site.by_ldap("ben", url=url.replace("192.0.2.1", "127.0.0.1")).status_code == 200
    assert {site.by_ldap("anna", url=url).status_code for _ in range(12)} == {200}
    for spaces in range(10):
        assert site.by_plugin(" " * spaces + "Fay", "000000").status_code == 401
    assert site.by_plugin("fay", "123456").status_code == 401


def test_ldap_needs_a_trusted_certificate(site):
    start_tls = {"ldaps://127.0.0.1:9636": "ldap://127.0.0.1:9389"}
    assert offers(site.by_ldap("ben", url=site.serve(9441, start_tls))).keys() == OF_BEN
    distrustful = site.serve(9442, start_tls | {"ca.crt": "other.crt"})
    assert site.by_ldap("ben", url=distrustful).status_code == 503
    assert requests.get(f"{distrustful}/oidc", verify=site.ca, allow_redirects=False).status_code == 503


def test_a_plugin_decides(site):
    # The rules give `auditor`, too, but the broker may not.
    assert offers(site.by_plugin("ben", "123456")).keys() == OF_BEN
    for code, status in {"654321": 401, "crash": 503, "flood": 503, "x" * 20_000: 413}.items():
        assert site.by_plugin("ben", code).status_code == status, code[:10]
    assert site.by_plugin("../anna", "123456").status_code == 403


def test_an_outage_stops_only_new_sign_ins_by_that_method(site):
    link = offers(site.by_ldap("ben"))["reader"]
    site.slapd.send_signal(signal.SIGSTOP)
    try:
        with ThreadPoolExecutor(21) as pool:
            stuck = [pool.submit(site.by_ldap, "ben") for _ in range(20)] + [pool.submit(site.by_plugin, "ben", "hang")]
            time.sleep(1)
            assert offers(site.by_oidc("ben")).keys() == OF_BEN
            assert not any(attempt.done() for attempt in stuck)
            assert console_user(link)["principal"] == "reader/ben.sso"
            assert {attempt.result().status_code for attempt in stuck} == {503}
    finally:
        site.slapd.send_signal(signal.SIGCONT)
    wait_until("the plugin is killed", lambda: subprocess.run(["pgrep", "-f", "plugin.py"], stdout=subprocess.DEVNULL).returncode)
    assert site.by_ldap("ben").status_code == 200


def test_a_revoked_user_stays_out_under_any_spelling(site):
    user = console_user(offers(site.by_ldap(" DORA", "dora's password"))["reader"])
    assert user["principal"] == "reader/dora.sso" and not user["operator"]
    assert datetime.fromisoformat(user["expires"]).timestamp() - time.time() == pytest.approx(8 * 3_600, abs=120)
    assert "reader/dora.sso" in site.credential_ls()
    site.credential_revoke("reader/dora.sso", yes=True)
    assert site.by_ldap("Dora", "dora's password").status_code == 403


def test_a_new_token_renews_a_running_mount(site):
    home, credential = Path("/mnt/home-anna"), Path("/mnt/.mooseng/home-anna.pem")
    home.mkdir(exist_ok=True)
    type_command(site, offers(site.by_ldap("anna"))["/anna"])
    end = run("openssl", "x509", "-in", credential, "-noout", "-enddate").strip().removeprefix("notAfter=")
    assert ssl.cert_time_to_seconds(end) - time.time() == pytest.approx(8 * 3_600, abs=120)
    with open(home / "file", "wb", buffering=0) as file:
        file.write(b"before, ")
        first = credential.read_text()
        foreign = offers(site.by_ldap("ben"))["/ben"].replace("home-ben", "home-anna")
        assert "another export" in type_command(site, foreign, failure)
        assert credential.read_text() == first
        command = offers(site.by_oidc("anna"))["/anna"]
        assert "is renewed" in type_command(site, command)
        assert credential.read_text() != first
        assert "used up" in type_command(site, command, failure)
        file.write(b"after")
    assert (site.point / "anna/file").read_text() == "before, after"
    run("umount", home)


def test_a_mount_waits_after_its_sign_in_has_ended(site):
    home, credential = Path("/mnt/home-anna"), Path("/mnt/.mooseng/home-anna.pem")
    home.mkdir(exist_ok=True)
    type_command(site, offers(site.by_ldap("anna"))["/anna"])
    run("umount", home)
    end = time.monotonic() + 30
    site.shorten(credential, 30)
    run(*site.run_mount.line(home, background=True, credential=credential))
    run("touch", home / "early")
    time.sleep(max(0, end + 2 - time.monotonic()))
    late = site.start("sh", "-c", f"echo text | dd of={home}/late conv=fsync")
    with pytest.raises(subprocess.TimeoutExpired):
        late.wait(8)
    assert not (site.point / "anna/late").exists()
    assert "is renewed" in type_command(site, offers(site.by_ldap("anna"))["/anna"])
    assert late.wait(90) == 0
    assert (site.point / "anna/late").read_text() == "text\n"
    run("umount", home)


def test_the_servers_enforce_the_export(site):
    home = Path("/mnt/home-ben")
    home.mkdir()
    type_command(site, offers(site.by_ldap("ben"))["/ben"])
    assert "Read-only" in failure("touch", home / "file")
    run("umount", home)
    assert "broker" in failure(*site.ns_ls.line("/", credential=site.root / "broker.pem"))


def test_each_export_has_its_own_lasting_key(site):
    keys = [site.export_keys.json(name) for name in ("home-anna", "home-anna", "home-ben")]
    assert keys[0] == keys[1] and keys[0]["secret_key"] != keys[2]["secret_key"]
    assert "no export with a broker" in failure(*site.export_keys.line("private"))
    assert "token create broker/typo" in failure(*site.export_create.line("x", "/", broker="typo"))


def test_other_sites_and_plain_http_get_nothing(site):
    assert site.by_ldap("anna", headers={"Origin": "https://evil.example"}).status_code == 403
    plain = site.by_ldap("anna", url=URL.replace("https", "http"), allow_redirects=False)
    assert plain.headers["location"] == f"{URL}/"
    assert site.by_ldap("anna").headers["cache-control"] == "no-store"


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ('role = "operator"', 'role = "meta"', "rule for admins: "),
        ("client-secret =", "client-secrets =", "unknown field `client-secrets`"),
        ("https://127.0.0.1:9450", "http://192.0.2.1:9450", "oidc.issuer: "),
        ("ldaps://127.0.0.1:9636", "ldaps:x", "ldap.url: "),
        ("certificate =", "# ", "listen: "),
        ("broker.pem", "data/credentials/operator.pem", "is not a broker's"),
    ],
)
def test_bad_settings_get_one_line(site, old, new, expected):
    line = failure(site.program, "--config", site.write_settings(9443, {old: new}))
    assert expected in line and line.count("\n") == 1 and "a secret of" not in line
