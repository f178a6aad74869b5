"""A team with one resource of each kind, for the console to show."""

from raftcoord.testing import MemoryCluster
from tests.console.helpers import Caller


def create_team(admin: Caller, cluster: MemoryCluster, name: str) -> str:
    """Create a team with one of each resource, and return its credential."""
    rules = [{"verb": "write", "kind": "*", "prefix": f"{name}/"}]
    rules.append({"verb": "read", "kind": "locks", "prefix": "x/"})
    admin("PUT", "roles", name, body={"rules": rules})
    admin("PUT", "identities", name, body={"roles": [name]})
    credential: str = admin("POST", "identities", name, "credentials")["credential"]
    team = Caller(cluster, credential)
    session = team("POST", "sessions", body={"ttl": 600, "meta": {"of": f"{name}/session"}})["id"]
    holder = {"owner": "w", "session": session}
    team("POST", "locks", f"{name}/lock", "acquire", body=holder)
    team("POST", "elections", f"{name}/election", "campaign", body=holder)
    team("PUT", "keys", f"{name}/key", body={"value": 1})
    team("PUT", "rings", f"{name}/ring", "members", "m", body={})
    begin = {"key": f"{name}/transaction", "participants": ["p"], "timeout": 600}
    team("POST", "transactions", body=begin)
    return credential
