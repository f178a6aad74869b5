// Use a lock, a ring, keys and a transaction through the generated types, and print the results.

import createClient from "openapi-fetch";
import type { paths } from "./raftcoord.js";

declare const process: { argv: string[] };

const api = createClient<paths>({ baseUrl: process.argv[2] });
const at = <Path>(path: Path) => ({ params: { path } });

async function must<Data>(request: Promise<{ data?: Data; error?: unknown }>): Promise<Data> {
  const { data, error } = await request;
  if (data === undefined) throw new Error(JSON.stringify(error));
  return data;
}

const { id: session } = await must(api.POST("/v1/sessions", { body: { ttl: 600 } }));
await must(api.POST("/v1/sessions/{id}/keepalive", at({ id: session })));

const lock = at({ name: "orders/42" });
const acquire = (owner: string) =>
  api.POST("/v1/locks/{name}/acquire", { ...lock, body: { owner, session, meta: { host: "a" } } });
const { token } = await must(acquire("first"));
const { error } = await acquire("second");
const { holders } = await must(api.GET("/v1/locks/{name}", lock));

const ring = { name: "cache" };
await must(api.PUT("/v1/rings/{name}", at(ring)));
const member = at({ ...ring, id: "cache-1" });
await must(api.PUT("/v1/rings/{name}/members/{id}", { ...member, body: { session } }));
const place = await must(
  api.GET("/v1/rings/{name}/lookup", { params: { path: ring, query: { key: "user" } } }),
);

const key = "app/config";
const { version } = await must(api.PUT("/v1/keys/{key}", { ...at({ key }), body: { value: 1 } }));
await must(
  api.POST("/v1/keys:commit", {
    body: {
      operations: [{ op: "put", key, value: { workers: 4 }, session }],
      conditions: [{ key, version }],
    },
  }),
);
const { value } = await must(api.GET("/v1/keys/{key}", at({ key })));

const { id } = await must(
  api.POST("/v1/transactions", {
    body: { participants: ["db"], timeout: 600, decide: "on_request", votes: { db: "commit" } },
  }),
);
const { decision } = await must(api.POST("/v1/transactions/{id}/commit", at({ id })));

await must(
  api.POST("/v1/locks/{name}/release", { ...lock, body: { owner: "first", token, session } }),
);

console.log(
  JSON.stringify({
    ids: [session, token, place.version, id],
    meta: holders[0].meta,
    error: error?.type,
    members: place.members,
    value,
    decision,
  }),
);
