// Translation and locale-specific formatting.

import en from "./en.js";
import zh from "./zh.js";

const LANGUAGES = { en, zh };
const KEPT = "raftcoord-language";

function preferred() {
  const chosen = localStorage.getItem(KEPT);
  if (chosen in LANGUAGES) return chosen;
  const wanted = navigator.languages.map((language) => language.slice(0, 2).toLowerCase());
  return wanted.find((language) => language in LANGUAGES) ?? "en";
}

let language = preferred();
document.documentElement.lang = language;

/** Switch to the other language. */
export function changeLanguage() {
  language = language === "en" ? "zh" : "en";
  localStorage.setItem(KEPT, language);
  document.documentElement.lang = language;
}

/**
 * Return a translated text as a list of parts, so that values can be elements.
 * `{n}` inserts the value n; `{n|lock|locks}` also appends the singular or plural.
 */
export function say(key, values = {}) {
  const parts = LANGUAGES[language][key].split(/\{([^}]+)\}/);
  return parts.map((part, place) => {
    if (place % 2 === 0) return part;
    const [name, one, many] = part.split("|");
    const value = values[name];
    if (one === undefined) return typeof value === "number" ? number(value) : value;
    return `${number(value)} ${value === 1 ? one : many}`;
  });
}

/** Return a translated text as a string. */
export const t = (key, values) => say(key, values).join("");

/** Return whether a text exists. */
export const has = (key) => key in LANGUAGES[language];

/** Format a number. */
export function number(value, digits = 0) {
  return value.toLocaleString(language, { maximumFractionDigits: digits });
}

/** Format a fraction as a percentage. */
export function percent(share) {
  return share.toLocaleString(language, { style: "percent", maximumSignificantDigits: 2 });
}

/** Format a duration with its two largest units. */
export function duration(seconds) {
  const whole = Math.max(0, Math.round(seconds));
  if (whole < 60) return t("seconds", { n: whole });
  if (whole < 3600) return t("minutes", { m: Math.floor(whole / 60), n: whole % 60 });
  const hours = Math.floor(whole / 3600);
  if (hours < 24) return t("hours", { h: hours, n: Math.floor((whole % 3600) / 60) });
  return t("days", { d: Math.floor(hours / 24), n: hours % 24 });
}

/** Format a number of bytes. */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = units.findLastIndex((_, place) => place === 0 || bytes >= 1024 ** place);
  return `${number(bytes / 1024 ** power, 1)} ${units[power]}`;
}

/** Format a latency. */
export function latency(seconds) {
  return seconds < 1
    ? `${number(seconds * 1000, seconds < 0.01 ? 1 : 0)} ms`
    : `${number(seconds, 1)} s`;
}

/** Format a time of day. */
export function clock(date) {
  return date.toLocaleTimeString(language, { hourCycle: "h23" });
}

/** Format a time of day, with its date unless that is today. */
export function moment(date) {
  const now = new Date();
  if (date.toDateString() === now.toDateString()) return clock(date);
  const year = date.getFullYear() === now.getFullYear() ? undefined : "numeric";
  const time = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
  return date.toLocaleString(language, { year, month: "short", day: "numeric", ...time });
}
