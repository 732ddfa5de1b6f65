/** Assembles the local proxy from its parts, and runs it until a termination signal arrives. */
import { rm } from 'node:fs/promises';
import { type Clock, type Millis, systemClock } from '../base/clock.ts';
import { type Fields, logLine } from '../base/log-line.ts';
import { prng } from '../base/prng.ts';
import type { ApiServers } from '../cluster/api-servers.ts';
import type { LocalPaths } from '../config/paths.ts';
import { catchVips, releaseVips } from '../linux/nftables/caught-vips.ts';
import { askApiServers, type Watch } from '../rpc/discovery/client.ts';
import { loadHost } from './host.ts';
import { Listener } from './listener.ts';
import { listenAt } from './listening.ts';
import { readServers, readSettings, writeWhole } from './settings.ts';

/**
 * A connection is closed if its server sends no TCP ACK for this long. Such a server is dead,
 * because the kernel of a server that is only busy still acknowledges.
 */
const SILENCE_MS: Millis = 15_000;
/**
 * How often the program's unused pages are returned to the kernel, which costs almost nothing. The
 * first release comes early, to free what only the startup needed.
 */
const RELEASE_EVERY_MS: Millis = 60_000;
const FIRST_RELEASE_MS: Millis = 5_000;

/**
 * Runs the local proxy, and resolves when SIGTERM or SIGINT has ended it. SIGHUP makes it ask the
 * members for a new list of servers.
 *
 * @param notifySocket the socket for readiness notifications to systemd
 * @throws OperatingError if the settings cannot be read, and `port-in-use`, `listen-failed`
 */
export async function runLocal(paths: LocalPaths, notifySocket: string | null): Promise<void> {
  const settings = await readSettings(paths);
  const { notifier, giveUpAfter, releaseProgram } = await loadHost(notifySocket);
  const clock = systemClock();
  const stored = await readServers(paths);
  let caHash = stored?.caHash ?? settings.caHash;
  const pin = (servers: ApiServers): ApiServers => {
    if (servers.caHash !== undefined && servers.caHash !== caHash) {
      caHash = servers.caHash;
      log(clock, 'info', 'local.ca-changed', { caHash });
    }
    // If the hash of the cluster's CA now differs from the one in the settings, it must be
    // remembered. The running service cannot write its settings file, so the hash is stored with
    // the server list.
    return caHash === settings.caHash ? servers : { ...servers, caHash };
  };
  const listener = new Listener(settings, stored, {
    clock,
    random: prng(clock.wallNow() * 1_000 + process.pid),
    log: (level, event, fields = {}) => log(clock, level, event, fields),
    ask: async (members, { signal, onUpdate, onEnd }) => {
      const watch: Watch = { signal, onEnd, onUpdate: (servers) => onUpdate(pin(servers)) };
      return pin(
        await askApiServers({
          ...settings,
          members,
          caHash,
          clock,
          watch,
          onlyPorts: settings.ports,
        }),
      );
    },
    store: (servers) => writeWhole(paths.servers, servers),
    catchVips,
    tune: (socket) => giveUpAfter(socket, SILENCE_MS),
  });
  const ended = new Promise<void>((resolve) => {
    for (const signal of ['SIGTERM', 'SIGINT']) process.once(signal, () => resolve());
  });
  // HAProxy's users send SIGUSR2 to reload it, and by default that would end the process.
  for (const signal of ['SIGHUP', 'SIGUSR2']) process.on(signal, () => listener.refresh());
  await listener.start();
  // Remove a socket file that an earlier run has left. Windows uses a named pipe instead, which
  // disappears with its process.
  if (process.platform !== 'win32') await rm(paths.socket, { force: true });
  const discovery = await listenAt({ path: paths.socket }, async (socket) => {
    socket.on('error', () => undefined);
    // Destroy the socket after the reply, because a named pipe on Windows cannot be half closed.
    socket.end(JSON.stringify({ ...(await listener.status()), caHash }), () => socket.destroy());
  });
  notifier?.ready();
  log(clock, 'info', 'local.serves', { ports: settings.ports, catchesVip: settings.catchVip });
  const stopReleasing = releaseNowAndThen(clock, releaseProgram);

  await ended;
  notifier?.stopping();
  stopReleasing();
  discovery.close();
  // Remove the rules that redirect the VIPs to the listener before it closes. Otherwise this host's
  // connections to the VIPs would be refused.
  await listener.unsubscribe();
  if (settings.catchVip) await releaseVips().catch(() => undefined);
  await listener.close();
}

function releaseNowAndThen(clock: Clock, releaseProgram: () => void): () => void {
  const release = (): void => {
    releaseProgram();
    next = clock.after(RELEASE_EVERY_MS, release);
  };
  let next = clock.after(FIRST_RELEASE_MS, release);
  return () => next.cancel();
}

function log(clock: Clock, level: string, event: string, fields: Fields): void {
  const time = new Date(clock.wallNow()).toISOString();
  process.stderr.write(logLine({ time, level, event, fields }));
}
