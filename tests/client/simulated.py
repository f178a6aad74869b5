"""`AsyncClient`s and a simulated cluster of three nodes, for the fixture `scene`."""

from contextlib import closing, contextmanager

from chaos.simulation.clients.library import VirtualClient
from chaos.simulation.cluster.members import HTTP_PORT
from chaos.simulation.cluster.world import World
from chaos.simulation.profiles import CLIENT, PROFILES, replace
from chaos.simulation.runtime.determinism import deterministic


class Scene:
    """A cluster of three, and clients on hosts of their own."""

    def __init__(self, world):
        self.world = world
        self.clients = {}
        self.run = world.run

    def start(self, host, call, **options):
        """Start `call(client)` in a task, and give it time to reach the cluster."""
        if host not in self.clients:
            ports = [HTTP_PORT + member.number for member in self.world.members.values()]
            self.clients[host] = VirtualClient(ports, name=host, **options)
        with self.world.loop.host(host):
            task = self.world.loop.create_task(call(self.clients[host]))
        self.run(0.5)
        return task

    def hold(self, *names):
        """Acquire locks that outlast every fault, and return a function that releases them."""
        grant = self.start("holder", lambda it: it.lock(*names, ttl=600).acquire()).result()
        return lambda: self.start("holder", lambda _: grant.release())

    def wait(self, host, names=("a",), wait=None, ttl=600, **options):
        return self.start(host, lambda it: it.lock(*names, ttl=ttl, wait=wait).acquire(), **options)

    def finish(self, task, seconds):
        self.world.until(task.done, seconds, "the call ends")
        return task.result()

    def cut_off(self, member):
        for other in self.world.members.keys() - {member}:
            self.world.loop.net.cut(member, other)


@contextmanager
def simulated_scene():
    world = World(1, profile=replace(PROFILES[CLIENT], clients=0))
    with deterministic(world.loop.time, 1), closing(world.loop):
        world.begin()
        world.run(2.0)
        yield (opened := Scene(world))
        for host in opened.clients:  # otherwise the garbage collector would end their tasks
            tasks = [task for task in world.loop.tasks() if task.host.name == host]
            for task in tasks:
                task.cancel()
        world.loop.run_until(world.loop.time(), check=False)
