"""How a receiver knows that it is the cluster that speaks, and speaks now.

The signature is the HMAC-SHA256 of the timestamp, a dot, and the body as it was sent. The body
names cluster, transaction, participant and decision, so none of them can be changed, nor an old
message be sent again much later. docs/callbacks.md shows how to check it.
"""

import hashlib
import hmac

TIMESTAMP = "Raftcoord-Timestamp"
SIGNATURE = "Raftcoord-Signature"


def sign(secret: bytes, timestamp: int, body: bytes) -> dict[str, str]:
    """Return the headers that authenticate a callback.

    The signature is the HMAC-SHA256 of the timestamp, a dot and the raw body. It prevents changes
    to the cluster, transaction, participant or decision, and the replay of an old message much
    later. docs/callbacks.md shows how to verify it.

    Args:
        timestamp: Unix time in seconds.
    """
    signed = b"%d." % timestamp + body
    digest = hmac.new(secret, signed, hashlib.sha256).hexdigest()
    return {TIMESTAMP: str(timestamp), SIGNATURE: f"v1={digest}"}
