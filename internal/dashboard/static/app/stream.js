// The event stream. It is read with fetch, because EventSource cannot send a token in a header.
import { send } from "./api.js";

/** The node sends a heartbeat every 15 s. */
const silenceLimit = 35e3;

/**
 * Reports the type of each event until signal aborts, and reconnects when the stream ends. It
 * reports "resync" whenever events may have been missed.
 * @param {AbortSignal} signal
 * @param {(type: string) => void} report
 */
export async function follow(signal, report) {
  for (let delay = 250; !signal.aborted; delay = Math.min(2 * delay, 4000)) {
    const abort = new AbortController(), stop = () => abort.abort();
    let watchdog = setTimeout(stop, silenceLimit);
    signal.addEventListener("abort", stop);
    try {
      const { body } = await send("v1/events", { signal: abort.signal });
      const reader = /** @type {ReadableStream<Uint8Array>} */ (body).pipeThrough(new TextDecoderStream()).getReader();
      report("resync");
      let rest = "";
      for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
        clearTimeout(watchdog);
        watchdog = setTimeout(stop, silenceLimit);
        delay = 250;
        const lines = (rest + chunk.value).split("\n");
        rest = lines.pop() ?? "";
        new Set(lines.filter((line) => line.startsWith("event: "))).forEach((line) => report(line.slice("event: ".length)));
      }
    } catch {
      // The queries report a lost connection, and keep polling without the stream.
    }
    clearTimeout(watchdog);
    signal.removeEventListener("abort", stop);
    await new Promise((resolve) => setTimeout(resolve, delay));
  }
}
