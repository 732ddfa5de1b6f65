/**
 * `serve NAME PORT` answers each datagram with its name and the sender's port. `flood VIP PORT
 * COUNT` sends that many queries, each from a new port, while a slow flow keeps one port. It prints
 * how many queries got no reply, and the different replies that the slow flow got.
 */
import { createSocket, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';

const PER_SECOND = 800;
/** A slow machine gets fewer queries a second, so that no socket buffer overflows. */
const OUTSTANDING = 40;
const FIRST_PORT = 10_000;
const LOST_AFTER_MS = 5_000;
/** Longer than an ordinary flow must be idle before it may be evicted. */
const SLOW_PAUSE_MS = 7_000;
const MAX_LOST = OUTSTANDING;

const [role, address = '', port = '', count = ''] = process.argv.slice(2);

async function ask(socket: Socket): Promise<string> {
  socket.send('query', Number(port), address);
  const reply = once(socket, 'message', { signal: AbortSignal.timeout(LOST_AFTER_MS) });
  return reply.then(
    ([bytes]) => String(bytes),
    () => 'lost',
  );
}

async function flood(): Promise<void> {
  const slow = createSocket('udp4');
  const slowReplies = new Set([await ask(slow), await ask(slow)]);
  const asking = setInterval(async () => slowReplies.add(await ask(slow)), SLOW_PAUSE_MS);
  const began = performance.now();
  let [sent, lost] = [0, 0];
  const query = async (): Promise<void> => {
    while (sent < Number(count) && lost < MAX_LOST) {
      const number = sent++;
      await sleep(Math.max(0, began + (1_000 * number) / PER_SECOND - performance.now()));
      const socket = createSocket('udp4').bind(FIRST_PORT + number);
      if ((await ask(socket)) === 'lost') lost++;
      socket.close();
    }
  };
  await Promise.all(Array.from({ length: OUTSTANDING }, query));
  clearInterval(asking);
  slowReplies.add(await ask(slow));
  slow.close();
  console.log(JSON.stringify({ lost, slowReplies: [...slowReplies] }));
}

if (role === 'flood') await flood();
else {
  const server = createSocket('udp4').bind(Number(port));
  server.on('message', (_, from) =>
    server.send(`${address} ${from.port}`, from.port, from.address),
  );
}
