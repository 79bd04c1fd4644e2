// Makes elements. Text is always text: strings become text nodes, and no markup is ever parsed.

/** An element with properties, `data` and `aria` attributes, and children: elements, texts, or nothing. */
export function el(tag, properties = {}, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("aria-") || name.startsWith("data-") || name === "role" || name === "for") made.setAttribute(name, value);
    else made[name] = value;
  }
  made.append(...children.filter((child) => child !== null && child !== undefined && child !== ""));
  return made;
}

/** The age of an instant: `8 s`, `3 min`, `2 h`, `5 d`. */
export function age(now, then) {
  if (!then) return "";
  const seconds = Math.max(0, Math.floor(now - then));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} d`;
}

/** Return the prefix of an ID that the command line shows. */
export const shortId = (id) => id.slice(0, 12);

/** `1 task`, `2 tasks`. */
export const counted = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;

/** Return true if a row needs attention. */
export const isProblem = (row) => row.tone === "bad" || row.tone === "waiting";

/** A text whose parts between backticks are commands. */
export const withCommands = (text) => text.split("`").map((part, at) => (at % 2 ? el("code", {}, part) : part));

/** Format a number of cores as a percentage of one core, as the command line does. */
export const formatCpu = (cpus) => `${Math.round(100 * cpus)} %`;

/** Format a byte count: `512 MiB`, `1.5 GiB`. */
export function formatSize(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10)), value = bytes / 1024 ** power;
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Format the time of day: `03:12`. */
export const formatTime = (at) => new Date(at * 1000).toLocaleTimeString("en-GB", { timeStyle: "short" });
