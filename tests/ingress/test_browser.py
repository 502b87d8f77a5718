"""Django's admin site in Chromium, through the Ingress. `run` sets the environment."""

import base64
import hashlib
import os
import shutil
import subprocess
import unittest

from playwright.sync_api import Browser as Chromium
from playwright.sync_api import expect, sync_playwright

HOST = os.environ["SITE_HOST"]
ADMIN = f"https://{HOST}/admin/"
GROUPS = ADMIN + "auth/group/"
LOGIN_FOR_GROUPS = ADMIN + "login/?next=/admin/auth/group/"
# The page and all that it has loaded, except the icon that Chromium asks every site for.
LOADED = """[...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")]
    .filter((entry) => !entry.name.endsWith("/favicon.ico"))
    .map((entry) => [entry.name, entry.nextHopProtocol, entry.responseStatus])"""


class Browser(unittest.TestCase):
    chromium: Chromium

    @classmethod
    def setUpClass(cls) -> None:
        playwright = cls.enterClassContext(sync_playwright())
        # Chromium accepts the key of the Secret and no other, so the fallback certificate would fail.
        flags = ["--disable-gpu", "--disable-quic", "--no-proxy-server", f"--ignore-certificate-errors-spki-list={key_hash()}",
                 f"--host-resolver-rules=MAP {HOST} {os.environ['INGRESS_ADDRESS']}, MAP * ~NOTFOUND"]
        cls.chromium = cls.enterClassContext(playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags))
        expect.set_options(timeout=30_000)

    def setUp(self) -> None:
        self.context = self.enterContext(self.chromium.new_context())
        self.page = self.context.new_page()

    def test_a_session_lasts_from_login_to_logout(self) -> None:
        self.page.goto(GROUPS)
        self.check_page(LOGIN_FOR_GROUPS)
        self.log_in()
        self.check_page(GROUPS)
        # The response to the login sets both, each in a Set-Cookie header of its own.
        self.assertEqual({cookie["name"] for cookie in self.context.cookies()}, {"csrftoken", "sessionid"})

        # This form needs both cookies, which Chromium sends in separate fields. The confirmation travels in a third.
        self.page.goto(GROUPS + "add/")
        self.page.fill("[name=name]", "Rédaction")
        self.page.click("[name=_save]")
        self.check_page(GROUPS)
        expect(self.page.locator(".messagelist .success")).to_contain_text("Rédaction")
        expect(self.page.locator("#result_list")).to_contain_text("Rédaction")

        self.page.click("#logout-form button")
        self.check_page(ADMIN + "logout/")
        self.page.goto(GROUPS)
        self.check_page(LOGIN_FOR_GROUPS)

    def test_a_login_without_the_csrf_cookie_is_refused(self) -> None:
        self.page.goto(LOGIN_FOR_GROUPS)
        self.context.clear_cookies()
        self.log_in()
        expect(self.page.locator("body")).to_contain_text("CSRF verification failed")
        self.assertEqual(self.page.evaluate(LOADED), [[LOGIN_FOR_GROUPS, "h2", 403]])

    def test_a_session_survives_many_other_cookies(self) -> None:
        self.context.add_cookies([{"name": f"other{number}", "value": "x" * 20, "url": f"https://{HOST}/"} for number in range(150)])
        self.page.goto(LOGIN_FOR_GROUPS)
        self.log_in()
        self.check_page(GROUPS)

    def test_http_is_redirected_to_https(self) -> None:
        self.page.goto(LOGIN_FOR_GROUPS.replace("https:", "http:"))
        self.check_page(LOGIN_FOR_GROUPS)

    def log_in(self) -> None:
        self.page.fill("[name=username]", os.environ["DJANGO_SUPERUSER_USERNAME"])
        self.page.fill("[name=password]", os.environ["DJANGO_SUPERUSER_PASSWORD"])
        self.page.click("[type=submit]")

    def check_page(self, url: str) -> None:
        """Checks that the browser arrives at `url`, and has loaded the page and its static files over HTTP/2."""
        self.page.wait_for_url(url)
        loaded = self.page.evaluate(LOADED)
        self.assertIn(f"https://{HOST}/static/admin/css/base.css", [name for name, _, _ in loaded])
        for name, protocol, status in loaded:
            self.assertEqual((protocol, status), ("h2", 200), name)


def key_hash() -> str:
    """Returns the hash of the certificate's public key, as Chromium expects it."""
    key = subprocess.check_output(["openssl", "x509", "-pubkey", "-noout", "-in", os.environ["CERTIFICATE"]], text=True)
    der = base64.b64decode("".join(key.splitlines()[1:-1]))
    return base64.b64encode(hashlib.sha256(der).digest()).decode()
