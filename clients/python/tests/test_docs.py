"""The examples of docs/python.md."""

import re

from .cluster import PACKAGE, PATIENCE, TestCase

BLOCKING = """
def process_batch(workload, token):
    os.write(1, b"working\\n")
    time.sleep(0.1)
"""
SINGLETON = """
def send_next_message(fencing_token):
    process_batch("", fencing_token)
""" + BLOCKING
ASYNC = """
async def process_batch(workload, token):
    await asyncio.sleep(0.1)
    print("working")
"""


class DocsTest(TestCase):
    def test_members_hand_over_on_sigterm(self):
        [node] = self.start_nodes(1)
        page = (PACKAGE.parent.parent / "docs/python.md").read_text("utf-8")
        blocking, aio = [
            code for code in re.findall(r"(?s)```python\n(.*?)```", page)
            if ".join(" in code]
        for source in (BLOCKING + blocking, ASYNC + aio):
            child = self.python(node.socket, source)
            self.assertEqual(self.read_line(child), "working")
            child.terminate()
            self.assertEqual(child.wait(PATIENCE), 0)
            for workload in "abc":
                self.assertEqual(node.lease(f"shards/{workload}"), {})

    def test_singleton_hands_over_on_sigterm(self):
        [node] = self.start_nodes(1)
        page = (PACKAGE.parent.parent / "docs/python.md").read_text("utf-8")
        code = re.search(r"(?s)```python\n(.*?)```", page)[1]
        child = self.python(node.socket, SINGLETON + code)
        self.assertEqual(self.read_line(child), "working")
        child.terminate()
        self.assertEqual(child.wait(PATIENCE), 0)
        self.assertEqual(node.lease("mailer"), {})
