// Watch a table or follow a log through the HTTP gateway, from a web page.
// Unlike an EventSource, this sends a token, and reconnects after a proxy's error.

const RECONNECT_DELAY_MS = 1000;

// Call onBatch with each batch of a table, or each record of a log, until the optional signal aborts.
// Throw an error with the text of the response if the gateway refuses the request, for example for a wrong token.
export async function watch(url, token, onBatch, signal) {
  const query = String(url).split("?")[1];
  let after = new URLSearchParams(query).get("after") || "start";
  while (!signal?.aborted) {
    for await (const event of readEvents(url, token, after, signal)) {
      if (event.refusal !== undefined) throw new Error(event.refusal);
      if (event.data && !event.event) onBatch(JSON.parse(event.data));
      after = event.id ?? after;
    }
    await new Promise(resolve => setTimeout(resolve, RECONNECT_DELAY_MS));
  }
}

// Yield the server-sent events of one connection, or one refusal if the status is 4xx.
async function* readEvents(url, token, after, signal) {
  const headers = {"accept": "text/event-stream", "authorization": `Bearer ${token}`, "last-event-id": after};
  try {
    const response = await fetch(url, {headers, signal});
    if (response.status >= 400 && response.status < 500) yield {refusal: await response.text()};
    if (!response.ok) return;
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let unfinished = "";
    while (true) {
      const chunk = await reader.read();
      if (chunk.done) return;
      const texts = (unfinished + chunk.value).split("\n\n");
      unfinished = texts.pop();
      for (const text of texts) yield parseEvent(text);
    }
  } catch {
    // The connection has failed, or the signal has ended it.
  }
}

// Turn lines such as "id: 7" into an object with one member for each line.
function parseEvent(text) {
  const lines = text.split("\n");
  const fields = lines.map(line => line.split(/: (.*)/s));
  return Object.fromEntries(fields);
}
