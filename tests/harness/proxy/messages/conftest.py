"""A connection from node 1 to node 2 in memory and in virtual time."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from seatrial.env import Rng
from seatrial.harness.proxy.counters import StreamCounters
from seatrial.harness.proxy.link import Link
from seatrial.harness.proxy.messages.filters import Filter, FilterRule, Filters
from seatrial.harness.proxy.messages.format import MessageFormat, checked
from seatrial.harness.proxy.messages.reading import Functions
from seatrial.harness.proxy.messages.session import MessageSession
from seatrial.harness.proxy.toxic_types import stage_of, toxic_from_json


class Wire:
    nodes = (1, 2)

    def __init__(self, protocol="tcp", **settings):
        self.now, self.timers, self.ends = 0.0, {}, []
        self.at_server, self.at_client = bytearray(), bytearray()
        self.upstream = self._link("upstream", self.at_server)
        self.downstream = self._link("downstream", self.at_client)
        self.filters = Filters()
        declared = checked(MessageFormat(protocol, **settings), Path(__file__).parent)
        self.session = MessageSession(self, declared, Functions(declared), self.filters)
        self.upstream.outlet = self.downstream.outlet = self.session
        self.from_client, self.from_server = self.upstream.from_source, self.downstream.from_source

    def _link(self, stream, received):
        link = Link(owner=self, stream=stream, counters=StreamCounters(), timers=self)
        link.target_connected(SimpleNamespace(write=received.extend))
        return link

    def link_ended(self, link, how):
        self.ends.append(how.name)
        if how.name == "CLOSE":
            link.cancel()

    def connect_if_allowed(self):
        pass

    def cut(self, is_cut):
        toxics = [toxic_from_json({"type": "hold", "stream": "upstream"})] if is_cut else []
        self.upstream.sync(toxics, lambda toxic: stage_of(toxic, rng=Rng(1), connection=1, host=self.upstream))
        self.session.sync()

    def time(self):
        return self.now

    def call_at(self, when, callback):
        key = object()
        self.timers[key] = when, callback
        return SimpleNamespace(cancel=lambda: self.timers.pop(key, None))

    def advance(self, seconds):
        self.now += seconds
        for key, (when, callback) in list(self.timers.items()):
            if when <= self.now and self.timers.pop(key, None):
                callback()

    def attach(self, action, *types, links=((1, 2), (2, 1)), **settings):
        attached = Filter(FilterRule(action=action, types=types, links=frozenset(links), **settings))
        self.filters.by_id[len(self.filters.by_id)] = attached
        self.session.sync()
        return attached

    def heal(self):
        self.filters.end_all()
        self.session.sync()


@pytest.fixture(scope="session")
def new_wire():
    return Wire
