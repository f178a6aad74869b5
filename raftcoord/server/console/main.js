// Entry point of the console. Polls the node every two seconds, and immediately after an event.

import { draw, h, printable } from "./dom.js";
import { follow } from "./feed.js";
import { signInForm, top } from "./frame.js";
import { Gone, Refused, ask, credential } from "./node.js";
import { other, seek, way } from "./others.js";
import { Capacity } from "./pages/capacity.js";
import { Cluster } from "./pages/cluster.js";
import * as elections from "./pages/elections.js";
import { happened, setUnavailable } from "./pages/events.js";
import * as keys from "./pages/keys.js";
import * as locks from "./pages/locks.js";
import { count } from "./pages/rates.js";
import * as rings from "./pages/rings.js";
import * as sessions from "./pages/sessions.js";
import * as slots from "./pages/slots.js";
import * as transactions from "./pages/transactions.js";
import * as workers from "./pages/workers.js";
import { announce, closeDialog, whyNot } from "./parts/dialog.js";
import { loadCluster } from "./parts/indicator.js";
import { href, readRoute, route, setQuery } from "./router.js";
import { may, state } from "./state.js";
import { clock, duration, say, t } from "./texts.js";

const EVERY = 2_000;
const SOON = 400;

/**
 * The pages by section: its `list`, and a `detail` if its entries have pages. A page has `load`,
 * `show`, and in `concerns` the kinds of events after which it is loaded again.
 */
const SECTIONS = new Map(
  Object.entries({
    "": { list: new Cluster() },
    locks,
    elections,
    once: slots,
    keys,
    rings,
    transactions,
    workers,
    sessions,
    capacity: { list: new Capacity() },
  }),
);
const main = document.getElementById("main");

const section = () => (SECTIONS.has(route.section) ? route.section : "");

/** Substitute for the capacity page, all of whose requests the node would reject. */
const NO_CAPACITY = {
  concerns: [],
  async load() {},
  show: () => [
    h("div", { class: "head" }, h("h1", { tabindex: "-1" }, t("capacity"))),
    h("p", { class: "empty card" }, whyNot("read", "cluster")),
  ],
};

function page() {
  if (section() === "capacity" && state.access && !may("read", "cluster")) return NO_CAPACITY;
  const { list, detail } = SECTIONS.get(section());
  return route.name && detail ? detail : list;
}

readRoute();
/** The node that this page has failed over from, or null. */
let from = route.query.get("from");
if (from !== null) setQuery({ from: null });

function render() {
  const title = [route.name, t(section() || "cluster"), state.status?.cluster ?? "raftcoord"];
  document.title = printable(title.filter(Boolean).join(" · "));
  draw(document.getElementById("top"), top(section(), render), banner());
  draw(
    main,
    state.locked
      ? signInForm(credential() && t("credential-unknown"))
      : h("div", { key: href(route.section, route.name) }, page().show()),
  );
}

/** Show the page in the new URL. Focus its heading, or in a list the entry that the user left. */
function navigate() {
  const before = href(route.section, route.name);
  readRoute();
  closeDialog();
  render();
  refresh();
  if (before === href(route.section, route.name)) return; // only the filters have changed
  scrollTo(0, 0);
  const links = route.name ? [] : [...main.querySelectorAll("td a")];
  const left = links.find((link) => link.getAttribute("href") === before);
  if (left) left.focus();
  else (main.querySelector("h1") ?? main).focus({ preventScroll: true });
}

function banner() {
  const { gone, seen, status } = state;
  if (gone !== null) {
    const values = {
      node: status?.node ?? location.host,
      time: duration((performance.now() - gone) / 1000),
      at: seen ? clock(seen) : "–",
    };
    return h(
      "div",
      { class: "banner", key: "gone" },
      h("p", null, t("node-gone", values)),
      other && h("a", { href: way() }, t("go-on-at", { node: other.id })),
    );
  }
  if (status?.cut_off) {
    return h(
      "div",
      { class: "banner", key: "cut-off" },
      h("p", null, t("out-of-date", { node: status.node })),
      other && h("a", { href: way() }, t("go-on-at", { node: other.id })),
    );
  }
  if (from === null) return null;
  const close = () => {
    from = null;
    render();
  };
  return h(
    "div",
    { class: "banner came", key: "came" },
    h("p", null, say("came-from", { from, node: status?.node ?? "" })),
    h("button", { type: "button", onclick: close }, t("good")),
  );
}

/** Fetch the node's status, the cluster's members and the user's permissions. */
async function pollNode() {
  const leader = state.status?.leader;
  state.status = await ask("GET", "/v1/status");
  state.seen = new Date();
  if (state.gone !== null) announce(t("node-back", { node: state.status.node }));
  state.gone = null;
  if (state.status.cut_off) seek(); // not awaited: probing dead members is slow
  if (leader !== undefined && leader !== state.status.leader) {
    announce(state.status.leader ? t("now-leads", { node: state.status.leader }) : t("no-leader"));
  }
  await loadCluster();
  if (state.cluster) await count();
}

let running = false;
let again = false;

/** Reload the current page; repeat if another refresh was requested meanwhile. */
async function refresh() {
  if (running) {
    again = true;
    return;
  }
  running = true;
  do {
    again = false;
    const began = performance.now();
    try {
      if (!state.locked && state.access) await page().load();
    } catch (error) {
      onRequestError(error);
    }
    render();
    // On a busy cluster, refresh only as fast as the page can keep up.
    if (again) await pause(Math.max(SOON, 3 * (performance.now() - began)));
  } while (again);
  running = false;
}

const pause = (time) => new Promise((resolve) => setTimeout(resolve, time));

async function watchNode() {
  for (;;) {
    const began = performance.now();
    if (!document.hidden) {
      try {
        await pollNode();
        refresh(); // not awaited: on a busy cluster it may never finish
      } catch (error) {
        onRequestError(error);
        if (error instanceof Gone) await onUnreachable(began);
        render();
      }
    }
    await pause(state.gone === null ? EVERY : EVERY / 2);
  }
}

/** Report a failed request. An unreachable node is already reported at the top of the page. */
function onRequestError(error) {
  if (error instanceof Refused) announce(error.message);
  else if (!(error instanceof Gone)) reportError(error);
}

/** Report that the node is unreachable and look for another. */
async function onUnreachable(since) {
  const node = state.status?.node ?? location.host;
  if (state.gone === null) announce(t("node-silent", { node }));
  state.gone ??= since;
  await seek();
}

function onChange(news) {
  if (news) happened(news.events);
  const { concerns } = page();
  const kinds = new Set((news?.events ?? []).map(({ path }) => path.slice(0, path.indexOf("/"))));
  if (!news || concerns.some((kind) => kinds.has(kind))) refresh();
}

addEventListener("hashchange", navigate);
addEventListener("redraw", render);
addEventListener("reload", refresh);
setInterval(render, 1_000); // updates the countdowns
render();
watchNode();
follow(onChange, setUnavailable);
