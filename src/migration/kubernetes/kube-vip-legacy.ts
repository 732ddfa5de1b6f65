/** The `config.yaml` of kube-vip up to 0.3, which had Raft and its own load balancers. */
import { canonicalIp } from '../../base/ip.ts';
import type { OldFrontend, OldServer } from '../balancer.ts';
import { blocker, type Remark, refused, wholeNumber } from '../source.ts';
import { type Field, renderedText } from './manifest.ts';

const known = [
  'vip',
  'address',
  'interface',
  'loadBalancers',
  'localPeer',
  'remotePeers',
  'gratuitousARP',
  'singleNode',
  'startAsLeader',
];

export interface LegacyConfig {
  readonly address: string;
  readonly interface: string | null;
  readonly frontends: readonly OldFrontend[];
  readonly remarks: readonly Remark[];
}

export function readLegacyConfig(config: Field): LegacyConfig {
  const named = config.at(config.at('address').isSet ? 'address' : 'vip');
  const address = canonicalIp(named.text);
  if (address === null) throw refused(named, 'vip holds no IP address');
  const remarks = config.others(known);
  const frontends = config.at('loadBalancers').items.flatMap((balancer, index): OldFrontend[] => {
    const name = balancer.at('name').text || `balancer-${index + 1}`;
    const port = wholeNumber(balancer.at('port').text, 1, 65_535);
    const isTcp = balancer.at('type').text.toLowerCase() === 'tcp';
    const servers = isTcp ? serversOf(balancer, remarks) : [];
    if (port === null || servers.length === 0) {
      remarks.push(
        blocker(balancer, name, 'only TCP load balancers with backend addresses are translated'),
      );
      return [];
    }
    remarks.push(
      ...balancer.others(['name', 'type', 'port', 'bindToVip', 'backends', 'backendPort']),
    );
    if (!balancer.at('bindToVip').isSet)
      remarks.push(blocker(balancer, name, 'it will listen on the VIP only'));
    const check = {
      type: 'tcp',
      path: null,
      status: null,
      intervalMs: 1_000,
      rise: 2,
      fall: 2,
    } as const;
    return [
      {
        ...balancer.place,
        name,
        address,
        families: [],
        port,
        servers,
        scheduler: 'round-robin',
        check,
      },
    ];
  });
  return { address, interface: renderedText(config.at('interface')) || null, frontends, remarks };
}

function serversOf(balancer: Field, remarks: Remark[]): OldServer[] {
  return balancer.at('backends').items.flatMap((backend) => {
    const address = canonicalIp(backend.at('address').text);
    const port = wholeNumber(backend.at('port').text || balancer.at('backendPort').text, 1, 65_535);
    if (address !== null && port !== null)
      return [{ ...backend.place, name: address, address, port, weight: 1, disabled: false }];
    remarks.push(
      blocker(backend, 'backends', 'a backend without an IP address and port is left out'),
    );
    return [];
  });
}
