"""Follows a change from a view, through the outbox and a real node, to a member's stream."""

import httpx
from django.contrib.auth.models import User
from django.test import Client, LiveServerTestCase
from services import run_node
from tidings import Api

from board.management.commands.relay import send_pending
from board.models import Project


def read_events(response):
    """Yields the type and data of each event."""
    pending = ""
    for text in response.iter_text():  # iter_lines would also split at characters such as U+2028
        *blocks, pending = (pending + text).split("\n\n")
        for block in blocks:
            fields = [line.partition(": ")[::2] for line in block.split("\n")]
            if data := [value for name, value in fields if name == "data"]:
                yield dict(fields).get("event", "message"), "\n".join(data)


# Unlike TestCase, this class commits its transactions, and serves /api/me to the node.
class BoardTest(LiveServerTestCase):
    host = "127.0.0.1"

    def test_member_gets_committed_tasks_until_removed(self):
        node = self.enterContext(run_node(TIDINGS_AUTH__FORWARD__URL=f"{self.live_server_url}/api/me"))
        api = self.enterContext(Api(node.api_url, key=node.api_key))
        ann, bob = User.objects.create_user("ann"), User.objects.create_user("bob")
        project = Project.objects.create(name="Apollo")
        project.members.set([ann, bob])
        self.client.force_login(ann)
        bobs_client = Client()
        bobs_client.force_login(bob)
        cookies = {"sessionid": bobs_client.session.session_key}
        browser = self.enterContext(httpx.Client(cookies=cookies, timeout=20, trust_env=False))
        url = f"{node.public_url}/tidings/events?format=raw&subscribe=project&project.id={project.id}"

        with browser.stream("GET", url) as response:
            events = read_events(response)
            self.assertEqual([next(events)[0], next(events)[0]], ["tidings:reload", "tidings:connect"])

            for status in (204, 409):  # the repeat is rolled back
                added = self.client.post(f"/projects/{project.id}/tasks/add/", {"title": "<b>Launch</b>"})
                self.assertEqual(added.status_code, status)
            self.client.post(f"/projects/{project.id}/members/{bob.id}/remove/")
            send_pending(api)

            event, html = next(events)
            self.assertEqual(event, "message")
            self.assertIn("&lt;b&gt;Launch&lt;/b&gt;", html)
            self.assertEqual(next(events)[0], "tidings:rooms:lost")

        with browser.stream("GET", url) as response:
            self.assertEqual(response.status_code, 403)
