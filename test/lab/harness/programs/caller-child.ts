/**
 * Runs in a pod, as a SIP or VPN server would: keeps one UDP socket and one TCP connection to each
 * partner address, and sends `NAME SENT REPLIES` on them. It imports nothing of the lab, so that it
 * can be copied into a container.
 *
 * Arguments: NAME UDP-SOURCE-PORT PARTNER-PORT PARTNER-ADDRESS...
 */
import { createSocket } from 'node:dgram';
import { connect, type Socket } from 'node:net';

const SEND_EVERY_MS = 20;
const RECONNECT_MS = 200;
/** A connection whose source has changed gets no reset from a partner that it cannot reach. */
const SILENCE_MS = 10_000;

const [name, sourcePort, partnerPort, ...hosts] = process.argv.slice(2);

function callByUdp(host: string): void {
  const ipv6Only = host.includes(':');
  const socket = createSocket({ type: ipv6Only ? 'udp6' : 'udp4', ipv6Only });
  let [sent, replies] = [0, 0];
  socket.on('message', () => replies++).on('error', () => undefined);
  socket.bind(Number(sourcePort), () => {
    const send = (): void => socket.send(`${name} ${sent++} ${replies}`, Number(partnerPort), host);
    setInterval(send, SEND_EVERY_MS);
  });
}

function callByTcp(host: string): void {
  const socket: Socket = connect(Number(partnerPort), host).setNoDelay();
  let [sent, replies] = [0, 0];
  const silence = setTimeout(() => socket.destroy(), SILENCE_MS);
  const sender = setInterval(() => socket.write(`${name} ${sent++} ${replies}\n`), SEND_EVERY_MS);
  socket.on('data', ({ length }) => {
    replies += length;
    silence.refresh();
  });
  socket
    .on('error', () => undefined)
    .on('close', () => {
      clearInterval(sender);
      clearTimeout(silence);
      setTimeout(callByTcp, RECONNECT_MS, host);
    });
}

for (const host of hosts) {
  callByUdp(host);
  callByTcp(host);
}
// PID 1 of a container ignores a signal for which it has no handler.
process.on('SIGTERM', () => process.exit(0));
