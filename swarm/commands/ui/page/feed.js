// Reads the server's streams: JSON documents, one a line. The key from the link is sent in a header with each request.

const KEY = "swarm-key";
const RETRY_MS = 1000;
const RETRY_MS_MAX = 10000;
const HIDDEN_MS = 10000;

/** Take the key out of the address, so that it stays in no history. The browser keeps it for this address until swarm ui ends, so links
 *  without a key open in other tabs. */
export function takeKey() {
  const found = /^#key=([0-9a-f]+)(?:\/(.+))?$/.exec(location.hash);
  if (!found) return;
  localStorage.setItem(KEY, found[1]);
  history.replaceState(null, "", location.pathname + (found[2] ? `#${found[2]}` : ""));
}

/** An answer, or an error with the server's words. `isFinal` is set when asking again is no use. */
async function ask(path, signal) {
  const headers = { Authorization: `Bearer ${localStorage.getItem(KEY) ?? ""}` };
  let answer;
  try {
    answer = await fetch(path, { headers, signal, cache: "no-store" });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Error("swarm ui does not answer: if it has ended, start it again and open its new link");
  }
  if (answer.ok) return answer;
  const error = new Error((await answer.json()).message);
  error.isFinal = answer.status === 401 || answer.status === 403;
  throw error;
}

/** One JSON document. */
export const read = async (path, signal) => (await ask(path, signal)).json();

/** Read a document again and again while the page is visible. Return a function that stops the polling. */
export function poll(makePath, intervalMs, onDocument, onError) {
  const stop = new AbortController();
  let timer = 0;
  const ask = async () => {
    await visible();
    await read(makePath(), stop.signal).then(onDocument, (error) => stop.signal.aborted || onError(error));
    if (!stop.signal.aborted) timer = setTimeout(ask, intervalMs);
  };
  ask();
  return () => {
    stop.abort();
    clearTimeout(timer);
  };
}

/** Call `each` with every document of a stream, until it ends. */
export async function follow(path, signal, each) {
  const reader = (await ask(path, signal)).body.pipeThrough(new TextDecoderStream()).getReader();
  const parts = [];
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = value.split("\n");
    parts.push(lines[0]);
    if (lines.length === 1) continue;
    each(JSON.parse(parts.join("")));
    for (const line of lines.slice(1, -1)) each(JSON.parse(line));
    parts.length = 0;
    parts.push(lines.at(-1));
  }
}

const visible = () =>
  new Promise((resolve) => {
    const resolveIfVisible = () => {
      if (document.hidden) return;
      document.removeEventListener("visibilitychange", resolveIfVisible);
      resolve();
    };
    document.addEventListener("visibilitychange", resolveIfVisible);
    resolveIfVisible();
  });

/** Follow the cluster for as long as the page can be seen. `tell` gets the state of the connection in words. */
export async function followCluster(each, tell) {
  let pause = RETRY_MS;
  for (;;) {
    await visible();
    const stop = new AbortController();
    let hiding = 0, silence = 0;
    const stopIfHidden = () => {
      clearTimeout(hiding);
      if (document.hidden) hiding = setTimeout(() => stop.abort(), HIDDEN_MS);
    };
    document.addEventListener("visibilitychange", stopIfHidden);
    try {
      let why = "";
      await follow("/changes", stop.signal, (item) => {
        if (item.error) {
          why = item.error;
          return;
        }
        pause = RETRY_MS;
        each(item);
        if (!item.more) tell("live", "");
        // A dead tunnel or a frozen daemon does not close the stream. It stays open, because either may recover.
        clearTimeout(silence);
        if (item.is_extended) silence = setTimeout(() => tell("waiting", "the leader has stopped responding"), item.silence_timeout_s * 1000);
      });
      tell("reconnecting", why || "the connection has ended");
    } catch (error) {
      if (stop.signal.aborted) {
        tell("paused", "the page was hidden");
        continue;
      }
      tell(error.isFinal ? "ended" : "reconnecting", error.message);
      if (error.isFinal) return;
    } finally {
      clearTimeout(hiding);
      clearTimeout(silence);
      document.removeEventListener("visibilitychange", stopIfHidden);
    }
    await new Promise((resolve) => setTimeout(resolve, pause));
    pause = Math.min(RETRY_MS_MAX, pause * 1.5);
  }
}
