// API explorer generated from /openapi.json: routes, parameters and a form to send requests.

import { draw, h } from "./dom.js";
import { top } from "./frame.js";
import { Gone, Refused, ask, curl, send } from "./node.js";
import { loadCluster } from "./parts/indicator.js";
import { unpadded } from "./parts/search.js";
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
/** Milliseconds between two checks of the cluster's health. */
const EVERY = 2_000;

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
    wanted = unpadded(event.target.value).toLowerCase();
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
      h("small", null, prose(description), schema.enum && ` Allowed: ${schema.enum.join(", ")}.`),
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
  const response = jsonSchema(operation.responses["200"]);
  return h(
    "form",
    { class: "try", onsubmit: submit },
    operation.description && h("p", { key: "about" }, prose(operation.description)),
    operation.parameters.map(field),
    body &&
      h(
        "label",
        { key: "body" },
        h("span", null, t("body")),
        h("textarea", { value: tried.body, oninput: write, spellcheck: "false" }),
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
    body && h("div", { key: "fields", class: "notes" }, shape(jsonSchema(body), true)),
    response &&
      h(
        "details",
        { key: "response" },
        h("summary", null, t("response-fields")),
        h("div", { class: "notes" }, shape(response, false)),
      ),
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

/** Return the schema of a request body or a response, if it is JSON. */
function jsonSchema(message) {
  return message?.content?.["application/json"]?.schema;
}

/** Show the words in backticks as code. */
function prose(text = "") {
  return text.split("`").map((part, at) => (at % 2 ? h("code", null, part) : part));
}

/** Describe the fields of an object, each followed by the objects that it contains. */
function fields({ properties = {}, required = [] }, isRequest) {
  const entry = ([name, about]) => {
    const hasDefault = isRequest && ["string", "number", "boolean"].includes(typeof about.default);
    const isRequired = required.includes(name);
    const mark = isRequest ? isRequired && t("needed") : !isRequired && t("optional");
    // The tag of a variant has one value and no description.
    const note = about.description ?? about.enum?.map((value) => `\`${value}\``).join(", ");
    return [
      h("dt", null, h("code", null, name), mark && [" ", h("small", null, mark)]),
      h(
        "dd",
        null,
        prose(note),
        hasDefault && ` Default: ${about.default}.`,
        shape(about, isRequest, true),
      ),
    ];
  };
  return h("dl", null, Object.entries(properties).map(entry));
}

/** Describe the objects in a schema, through references, lists, maps and alternatives. */
function shape(schema, isRequest, isNested = false) {
  if (schema.$ref) {
    return shape(api.components.schemas[schema.$ref.split("/").pop()], isRequest, isNested);
  }
  if (!schema.properties) {
    const parts = [schema.items, schema.additionalProperties, ...(schema.anyOf ?? [])];
    return parts.filter(Boolean).map((part) => shape(part, isRequest, isNested));
  }
  const [about, list] = [prose(schema.description), fields(schema, isRequest)];
  if (!isNested) return [h("p", null, about), list];
  return h("details", null, h("summary", null, h("span", null, about)), list);
}

/** Return an example body with the required fields. */
function example(operation) {
  const schema = jsonSchema(operation.requestBody);
  if (!schema) return "";
  return JSON.stringify(sample(schema, "ttl", "value"), null, 2);
}

/** Return an object with the required fields of a schema, and the usual ones that it has. */
function sample({ properties, required = [] }, ...usual) {
  const names = [...required, ...usual.filter((name) => name in properties)];
  return Object.fromEntries(names.map((name) => [name, valueOf(name, properties[name])]));
}

function valueOf(name, schema) {
  const types = [schema, ...(schema.anyOf ?? [])].map(({ type }) => type);
  if (schema.enum) return schema.enum[0];
  const item = schema.items?.anyOf?.[0] ?? schema.items;
  if (item?.properties) return [sample(item, "value")];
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
  try {
    new Headers(headers(route, tried));
  } catch {
    tried.notice = t("not-a-header");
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

async function pollHealth() {
  try {
    if (document.hidden) return;
    state.status = await ask("GET", "/v1/status");
    state.gone = null;
    await loadCluster();
  } catch (error) {
    if (error instanceof Gone) state.gone ??= performance.now();
    else if (!(error instanceof Refused)) throw error;
  } finally {
    setTimeout(pollHealth, EVERY);
  }
  draw(document.getElementById("top"), top("api", render));
}

render();
[api, state.status] = await Promise.all(
  ["/openapi.json", "/v1/status"].map(async (path) => (await send("GET", path)).json()),
);
render();
pollHealth();
