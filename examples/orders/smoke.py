"""The tests of the store of orders. They never restart it, and they pass."""

import json
import os
import unittest
from contextlib import closing
from http.client import HTTPConnection


def send(method, path, body=None):
    with closing(HTTPConnection(os.environ["SEATRIAL_ADDRESS"])) as connection:
        headers = {"Content-Type": "application/json"} if body else {}
        connection.request(method, path, body and json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, json.load(response)


class Orders(unittest.TestCase):
    def setUp(self):
        self.order = "/orders/" + send("POST", "/orders", {"customer": "ada"})[1]["id"]
        self.addCleanup(send, "DELETE", self.order)

    def test_items_are_listed(self):
        send("POST", f"{self.order}/items", {"product": "tea"})
        send("POST", f"{self.order}/items", {"product": "milk"})
        self.assertEqual(send("GET", self.order)[1]["items"], ["tea", "milk"])

    def test_an_item_can_be_removed(self):
        _, item = send("POST", f"{self.order}/items", {"product": "tea"})
        send("DELETE", f"{self.order}/items/{item['id']}")
        self.assertEqual(send("GET", self.order)[1]["items"], [])

    def test_a_paid_order_is_closed(self):
        send("POST", f"{self.order}/payment")
        self.assertEqual(send("POST", f"{self.order}/items", {"product": "tea"})[0], 409)


unittest.main()
