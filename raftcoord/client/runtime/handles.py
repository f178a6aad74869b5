"""Base class of the objects that a client returns."""

from typing import NoReturn


class Handle:
    """An object that belongs to one process, because it uses a client's connections."""

    def _label(self) -> str:
        """Return the object's name, for logs."""
        return f"at {id(self):#x}"

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._label()}>"

    def __reduce_ex__(self, protocol: object) -> NoReturn:
        """Refuse to be pickled or copied, which multiprocessing does with arguments."""
        kind = type(self).__name__
        text = f"{kind} cannot be pickled or copied: it uses the connections of its process"
        raise TypeError(f"{text}. Create a client in the other process instead")
