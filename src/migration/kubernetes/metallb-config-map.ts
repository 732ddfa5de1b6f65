/** Converts the ConfigMap of MetalLB before 0.13 into the resources that replaced it. */
import { type Remark, refused } from '../source.ts';
import { Field, kindOf, namespaceOf } from './manifest.ts';

/** Maps each field's name in the ConfigMap to its name in the resource that replaced it. */
type Names = Readonly<Record<string, string>>;

const poolNames: Names = {
  addresses: 'addresses',
  'auto-assign': 'autoAssign',
  'avoid-buggy-ips': 'avoidBuggyIPs',
};
const advertisementNames: Names = {
  'aggregation-length': 'aggregationLength',
  'aggregation-length-v6': 'aggregationLengthV6',
  localpref: 'localPref',
  communities: 'communities',
};
const peerNames: Names = {
  'my-asn': 'myASN',
  'peer-asn': 'peerASN',
  'peer-address': 'peerAddress',
  'peer-port': 'peerPort',
  'source-address': 'sourceAddress',
  'router-id': 'routerID',
  'hold-time': 'holdTime',
  'keepalive-time': 'keepaliveTime',
  password: 'password',
  'bfd-profile': 'bfdProfile',
  'ebgp-multihop': 'ebgpMultiHop',
};
const selectorNames: Names = {
  'match-labels': 'matchLabels',
  'match-expressions': 'matchExpressions',
};
const profileNames: Names = {
  'receive-interval': 'receiveInterval',
  'transmit-interval': 'transmitInterval',
  'detect-multiplier': 'detectMultiplier',
  'echo-interval': 'echoInterval',
  'echo-mode': 'echoMode',
  'passive-mode': 'passiveMode',
};
const switches = ['auto-assign', 'avoid-buggy-ips', 'ebgp-multihop', 'echo-mode', 'passive-mode'];

export function isMetalLbConfigMap(object: Field): boolean {
  return (
    kindOf(object) === 'ConfigMap' && object.at('data', 'config').text.includes('address-pools')
  );
}

export function resourcesOf(configMap: Field, remarks: Remark[]): Field[] {
  // MetalLB reads `no` as false only where it expects a boolean, so a pool can be named `no`. The
  // text is therefore parsed twice: `config` keeps such words as strings, and `booleans` does not.
  const text = configMap.at('data', 'config');
  const [config, booleans] = [text.embedded('core'), text.embedded('kubectl')];
  const renamed = (entry: Field, names: Names, handled: readonly string[] = []): object => {
    remarks.push(...entry.others([...Object.keys(names), ...handled]));
    const field = (key: string): Field =>
      switches.includes(key) ? booleans.at(...entry.path, key) : entry.at(key);
    return Object.fromEntries(Object.entries(names).map(([key, name]) => [name, field(key)]));
  };
  const resource = (kind: string, name: string, { file, line }: Field, spec: object): Field => {
    const metadata = { name, namespace: namespaceOf(configMap) };
    return new Field({ kind, metadata, spec }, file, () => line);
  };

  const poolResources = (pool: Field): Field[] => {
    const [name, protocol] = [pool.at('name').text, pool.at('protocol')];
    if (name === '') throw refused(pool, 'an address pool needs a name');
    const spec = renamed(pool, poolNames, ['name', 'protocol', 'bgp-advertisements']);
    const own = resource('IPAddressPool', name, pool, spec);
    const choice = { ipAddressPools: [name] };
    if (protocol.text === 'layer2') return [own, resource('L2Advertisement', name, pool, choice)];
    if (protocol.text !== 'bgp') throw refused(protocol, 'protocol must be layer2 or bgp');
    const listed = pool.at('bgp-advertisements').items.map((each) =>
      resource('BGPAdvertisement', name, each, {
        ...choice,
        ...renamed(each, advertisementNames),
      }),
    );
    return [
      own,
      ...(listed.length > 0 ? listed : [resource('BGPAdvertisement', name, pool, choice)]),
    ];
  };
  const peerResource = (peer: Field, index: number): Field => {
    const nodeSelectors = peer
      .at('node-selectors')
      .items.map((each) => (each.isSet ? renamed(each, selectorNames) : {}));
    const spec = { ...renamed(peer, peerNames, ['node-selectors']), nodeSelectors };
    return resource('BGPPeer', `peer-${index + 1}`, peer, spec);
  };
  const profileResource = (profile: Field): Field =>
    resource(
      'BFDProfile',
      profile.at('name').text,
      profile,
      renamed(profile, profileNames, ['name']),
    );

  remarks.push(...config.others(['address-pools', 'peers', 'bgp-communities', 'bfd-profiles']));
  const aliases = config.at('bgp-communities');
  const communities = aliases.entries.map((each) => ({ name: each.key, value: each }));
  return [
    ...config.at('address-pools').items.flatMap(poolResources),
    ...config.at('peers').items.map(peerResource),
    ...config.at('bfd-profiles').items.map(profileResource),
    resource('Community', 'aliases', aliases, { communities }),
  ];
}
