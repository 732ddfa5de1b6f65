/**
 * An ingress controller on the clients' Node, which connects to a replica on each Node by its own
 * address. Both are further addresses in the Nodes' pods, so that no generated Service lists them.
 */
import { must } from '../harness/shell.ts';
import { currentState, type History } from './history.ts';
import { Pool } from './pool.ts';
import type { Family } from './scenario.ts';
import { POD_PORT } from './sockets.ts';

const REQUEST_MS = 900;
const lastBytes = { replica: 3, ingress: 4 } as const;

export type Workload = keyof typeof lastBytes;
export const workloads = Object.keys(lastBytes) as readonly Workload[];

export function addressOf(workload: Workload, node: string, family: Family): string {
  return (family === 4 ? `10.244.${node[1]}.` : `fd44:${node[1]}::`) + lastBytes[workload];
}

/** The pod's other clients keep their source address. */
export async function addWorkloadAddresses(namespace: string, node: string): Promise<void> {
  const lines = workloads.flatMap((workload) => [
    `address add ${addressOf(workload, node, 4)}/24 dev eth0\n`,
    `address add ${addressOf(workload, node, 6)}/64 dev eth0 nodad preferred_lft 0\n`,
  ]);
  await must(['ip', '-n', namespace, '-batch', '-'], { input: lines.join('') });
}

/** @param namespaceOf null while the Node is offline */
export function runIngress(history: History, namespaceOf: () => string | null): Disposable {
  const { hosts, clientNode } = currentState(history);
  const pools = hosts
    .filter(({ isNode, name }) => isNode && name !== clientNode)
    .flatMap(({ name: pod }) =>
      ([4, 6] as const).map((family) => {
        const address = addressOf('replica', pod, family);
        return new Pool({
          address,
          port: POD_PORT,
          source: addressOf('ingress', clientNode, family),
          onReply: (server) => history.replies.push({ at: history.now, address, pod, server }),
        });
      }),
    );
  const timer = setInterval(() => {
    const namespace = namespaceOf();
    for (const pool of pools) {
      if (namespace === null) pool[Symbol.dispose]();
      else pool.request(namespace);
    }
  }, REQUEST_MS);
  const cleanup = new DisposableStack();
  for (const each of [...pools, timer]) cleanup.use(each);
  return cleanup;
}
