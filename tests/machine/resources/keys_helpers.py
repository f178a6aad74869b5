"""A machine with key commands, and functions that read its keys as decoded values."""

from raftcoord import commands as c
from raftcoord.commands import Span
from raftcoord.machine.keys import reads
from raftcoord.machine.keys.records import unpack
from raftcoord.shared.incremental import finish
from tests.machine.resources.helpers import HOUR, Cluster

ALL = Span.of_prefix(b"")


class Keys(Cluster):
    def commit(self, *operations, guards=()):
        return self.call(c.CommitKeys(operations, guards))

    def put(self, key, value=b"v", **options):
        return self.commit(c.PutKey(key, value, **options))

    def session(self, ttl=HOUR):
        return self.call(c.OpenSession(ttl)).id

    def values(self, version=None):
        return values(self.machine, version)

    def changes(self, version):
        found, _ = self.machine.key_store.history.after(version, ALL)
        return [(change.version, change.key) for change in found]


def values(machine, version=None):
    keys = machine.key_store
    position = keys.history.position_after(version or keys.version)
    return decoded(finish(reads.read_span(machine, ALL, position)))


def decoded(found):
    return {key: unpack(found.rows[key]).value for key in found.keys}


def delete(prefix, limit=0):
    return c.DeleteKeys(Span.of_prefix(prefix), limit)
