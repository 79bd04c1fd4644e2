// The page changes nothing itself. It offers commands, which the user copies and runs with their own permissions.

import { el, withCommands } from "./dom.js";

const COPIED_MS = 2000;

/** Quote a word for a POSIX shell. */
const quote = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`);
const makeStep = (text, ...words) => ({ text, command: ["swarm", ...words].map(quote).join(" ") });

/** Return the everyday commands that apply to a service. */
export function listServiceCommands({ name, mode, revision, running }) {
  return [
    makeStep("Logs", "svc", "logs", "-f", "--tail", "100", name),
    running > 0 && makeStep("Shell", "exec", "-it", name, "sh"),
    mode.endsWith("-job") ? makeStep("Run now", "svc", "run", name) : makeStep("Restart", "svc", "restart", name),
    revision > 1 && makeStep("Roll back", "svc", "rollback", name),
  ].filter(Boolean);
}

/** Return the everyday commands that apply to a stack. */
export function listStackCommands({ name, releases }) {
  return [makeStep("Logs", "stack", "logs", "-f", "--tail", "100", name), releases.length > 1 && makeStep("Roll back", "stack", "rollback", name)].filter(Boolean);
}

/** Put a text on the clipboard, and return whether that succeeded. */
async function copyText(text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    // Browsers offer `navigator.clipboard` only to origins that they consider secure.
    const focused = document.activeElement, field = el("textarea", { className: "unseen", value: text, readOnly: true });
    document.body.append(field);
    field.select();
    const isCopied = document.execCommand("copy");
    field.remove();
    focused?.focus({ preventScroll: true });
    return isCopied;
  }
}

export function buildCopyButton(label, text) {
  const copy = async ({ target }) => {
    target.textContent = (await copyText(text)) ? "Copied" : "Not copied";
    setTimeout(() => { target.textContent = label; }, COPIED_MS);
  };
  return el("button", { type: "button", className: "copy", title: text, onclick: copy }, label);
}

/** Return a list item with a step's text, and its command if it has one. */
export function buildStep({ text, command }) {
  return el("li", { className: text ? "" : "continued" }, el("span", {}, ...withCommands(text)), command ? el("div", { className: "command" }, el("code", {}, command), buildCopyButton("Copy", command)) : null);
}
