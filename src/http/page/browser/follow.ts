/**
 * Runs in the browser and keeps the page current. The agent resends the body when it changes. Only
 * the DOM nodes that differ are updated, which preserves the user's text selection.
 */

interface Message {
  /** The page's new HTML. Absent if it has not changed since the previous message. */
  readonly body?: string;
  /** The time until the agent's next message is due. */
  readonly restMs: number;
}

const POLL_EVERY_MS = 250;
/** A message may be this much overdue before the connection counts as failed. */
const LATE_MS = 1_500;
/**
 * The first and the longest wait before the page reconnects. The first wait is long enough for a
 * VIP to move to another host, in case the page was opened through that VIP.
 */
const FIRST_WAIT_MS = 500;
const LONGEST_WAIT_MS = 8_000;

let source: EventSource | null = null;
/**
 * Counts consecutive failures of the connection. A single failure may only mean that the VIP has
 * moved, so the agent is shown as unreachable after the second.
 */
let failures = 0;
let waitMs = FIRST_WAIT_MS;
/** The deadline for the next message. */
let dueAt = 0;

function listen(): void {
  source?.close();
  source = new EventSource('live');
  dueAt = performance.now() + waitMs;
  waitMs = Math.min(2 * waitMs, LONGEST_WAIT_MS);
  source.onmessage = ({ data }: MessageEvent<string>) => {
    const { body, restMs } = JSON.parse(data) as Message;
    dueAt = performance.now() + restMs + LATE_MS;
    waitMs = FIRST_WAIT_MS;
    failures = 0;
    setLost(false);
    if (body !== undefined) show(body);
  };
  source.onerror = () => {
    fail();
    dueAt = performance.now() + waitMs;
  };
}

function fail(): void {
  source?.close();
  source = null;
  failures += 1;
  if (failures > 1) setLost(true);
}

function poll(): void {
  const isDue = performance.now() > dueAt;
  if (document.hidden) {
    // While the browser's tab is hidden, the page closes its connection to the agent.
    source?.close();
    source = null;
    dueAt = 0;
  } else if (source !== null && isDue) {
    fail();
    listen();
  } else if (source === null && isDue) {
    listen();
  }
}

function setLost(isLost: boolean): void {
  const { classList } = document.documentElement;
  if (isLost === classList.contains('lost')) return;
  classList.toggle('lost', isLost);
  const since = document.querySelector('#lost time');
  if (since !== null) since.textContent = `${new Date().toISOString().slice(11, 19)}Z`;
}

function show(body: string): void {
  const fresh = new DOMParser().parseFromString(body, 'text/html').querySelector('main');
  const shown = document.querySelector('main');
  if (fresh === null || shown === null) return;
  adjust(shown, fresh);
  document.title = shown.dataset.title ?? document.title;
}

/** Updates `shown` to match `fresh`. */
function adjust(shown: Element, fresh: Element): void {
  for (const { name } of [...shown.attributes]) {
    if (!fresh.hasAttribute(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
  }
  const before = [...shown.childNodes];
  const after = [...fresh.childNodes];
  after.forEach((node, at) => {
    const there = before[at];
    if (there === undefined) shown.append(node);
    else if (there.nodeName !== node.nodeName) there.replaceWith(node);
    else if (there instanceof Element && node instanceof Element) adjust(there, node);
    else if (there.nodeValue !== node.nodeValue) there.nodeValue = node.nodeValue;
  });
  for (const node of before.slice(after.length)) node.remove();
}

document.addEventListener('visibilitychange', poll);
setInterval(poll, POLL_EVERY_MS);
poll();
