/** Egress in a scenario: each pod sends on one UDP socket to a partner behind the router. */
import type { History } from './history.ts';
import type { Family } from './scenario.ts';
import { bindIn } from './sockets.ts';

const PARTNER_PORT = 5_061;
const CALL_EVERY_MS = 200;
/** Of the client behind the router. */
const partnerAddresses: Readonly<Record<Family, string>> = { 4: '10.79.1.2', 6: 'fd79:1::2' };

/** Returns the function that stops it. */
export function callPartner(namespace: string, node: string): () => void {
  const sockets = ([4, 6] as const).map((family) => {
    return { family, socket: bindIn(namespace, family).on('error', () => undefined) };
  });
  const timer = setInterval(() => {
    for (const { family, socket } of sockets)
      socket.send(node, PARTNER_PORT, partnerAddresses[family], () => undefined);
  }, CALL_EVERY_MS);
  return () => {
    clearInterval(timer);
    for (const { socket } of sockets) socket.close();
  };
}

export function recordCalls(namespace: string, history: History): Disposable {
  const socket = bindIn(namespace, 6, PARTNER_PORT).on('message', (node, { address }) => {
    const source = address.replace(/^::ffff:/, '');
    history.calls.push({ at: history.now, node: String(node), source });
  });
  return { [Symbol.dispose]: () => void socket.close() };
}
