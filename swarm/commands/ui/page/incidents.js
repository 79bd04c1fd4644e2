// Shows an incident: its cause, the effects beneath it, and the steps that help.

import { addressOf } from "./cluster.js";
import { buildStep } from "./commands.js";
import { el, withCommands } from "./dom.js";
import { STACK_ID_PREFIX } from "./stacks.js";

/** Return the incidents whose cause or effect is a condition of one of the rows with these IDs. */
export const findIncidents = (cluster, ids) => cluster.incidents.filter((incident) => incident.rows.some((id) => ids.includes(id)));

/** Return the address of the cause's object, or of its list if it has no panel. */
function findAddress({ view, rows: [id] }, cluster) {
  const row = cluster[view]?.get(view === "stacks" ? id.slice(STACK_ID_PREFIX.length) : id);
  return row ? addressOf(view, row) : view && `#${view}`;
}

/** Return an incident's card. A closed card is one line. `openId` is the row whose panel holds the card, if one does. */
export function buildIncident(incident, cluster, { isOpen = true, openId = "", ontoggle } = {}) {
  const { text, tone, effects, steps, rows } = incident, href = rows[0] !== openId && findAddress(incident, cluster);
  return el("details", { className: `incident ${tone}`, open: isOpen, ontoggle },
    el("summary", {}, el("b", {}, ...withCommands(text)), el("span", { className: "dim" }, effects.join("; ")), href ? el("a", { href }, "Open") : null),
    el("div", {},
      effects.length ? el("ul", { className: "effects" }, ...effects.map((line) => el("li", {}, line))) : null,
      steps.length ? el("ol", { className: "steps" }, ...steps.map(buildStep)) : null));
}
