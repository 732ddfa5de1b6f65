/**
 * `ask-ports.ts FROM TO TIMEOUT_MS PORT[/udp]…` sends one request to each port, and prints the last
 * line of each response as a JSON array, with null where there was none.
 */
import { createSocket } from 'node:dgram';
import { connect } from 'node:net';

const [from = '', to = '', timeoutMs, ...ports] = process.argv.slice(2);

function ask(target: string): Promise<string | null> {
  const port = Number.parseInt(target, 10);
  return new Promise((resolve) => {
    setTimeout(resolve, Number(timeoutMs), null);
    if (target.endsWith('/udp')) {
      const socket = createSocket(to.includes(':') ? 'udp6' : 'udp4');
      socket.on('message', (bytes) => resolve(String(bytes))).on('error', () => resolve(null));
      socket.bind(0, from, () => socket.send('?', port, to));
      return;
    }
    let text = '';
    const socket = connect({ host: to, port, localAddress: from });
    socket.write('GET / HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n');
    socket
      .on('error', () => undefined)
      .on('data', (bytes) => {
        text += bytes;
      });
    socket.on('close', () => resolve(text.split('\n').at(-1) || null));
  });
}

console.log(JSON.stringify(await Promise.all(ports.map(ask))));
process.exit(0);
