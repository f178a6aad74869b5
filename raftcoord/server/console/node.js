// API client. The credential stays in this tab and is sent only in the header of requests to the
// node that served the page.

const KEPT = "raftcoord-credential";
const TIMEOUT = 6_000;

/** Error response of the node, with `type`, `detail` and the other problem fields. */
export class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail ?? `${status}`);
    this.status = status;
    this.problem = problem;
  }
}

/** The response is missing or unreadable. */
export class Gone extends Error {}

export const credential = () => sessionStorage.getItem(KEPT);

/** Store the credential; null signs out. */
export function signIn(text) {
  if (text) sessionStorage.setItem(KEPT, text);
  else sessionStorage.removeItem(KEPT);
}

/** Send a request and return the response, whatever its status. Network errors propagate. */
export function send(method, path, { body, headers = {}, signal } = {}) {
  const all = new Headers(headers);
  if (credential()) all.set("Authorization", `Bearer ${credential()}`);
  if (body !== undefined) all.set("Content-Type", "application/json");
  // Over plain HTTP, only Referer shows the node that a `GET /lock` is not cross-site.
  const policies = { cache: "no-store", redirect: "error", referrerPolicy: "same-origin" };
  return fetch(path, { method, headers: all, body, signal, ...policies });
}

/** Return a request as a curl command that reads the credential from a shell variable. */
export function curl(method, path, { body, headers = {} } = {}) {
  const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;
  const how = method === (body === undefined ? "GET" : "POST") ? "" : ` -X ${method}`;
  const parts = [`curl${how} ${quoted(location.origin + path)}`];
  if (location.protocol === "https:") parts.push('${RAFTCOORD_CA:+--cacert "$RAFTCOORD_CA"}');
  if (credential()) parts.push('-H "Authorization: Bearer $RAFTCOORD_CREDENTIAL"');
  for (const [name, value] of Object.entries(headers)) parts.push(`-H ${quoted(`${name}: ${value}`)}`);
  if (body !== undefined) parts.push("-H 'Content-Type: application/json'", `-d ${quoted(body)}`);
  return parts.join(" \\\n  ");
}

/** Revision of this page's last write; later reads must include it. */
let changed = 0;

/** Send a request and return the parsed body. Throws Refused or Gone. */
export async function ask(method, path, body, headers) {
  return JSON.parse(await askText(method, path, JSON.stringify(body), headers));
}

/** Do the same as `ask`, with both bodies as JSON text. */
export async function askText(method, path, body, headers) {
  const signal = AbortSignal.timeout(TIMEOUT);
  let response;
  let text;
  let value;
  try {
    response = await send(method, path, { body, headers, signal });
    text = await response.text();
    value = JSON.parse(text);
  } catch (error) {
    throw new Gone(error.message);
  }
  if (!response.ok) throw new Refused(response.status, value);
  if (method !== "GET") changed = Number(response.headers.get("Raftcoord-Revision"));
  return text;
}

/** Perform a stale read, which works without a leader. Throws Refused or Gone. */
export const look = async (path, query) => JSON.parse(await lookText(path, query));

/** Do the same as `look`, but return the JSON text. */
export async function lookText(path, query = {}) {
  const wanted = Object.entries(query).filter(([, value]) => value !== null && value !== "");
  const how = new URLSearchParams([...wanted, ["consistency", "stale"], ["min_revision", changed]]);
  try {
    return await askText("GET", `${path}?${how}`);
  } catch (error) {
    // A recreated cluster may take a long time to reach that revision.
    if (error instanceof Refused && error.status === 504) changed = 0;
    throw error;
  }
}

/** Build an API path, escaping each segment. */
export const path = (...parts) => `/v1/${parts.map(encodeURIComponent).join("/")}`;
