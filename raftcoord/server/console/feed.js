// Streams /v1/watch while the page is visible. EventSource is not used: it cannot send a
// credential.

import { Refused, send } from "./node.js";
import { toldOf } from "./state.js";

const QUIET = 25_000; // the node sends a heartbeat every 15 s
const PAUSE = 700;
const REFUSED = 3_000;

/**
 * Follow all changes, resuming after the last one if the connection breaks.
 * @param onChange called with {revision, events}, or with null if events were missed.
 * @param refused called with the reason if the node rejects the watch, and with null on success.
 */
export async function follow(onChange, refused) {
  let last = null;
  for (;;) {
    let pause = PAUSE;
    await visible();
    try {
      if (toldOf() !== null) last = await read(last, onChange, refused);
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      pause = REFUSED;
      if (error.status === 410) last = null;
      else refused(error.message);
    }
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

/** Wait until the page is visible: all tabs share the browser's few connections. */
function visible() {
  return new Promise((resolve) => {
    const look = () => {
      if (document.hidden) return;
      document.removeEventListener("visibilitychange", look);
      resolve();
    };
    document.addEventListener("visibilitychange", look);
    look();
  });
}

/** Read one connection until it closes; return the id of the last message. */
async function read(last, onChange, refused) {
  const stop = new AbortController();
  const hide = () => document.hidden && stop.abort();
  document.addEventListener("visibilitychange", hide);
  let timer = setTimeout(() => stop.abort(), QUIET);
  try {
    const headers = last ? { "Last-Event-ID": last } : {};
    const path = `/v1/watch?${new URLSearchParams({ prefix: toldOf() })}`;
    const response = await send("GET", path, { headers, signal: stop.signal }).catch(none);
    if (!response) return last;
    if (!response.ok) {
      const problem = await response.json().catch(none);
      if (!problem) return last; // truncated, or not from a node
      throw new Refused(response.status, problem);
    }
    refused(null);
    if (!last) onChange(null);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const piece = await reader.read().catch(none);
      if (!piece || piece.done) return last;
      clearTimeout(timer);
      timer = setTimeout(() => stop.abort(), QUIET);
      const messages = (rest + piece.value).split("\n\n");
      rest = messages.pop();
      for (const message of messages) last = deliver(message, onChange) ?? last;
    }
  } finally {
    clearTimeout(timer);
    stop.abort();
    document.removeEventListener("visibilitychange", hide);
  }
}

/** Map a connection error to null. */
const none = () => null;

/** Deliver one message and return its id. */
function deliver(message, onChange) {
  const fields = {};
  for (const line of message.split("\n")) {
    const colon = line.indexOf(": ");
    fields[line.slice(0, colon)] = line.slice(colon + 2);
  }
  if (fields.event === "resync") onChange(null);
  else if (!fields.event && fields.data) onChange(JSON.parse(fields.data));
  return fields.id;
}
