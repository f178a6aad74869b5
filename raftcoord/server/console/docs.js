// API explorer generated from /openapi.json: routes, parameters and a form to send requests.

import { draw, h } from "./dom.js";
import { top } from "./frame.js";
import { curl, send } from "./node.js";
import { state } from "./state.js";
import { latency, t } from "./texts.js";

const FIRST = [
  "locks",
  "sessions",
  "elections",
  "once",
  "keys",
  "rings",
  "transactions",
  "cluster",
];
const ENDLESS = ["/watch", ":watch", "/v1/stream", "/v1/snapshot"];

let api = null;
let wanted = "";
/** Form input and last response, by route. */
const tries = new Map();

function render() {
  document.title = `${t("api")} · raftcoord`;
  draw(document.getElementById("top"), top("api", render));
  draw(document.getElementById("main"), api ? page() : h("p", { class: "empty" }, t("loading")));
}

function page() {
  const find = (event) => {
    wanted = event.target.value.toLowerCase();
    render();
  };
  const tags = new Map(FIRST.map((tag) => [tag, []]));
  for (const [path, methods] of Object.entries(api.paths)) {
    for (const [method, operation] of Object.entries(methods)) {
      const route = { method: method.toUpperCase(), path, operation };
      if (!`${route.method} ${path}`.toLowerCase().includes(wanted)) continue;
      const [tag] = operation.tags;
      tags.set(tag, [...(tags.get(tag) ?? []), route]);
    }
  }
  const found = [...tags].filter(([, routes]) => routes.length);
  return [
    h(
      "div",
      { class: "head" },
      h("h1", null, t("try-api")),
      h(
        "label",
        { class: "filter" },
        h("span", null, t("find")),
        h("input", { type: "search", oninput: find, spellcheck: "false" }),
      ),
    ),
    h("p", { class: "quiet" }, t("try-text", state.status)),
    h(
      "div",
      { class: "routes" },
      found.length
        ? found.map(([tag, routes]) =>
            h("section", { key: tag }, h("h2", null, tag), routes.map(show)),
          )
        : h("p", { class: "empty" }, t("none-found")),
    ),
  ];
}

function show(route) {
  const { method, path, operation } = route;
  const key = `${method} ${path}`;
  const open = (event) => {
    if (event.target.open && !tries.has(key))
      tries.set(key, { values: {}, body: example(operation), answer: null });
    render();
  };
  const tried = tries.get(key);
  return h(
    "details",
    { key, ontoggle: open },
    h(
      "summary",
      null,
      h("b", { class: method }, method),
      h("code", null, path),
      h("small", null, operation.summary.replaceAll("`", "")),
    ),
    tried && form(route, tried),
  );
}

function form(route, tried) {
  const { method, path, operation } = route;
  const typed = (name) => (event) => {
    tried.values[name] = event.target.value;
    render();
  };
  const field = ({ name, schema, description, required, in: where }) =>
    h(
      "label",
      { key: `${where} ${name}` },
      h("code", null, name),
      h("input", {
        oninput: typed(name),
        required,
        spellcheck: "false",
        autocomplete: "off",
        placeholder: required ? t("needed") : null,
      }),
      h("small", null, description ?? schema.description ?? ""),
    );
  const write = (event) => {
    tried.body = event.target.value;
    render();
  };
  const submit = (event) => {
    event.preventDefault();
    attempt(route, tried);
  };
  const body = operation.requestBody;
  return h(
    "form",
    { class: "try", onsubmit: submit },
    operation.parameters.map(field),
    body &&
      h(
        "label",
        { key: "body" },
        h("span", null, t("body")),
        h("textarea", { value: tried.body, oninput: write, spellcheck: "false" }),
        h("small", null, fields(body)),
      ),
    ENDLESS.some((end) => path.endsWith(end))
      ? h("p", { class: "quiet" }, t("only-curl"))
      : h(
          "div",
          { class: "acts" },
          h("button", { class: "strong" }, t("send")),
          h("span", { role: "status" }, tried.notice ?? ""),
        ),
    tried.answer && h("pre", { tabindex: "0", key: "answer" }, tried.answer),
    h(
      "details",
      { key: "curl" },
      h("summary", null, t("as-curl")),
      h("pre", { tabindex: "0" }, curl(method, target(route, tried), {
          headers: headers(route, tried),
          body: route.operation.requestBody ? tried.body.replace(/\s*\n\s*/g, " ") : undefined,
        })),
    ),
  );
}

/** Describe a request body, one line per field. */
function fields(body) {
  const { properties = {} } = body.content["application/json"].schema;
  return Object.entries(properties).map(([name, about]) =>
    h("div", null, h("code", null, name), ` ${about.description ?? ""}`),
  );
}

/** Return an example body with the required fields. */
function example(operation) {
  const schema = operation.requestBody?.content["application/json"].schema;
  if (!schema) return "";
  const wanted = new Set(schema.required ?? []);
  if ("ttl" in schema.properties) wanted.add("ttl");
  const values = [...wanted].map((name) => [name, valueOf(name, schema.properties[name])]);
  return JSON.stringify(Object.fromEntries(values), null, 2);
}

function valueOf(name, schema) {
  const types = [schema, ...(schema.anyOf ?? [])].map(({ type }) => type);
  if (schema.enum) return schema.enum[0];
  if (types.includes("array")) return ["a", "b"];
  if (types.includes("object")) return {};
  if (types.includes("integer")) return 1;
  if (types.includes("number")) return 30;
  return name === "owner" ? "me" : "a";
}

/** Return the request target for the entered values. */
function target({ path, operation }, { values }) {
  const filled = path.replace(/\{(\w+)\}/g, (_, name) => encodeURIComponent(values[name] ?? ""));
  const asked = operation.parameters.filter((one) => one.in === "query" && values[one.name]);
  const query = new URLSearchParams(asked.map(({ name }) => [name, values[name]]));
  return asked.length ? `${filled}?${query}` : filled;
}

function headers({ operation }, { values }) {
  const given = operation.parameters.filter((one) => one.in === "header" && values[one.name]);
  return Object.fromEntries(given.map(({ name }) => [name, values[name]]));
}

async function attempt(route, tried) {
  const body = route.operation.requestBody ? tried.body || "{}" : undefined;
  try {
    if (body) JSON.parse(body);
  } catch (error) {
    tried.notice = t("not-json", { error: error.message });
    return render();
  }
  tried.notice = t("sending");
  render();
  const began = performance.now();
  try {
    const response = await send(route.method, target(route, tried), {
      body,
      headers: headers(route, tried),
    });
    const text = await response.text();
    const time = latency((performance.now() - began) / 1000);
    tried.notice = t("answered-in", { status: `${response.status} ${response.statusText}`, time });
    tried.answer = pretty(text);
  } catch {
    tried.notice = t("node-silent", state.status);
  }
  return render();
}

function pretty(text) {
  try {
    return JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    return text;
  }
}

render();
[api, state.status] = await Promise.all(
  ["/openapi.json", "/v1/status"].map(async (path) => (await send("GET", path)).json()),
);
render();
