// Frame around every page: title, navigation, switches and node status.

import { h } from "./dom.js";
import { credential, signIn } from "./node.js";
import { firstProblem, indicator } from "./parts/indicator.js";
import { redraw, state } from "./state.js";
import { changeLanguage, number, say, t } from "./texts.js";

const MAKE = "raftcoord access credential NAME";
const BEGIN = "raftcoord access begin";
const OPERATOR = "raftcoord access operator";
const SECTIONS = [
  "",
  "locks",
  "elections",
  "once",
  "keys",
  "rings",
  "transactions",
  "workers",
  "sessions",
  "capacity",
  "api",
];

/** Render the header above the section `shown`. `changed` redraws the page. */
export function top(shown, changed) {
  const name = state.status?.cluster;
  return [
    h("a", { class: "skip", href: "#main", onclick: skip }, t("skip")),
    h(
      "a",
      { class: "brand", href: "/" },
      h("img", { src: "/console/icon.svg", alt: "", width: "26", height: "26" }),
      h("div", null, h("b", null, "raftcoord"), name && h("span", { class: "name" }, name)),
    ),
    h("nav", { "aria-label": t("sections") }, links(shown)),
    h("div", { class: "switches" }, indicator(), switches(changed)),
    shown !== "" && firstProblem(),
  ];
}

function links(shown) {
  const { keys, rings, sessions } = state.numbers ?? {};
  const counts = { keys, rings, sessions };
  const href = (name) => (name === "api" ? "/docs" : `/#/${name}`);
  return SECTIONS.map((name) =>
    h(
      "a",
      { href: href(name), "aria-current": name === shown ? "page" : null },
      t(name || "cluster"),
      counts[name] > 0 && h("small", null, number(counts[name])),
    ),
  );
}

function skip(event) {
  event.preventDefault();
  document.getElementById("main").focus();
}

function switches(changed) {
  const language = () => {
    changeLanguage();
    changed();
  };
  const theme = () => {
    changeTheme();
    changed();
  };
  const out = () => {
    signIn(null);
    location.reload();
  };
  return [
    credential() && h("button", { type: "button", key: "out", onclick: out }, t("sign-out")),
    h(
      "button",
      { type: "button", key: "language", lang: t("other-language-code"), onclick: language },
      t("other-language"),
    ),
    h(
      "button",
      { type: "button", key: "theme", "aria-label": t("theme"), title: t("theme"), onclick: theme },
      dark() ? "☀" : "☾",
    ),
  ];
}

function dark() {
  const chosen = document.documentElement.dataset.theme;
  return chosen ? chosen === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
}

/** Toggle the theme. The system's own theme is not saved, so that the page keeps following it. */
function changeTheme() {
  const wanted = dark() ? "light" : "dark";
  const preferred = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  if (wanted === preferred) {
    delete document.documentElement.dataset.theme;
    localStorage.removeItem("raftcoord-theme");
  } else {
    document.documentElement.dataset.theme = wanted;
    localStorage.setItem("raftcoord-theme", wanted);
  }
}

function howToSignIn() {
  const code = (text) => h("code", null, text);
  return state.closed
    ? say("cluster-closed", { begin: code(BEGIN), operator: code(OPERATOR) })
    : say("credential-wanted", { command: code(MAKE) });
}

/**
 * Return the credential in a pasted text, or null if it cannot have one. A chat or an editor adds
 * quotes, line breaks and invisible characters, and a copied command has a header or a variable.
 */
function credentialIn(text) {
  const value = text.replace(/^.*(bearer\s|[=:：])/i, "").replace(/[\s\p{Cf}]/gu, "");
  return /^[^\w-]*([\w-][\w.-]{0,200}[\w-])[^\w-]*$/.exec(value)?.[1] ?? null;
}

/** Whether the last entered text was no credential. */
let isMalformed = false;

/** Render the sign-in form. `why` is set if the current credential was rejected. */
export function signInForm(why) {
  const enter = (event) => {
    event.preventDefault();
    // The browser refuses to send some characters, which would look like an unreachable node.
    const entered = credentialIn(event.target.elements.credential.value);
    isMalformed = entered === null;
    if (isMalformed) return redraw();
    signIn(entered);
    return location.reload();
  };
  const refusal = isMalformed ? t("credential-malformed") : why;
  return h(
    "form",
    { class: "door card", onsubmit: enter },
    h("h1", { tabindex: "-1" }, t("who-are-you")),
    h("p", null, howToSignIn()),
    h(
      "label",
      null,
      t("credential"),
      h("input", {
        name: "credential",
        type: "password",
        autocomplete: "off",
        required: true,
        spellcheck: "false",
      }),
    ),
    refusal && h("p", { class: "refusal", role: "alert" }, refusal),
    h("button", { class: "strong" }, t("sign-in")),
    h("p", { class: "quiet" }, t("credential-kept")),
  );
}
