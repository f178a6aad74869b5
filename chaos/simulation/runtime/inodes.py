"""Contents of a simulated file: page cache, durable storage and unsynced operations."""

from random import Random

SECTOR = 512
SCATTERED = 0.3
"""Probability that a power cut keeps random sectors of the unsynced writes instead of a prefix."""


class Write:
    """Bytes written at an offset."""

    def __init__(self, offset: int, data: bytes) -> None:
        self.offset = offset
        self.data = data

    def apply(self, image: "Image") -> None:
        image.put(self.offset, self.data)

    def tear(self, image: "Image", rng: Random) -> None:
        """Apply a random subset of the write's sectors."""
        at, end = self.offset, self.offset + len(self.data)
        while at < end:
            border = min(end, (at // SECTOR + 1) * SECTOR)
            if rng.random() < 0.5:
                image.put(at, self.data[at - self.offset : border - self.offset])
            at = border


class Resize:
    """A truncate, or (with `grow_only`) an allocation."""

    def __init__(self, size: int, grow_only: bool) -> None:
        self.size = size
        self.grow_only = grow_only

    def apply(self, image: "Image") -> None:
        if not self.grow_only or self.size > image.size:
            del image.data[self.size :]
            image.size = self.size

    def tear(self, image: "Image", rng: Random) -> None:
        """Apply the resize with probability 0.5."""
        if rng.random() < 0.5:
            self.apply(image)


class Image:
    """The bytes of a file. Those between `len(data)` and `size` are implicit zeros."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.size = 0

    def put(self, offset: int, data: bytes) -> None:
        if offset > len(self.data):
            self.data.extend(bytes(offset - len(self.data)))
        self.data[offset : offset + len(data)] = data
        self.size = max(self.size, len(self.data))

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes."""
        end = min(self.size, offset + size)
        found = bytes(self.data[offset:end])
        return found + bytes(max(0, end - offset - len(found)))

    def copy(self) -> "Image":
        image = Image()
        image.data, image.size = bytearray(self.data), self.size
        return image


class Inode:
    """A file, independent of its name. `number` is unique on its disk, and rises with time."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.cached = Image()
        self.durable = Image()
        self.unsynced: list[Write | Resize] = []

    def change(self, operation: Write | Resize) -> None:
        """Apply an operation to the cache only."""
        operation.apply(self.cached)
        self.unsynced.append(operation)

    def sync(self) -> None:
        """Make all operations durable."""
        for operation in self.unsynced:
            operation.apply(self.durable)
        self.unsynced.clear()

    def drop_cache(self) -> None:
        """Replace all of the cache but the unsynced operations with what is durable."""
        self.cached = self.durable.copy()
        for operation in self.unsynced:
            operation.apply(self.cached)

    def lose_power(self, rng: Random) -> None:
        """Keep a random prefix of the unsynced operations and tear the next one.

        Sometimes tear all of them instead, because a kernel writes dirty pages back in any order.
        """
        kept = rng.randint(0, len(self.unsynced))
        scattered = kept < len(self.unsynced) and rng.random() < SCATTERED
        for operation in self.unsynced[:kept]:
            if scattered:
                operation.tear(self.durable, rng)
            else:
                operation.apply(self.durable)
        for operation in self.unsynced[kept:] if scattered else self.unsynced[kept : kept + 1]:
            operation.tear(self.durable, rng)
        self.unsynced.clear()
        self.cached = self.durable.copy()
